//! Runs the discovery rounds of machines without an id over the simulated network.
//!
//! In a round, such a machine (a newcomer) sends a question to each peer. From the answers, it either gets
//! its id or decides to ask again.
//!
//! A `Probe` asks whether the peer belongs to a cluster, a `Join` also asks to be admitted, and a `Confirm`
//! checks that the peer is still empty just before a cluster is founded. A `Host` numbers a machine, and
//! unlike a node id survives a disk wipe.

use std::collections::BTreeMap;

use tollgate_limiter::Nanos;
use tollgate_replica::{
    call::Call,
    discovery::{DiscoveryRequest, DiscoveryResponse, Newcomer, Waiting},
    members::{Member, NodeId},
};

use super::Host;
use crate::{
    calls::Caller,
    events::SimEvent,
    network::{Delivery, NO_TRANSFER_TIME},
    simulation::Simulation,
};

const PAUSE_BETWEEN_ROUNDS_MS: u64 = 250;
const TIMEOUT_MS: u64 = 1_500;

/// Marks the end of a round in the digest of the trace.
const ROUND_TAG: u64 = 6;

/// The destination of a question to an address that no machine has. Real hosts are numbered from 1.
const NO_HOST: Host = 0;

/// The process of a machine without an id.
pub(super) struct Discovery {
    newcomer: Newcomer,
    /// The current round, numbered across all machines. `None` if the process has just started.
    round: Option<u64>,
    /// This round's answer from each peer address. `None` until the answer or its timeout arrives.
    answers: BTreeMap<String, Option<Result<DiscoveryResponse, String>>>,
}

/// One question of one round.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    caller: Host,
    round: u64,
    address: String,
}

/// A scheduled event for a machine without an id.
#[derive(Clone, Debug)]
pub(crate) enum DiscoveryEvent {
    /// The machine starts, or restarts after a crash.
    Start(Host),
    /// The machine begins its next round. The number is that of the round that it has finished.
    Resume(Host, u64),
    /// A question reaches the peer.
    DiscoveryRequest(Exchange, DiscoveryRequest),
    /// An answer or an error reaches the caller.
    DiscoveryResponse(Exchange, Result<DiscoveryResponse, String>),
    /// The machine loses its disk, if it is still in `wipeable_hosts`.
    Wipe(Host),
}

impl Simulation {
    pub(super) fn schedule_discovery_event(&mut self, at: Nanos, event: DiscoveryEvent) {
        self.event_queue.schedule(at, SimEvent::Discovery(Box::new(event)));
    }

    pub(crate) fn handle_discovery_event(&mut self, event: DiscoveryEvent) {
        match event {
            DiscoveryEvent::Start(host) => self.start_discovery(host),
            DiscoveryEvent::Resume(host, round) => self.begin_round(host, Some(round)),
            DiscoveryEvent::DiscoveryRequest(exchange, question) => self.answer_question(exchange, &question),
            DiscoveryEvent::DiscoveryResponse(exchange, answer) => {
                self.receive_discovery_answer(exchange, answer)
            }
            DiscoveryEvent::Wipe(host) => self.wipe_if_allowed(host),
        }
    }

    /// Starts the process of an empty machine, unless it is already running.
    fn start_discovery(&mut self, host: Host) {
        let Some(machine) = self.newcomers.empty_machines.get(&host) else { return };
        if machine.process.is_some() {
            return;
        }
        let newcomer = self.newcomer(host, machine.incarnation);
        self.set_process(host, Some(Discovery { newcomer, round: None, answers: BTreeMap::new() }));
        self.begin_round(host, None);
    }

    /// Stores the first answer to a question of the current round. The timeout, which is always scheduled, is
    /// an answer too.
    fn receive_discovery_answer(&mut self, exchange: Exchange, answer: Result<DiscoveryResponse, String>) {
        let Some(discovery) = self.discovery(exchange.caller) else { return };
        if discovery.round == Some(exchange.round)
            && let Some(stored) = discovery.answers.get_mut(&exchange.address)
            && stored.is_none()
        {
            *stored = Some(answer);
            self.end_round_if_answered(exchange.caller);
        }
    }

    /// Handles a node's message to the member `to`. If a newcomer now has that member's address, it learns
    /// that a cluster exists.
    pub(crate) fn notify_newcomer_at_address(&mut self, from: NodeId, to: NodeId) {
        let Some(running) = self.running(from) else { return };
        let members = running.replica.machine().members().clone();
        if let (Some(from), Some(to)) = (members.by_id.get(&from), members.by_id.get(&to))
            && let Some(discovery) =
                self.newcomers.host_at(&to.peer_address).and_then(|host| self.discovery(host))
        {
            discovery.newcomer.record_caller(&from.peer_address);
        }
    }

    fn discovery(&mut self, host: Host) -> Option<&mut Discovery> {
        self.newcomers.empty_machines.get_mut(&host)?.process.as_mut()
    }

    fn set_process(&mut self, host: Host, process: Option<Discovery>) {
        if let Some(machine) = self.newcomers.empty_machines.get_mut(&host) {
            machine.process = process;
        }
    }

