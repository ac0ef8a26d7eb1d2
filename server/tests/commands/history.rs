//! `tollgate history`: what the dashboard shows, as tables and as JSON.

use jiff::{SignedDuration, Timestamp};

use crate::harness::{Cluster, eventually, exit, get_json, metric_values, scrape_metrics};

const SLOTS: &str = r#"
[[resource]]
name = "test/history"
[[resource.limit]]
name = "slots"
kind = "concurrency"
slots = 9
"#;

#[test]
fn history_shows_calls_by_resource_and_consumer() {
    let cluster = Cluster::start();
    cluster.run_cli(&["history"]).assert_succeeds_with("no calls");
    cluster.define_resources(SLOTS);
    for consumer in ["sync", "sync", "import"] {
        cluster.run_cli(&["acquire", "test/history", "--consumer", consumer]).assert_succeeds_with("granted");
    }

    // The tables show three calls: two by `sync`, and one by `import`.
    assert_total_calls(&cluster, "3");
    let details =
        cluster.run_cli(&["history", "test/history", "--period", "week"]).assert_succeeds_with("USED BY");
    let consumer_row =
        |consumer| details.stdout.lines().find_map(|line| line.strip_prefix(consumer)).unwrap().trim_start();
    assert!(consumer_row("sync").starts_with('2') && consumer_row("import").starts_with('1'), "{details:?}");

    // The JSON output equals the response of the HTTP API.
    let mut json = cluster.run_cli_json(&["history", "test/history", "--period", "day"]);
    let over_http = get_json(&cluster.client_address(1), "/v1/history?period=day&name=test%2Fhistory");
    json["ends_at"] = over_http["ends_at"].clone();
    assert_eq!(json, over_http);

    // Each kind of error has its own exit code.
    cluster
        .run_cli(&["history", "test/histroy"])
        .assert_fails_with(exit::NOT_FOUND, "did you mean `test/history`?");
    cluster.run_cli(&["history", "Not A Name"]).assert_fails_with(exit::INVALID_INPUT, "name");
    cluster
        .run_cli(&["history", "--nodes", "127.0.0.1:1", "--timeout", "1s"])
        .assert_fails_with(exit::UNAVAILABLE, "no node can answer");
}

#[test]
fn a_span_gets_the_finest_steps_that_reach_its_start() {
    let cluster = Cluster::start();
    cluster.define_resources(SLOTS);
    let now = Timestamp::now();
    let minutes_ago = |minutes: i64| format!("{:.0}", now - SignedDuration::from_mins(minutes));
    cluster.run_cli(&["acquire", "test/history", "--consumer", "nightly"]).assert_succeeds_with("granted");

    for (minutes, step) in [(10, 30.0), (120, 900.0), (3_000, 7_200.0)] {
        let from = minutes_ago(minutes);
        let json = cluster.run_cli_json(&["history", "test/history", "--from", &from]);
        assert_eq!(json["step_seconds"], step);
        assert_eq!(json["resources"][0]["consumers"][0]["consumer"], "nightly");
        let earliest = minutes_ago(minutes + step as i64 / 60 + 1);
        assert!((&*earliest..=&*from).contains(&json["begins_at"].as_str().unwrap()), "{from}: {json}");
    }

    // The text states a span that is shorter than the one that was asked for.
    let whole = cluster.run_cli(&["history", "--from", "2001-01-01"]).assert_succeeds_with("in steps of 2h");
    assert!(!whole.stdout.contains("covers 2001"), "{whole:?}");

    // A span before the call has no calls, also over HTTP.
    let (from, to) = (minutes_ago(20), minutes_ago(10));
    cluster
        .run_cli(&["history", "test/history", "--from", &from, "--to", &to])
        .assert_succeeds_with("no calls");
    let json = get_json(&cluster.client_address(1), &format!("/v1/history?start_time={from}&end_time={to}"));
    assert_eq!(json["resources"], serde_json::json!([]));
    assert!((&*to..=&*minutes_ago(9)).contains(&json["ends_at"].as_str().unwrap()), "{to}: {json}");

    let mistakes: [(&[&str], &str); 5] = [
        (&["--from", &to, "--to", &from], "--to: must be after"),
        (&["--to", "2001-01-01"], "--to: is too long ago"),
        (&["--from", "2999-01-01"], "--from: is in the future"),
        (&["--from", "last night"], "expected a time such as 02:00"),
        (&["--from", "02:00", "--period", "day"], "cannot be used with"),
    ];
    for (options, message) in mistakes {
        cluster.run_cli(&[&["history"], options].concat()).assert_fails_with(exit::INVALID_INPUT, message);
    }
}

#[test]
fn calls_that_were_given_up_are_in_the_history_and_the_metrics() {
    let cluster = Cluster::start();
    cluster.define_resources(&format!("{}quarantine = \"20m\"", SLOTS.replace("test/history", "test/*")));
    for (instance, lease) in [("test/a", "1m"), ("test/b", "1m"), ("test/a", "1s"), ("test/c", "10m")] {
        let permit = cluster.run_cli_json(&["acquire", instance, "--lease", lease]);
        if lease == "1m" {
            let id = permit["permit_id"].as_str().unwrap();
            cluster.run_cli(&["release", id, "--unanswered"]).assert_succeeds();
        }
    }

    eventually("the table ends with 2 unanswered calls and 1 expired lease", || {
        let table = cluster.run_cli(&["history"]).assert_succeeds_with("UNANSWERED  EXPIRED LEASES").stdout;
        table.lines().any(|row| Vec::from_iter(row.split_whitespace()).ends_with(&["2", "1"]))
    });

    // The instances are summed under their template.
    let slots = r#"tollgate_given_up_slots{resource="test/*",limit="slots"}"#;
    eventually("each node shows 3 slots", || metric_values(&scrape_metrics(&cluster), slots) == [3.0; 3]);
    for (outcome, calls) in [("unanswered", 2.0), ("lease_expired", 1.0)] {
        let series = format!(r#"tollgate_given_up_calls_total{{resource="test/*",outcome="{outcome}"}}"#);
        assert_eq!(metric_values(&scrape_metrics(&cluster), &series).iter().sum::<f64>(), calls);
    }
}

#[test]
fn an_unused_permit_does_not_count_as_a_call() {
    let cluster = Cluster::start();
    cluster.define_resources(SLOTS);
    let unused: [&[&str]; 2] = [&["--outcome", "unknown", "--cost", "0"], &["--outcome", "not-sent"]];
    let used: [&[&str]; 2] = [&["--outcome", "unknown", "--cost", "1"], &["--outcome", "ok", "--cost", "0"]];
    for release_options in unused.into_iter().chain(used) {
        let permit = cluster.run_cli_json(&["acquire", "test/history"]);
        let id = permit["permit_id"].as_str().unwrap();
        cluster.run_cli(&[&["release", id], release_options].concat()).assert_succeeds_with("released");
    }
    assert_total_calls(&cluster, "2");
}

/// Asserts the number of calls that the table of all resources shows for `test/history`.
#[track_caller]
fn assert_total_calls(cluster: &Cluster, expected: &str) {
    let table = cluster.run_cli(&["history"]).assert_succeeds_with("RESOURCE");
    let row = table.stdout.lines().find(|line| line.starts_with("test/history")).unwrap();
    let calls_column = row.split_whitespace().nth(1);
    assert_eq!(calls_column, Some(expected), "{table:?}");
}
