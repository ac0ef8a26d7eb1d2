//! Measures the cost of acquiring and releasing a permit, compared with a plain GET by reqwest. The argument
//! is the URL to GET.

use std::{env, error::Error, process, time::Duration};

use futures_util::future::join_all;
use tokio::time::Instant;
use tollgate_bench::Process;
use tollgate_client::Client;

const CALLERS: usize = 32;
const ROUNDS: u32 = 4;
const ROUND: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::from_env()?;
    let http = reqwest::Client::new();
    let url = env::args().nth(1).ok_or("name the URL to GET")?;
    let permit = || async {
        let permit = client.acquire("bench/clients").wait_up_to(Duration::from_secs(10)).await;
        permit.expect("there is room").release().await.expect("it is held");
    };
    let get = || async {
        let response = http.get(&url).send().await.expect("the node runs");
        response.bytes().await.expect("it answers");
    };

    // Warm up, and discard the results.
    run_round(&permit).await;
    run_round(&get).await;
    let (mut permits, mut gets) = (Measurement::default(), Measurement::default());
    for _ in 0..ROUNDS {
        // Alternate the two loads, because the speed of the machine varies over time.
        permits.add(run_round(&permit).await);
        gets.add(run_round(&get).await);
    }
    for Measurement { done, cpu } in [permits, gets] {
        let operations_per_second = done / f64::from(ROUNDS) / ROUND.as_secs_f64();
        let cpu_ms_per_operation = cpu.as_secs_f64() * 1e3 / done;
        println!("{operations_per_second} {cpu_ms_per_operation}");
    }
    client.close().await;
    Ok(())
}

/// The number of completed operations, and the CPU time that this process used.
#[derive(Default)]
struct Measurement {
    done: f64,
    cpu: Duration,
}

impl Measurement {
    fn add(&mut self, other: Measurement) {
        self.done += other.done;
        self.cpu += other.cpu;
    }
}

/// Runs `work` in a loop in every caller, for one round.
async fn run_round<F: Future<Output = ()>>(work: impl Fn() -> F) -> Measurement {
    let this_process = Process(process::id());
    let (began, cpu_before) = (Instant::now(), this_process.cpu());
    let callers = (0..CALLERS).map(|_| async {
        let mut done = 0;
        while began.elapsed() < ROUND {
            work().await;
            done += 1;
        }
        done
    });
    let done: u32 = join_all(callers).await.into_iter().sum();
    let cpu = this_process.cpu().zip(cpu_before).map_or(Duration::ZERO, |(now, before)| now - before);
    Measurement { done: done.into(), cpu }
}