    /// Sends the next round of questions. Sends nothing if `previous_round` is no longer the machine's
    /// current round, as after a restart.
    fn begin_round(&mut self, caller: Host, previous_round: Option<u64>) {
        self.newcomers.rounds += 1;
        let round = self.newcomers.rounds;
        let Some(discovery) = self.discovery(caller).filter(|discovery| discovery.round == previous_round)
        else {
            return;
        };
        let questions = discovery.newcomer.begin_round();
        discovery.round = Some(round);
        discovery.answers = questions.keys().map(|address| (address.clone(), None)).collect();
        for (address, question) in questions {
            let to = self.newcomers.host_at(&address).unwrap_or(NO_HOST);
            let exchange = Exchange { caller, round, address };
            self.schedule_discovery_event(
                self.after_ms(TIMEOUT_MS),
                DiscoveryEvent::DiscoveryResponse(exchange.clone(), Err("timed out".to_owned())),
            );
            self.send_discovery_message(caller, to, DiscoveryEvent::DiscoveryRequest(exchange, question));
        }
        self.end_round_if_answered(caller);
    }

    /// Sends a question or an answer. While faults are active, 5 % get an extra delay, during which a disk
    /// may be wiped.
    fn send_discovery_message(&mut self, from: Host, to: Host, event: DiscoveryEvent) {
        let [from, to] = [from, to].map(|host| self.newcomers.network_id(host));
        let delay_ms =
            if self.fault_chance_per_mille(50) { self.newcomers.random.below(TIMEOUT_MS) } else { 0 };
        if let Delivery::Once(at) | Delivery::Twice(at, _) =
            self.network.send(self.now, from, to, NO_TRANSFER_TIME)
        {
            self.schedule_discovery_event(at + Nanos::from_millis(delay_ms), event);
        }
    }

    /// Lets the machine at the asked address reply. A frozen node sends nothing, so the question times out.
    fn answer_question(&mut self, exchange: Exchange, question: &DiscoveryRequest) {
        let Some(host) = self.newcomers.host_at(&exchange.address) else { return };
        let id = self.newcomers.network_id(host);
        let node = self.nodes.get(&id).filter(|node| node.running.is_some());
        if node.is_some_and(|node| self.now < node.frozen_until) {
            return;
        }

        // A member, a newcomer or a node of another cluster may be running at that address.
        let status = node.and_then(|node| node.running.as_ref()).map(|running| running.replica.status());
        let refusal = None;
        let node_answer = status.map(|status| DiscoveryResponse::of(&status, refusal));
        let answer = node_answer.or_else(|| Some(self.discovery(host)?.newcomer.answer(question)));
        let answer = answer.or_else(|| self.foreign_node_answer(&exchange.address));
        match question {
            DiscoveryRequest::Join(newcomer) => self.admit_if_reachable(id, exchange.caller, newcomer),
            // The caller is about to found a cluster with this machine, which is a critical moment to lose a
            // disk.
            DiscoveryRequest::Confirm => self.maybe_schedule_wipe(host),
            DiscoveryRequest::Probe => {}
        }
        self.send_discovery_message(
            host,
            exchange.caller,
            DiscoveryEvent::DiscoveryResponse(exchange, answer.ok_or_else(|| "down".to_owned())),
        );
    }

    /// Lets node `id` admit the newcomer, after calling back to check that this machine is still at its
    /// address.
    fn admit_if_reachable(&mut self, id: NodeId, caller: Host, newcomer: &Member) {
        let is_reached = !self.network.is_cut(self.now, id, self.newcomers.network_id(caller));
        let probed =
            self.discovery(caller).map(|discovery| discovery.newcomer.answer(&DiscoveryRequest::Probe));
        if is_reached && probed.is_some_and(|probed| probed.is_from(newcomer)) {
            self.send_call(Caller::Transport, id, Call::Admit(newcomer.clone()), Nanos::from_secs(1));
        }
    }

    /// Kills the process of an empty machine, and schedules its restart.
    fn crash_newcomer(&mut self, host: Host) {
        self.trace.log(self.now, || format!("host {host} crashes"));
        self.set_process(host, None);
        let downtime_ms = self.newcomers.random.between(10, 2_000);
        self.schedule_discovery_event(self.after_ms(downtime_ms), DiscoveryEvent::Start(host));
    }

    /// Ends the round once every question has an answer or has timed out. The machine then takes its id, asks
    /// again, or crashes.
    fn end_round_if_answered(&mut self, host: Host) {
        let Some(discovery) = self.discovery(host) else { return };
        let Some(round) = discovery.round else { return };
        let answers =
            discovery.answers.iter().map(|(address, answer)| Some((address.clone(), answer.clone()?)));
        let Some(answers) = answers.collect::<Option<BTreeMap<_, _>>>() else { return };
        let outcome = discovery.newcomer.end_round(answers.clone());
        let pause_ms = if discovery.newcomer.is_confirming() { 0 } else { PAUSE_BETWEEN_ROUNDS_MS };
        self.trace.add_to_digest(&[self.now.0, ROUND_TAG, host, u64::from(outcome.is_ok())]);

        // Sometimes crash, most often between choosing an id and writing it.
        if self.fault_chance_per_mille(if outcome.is_ok() { 200 } else { 10 }) {
            if outcome.is_ok() {
                self.coverage.hit("crash between deciding on an id and writing it");
            }
            return self.crash_newcomer(host);
        }
        match outcome {
            Ok(admission) => self.start_with_id(host, admission),
            Err(waiting) => {
                if let Waiting::ForId(leader) = &waiting {
                    self.check_chosen_leader(leader, &answers);
                }
                self.trace.log(self.now, || format!("place {host}: {waiting}"));
                self.schedule_discovery_event(self.after_ms(pause_ms), DiscoveryEvent::Resume(host, round));
            }
        }
    }
}
