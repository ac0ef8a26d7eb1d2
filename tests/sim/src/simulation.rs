//! The state of one run, and its main loop. A run uses one thread and a simulated clock. Other modules add
//! the event handlers to [`Simulation`], and [`crate::events`] dispatches to them.
//!
//! A run begins in one of two ways. *With ids*, each node's disk already lists the cluster's members.
//! *Without ids*, the nodes are *newcomers*: they have empty disks and a list of peers, and found the cluster
//! themselves.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::Nanos;
use tollgate_replica::{
    call::Call,
    members::{Members, NodeId},
    replica::founding,
};

use super::{
    applied_entries::AppliedEntries,
    calls::{Caller, Calls},
    client::{Client, ClientContext, create_clients},
    clock::DRIFT_PPM_MAX,
    coverage::Coverage,
    disk::Disk,
    event_queue::EventQueue,
    events::SimEvent,
    failure::Failure,
    foreign_nodes::ForeignNodes,
    handovers::PendingHandover,
    healing::CatchUpTarget,
    network::Network,
    newcomers::Newcomers,
    node::{Node, ProcessId, RunningProcess, member},
    operator::{Operator, OperatorTask},
    random::Random,
    scenario::Scenario,
    trace::Trace,
    trace_format::describe_call,
    vendor_service::VendorService,
    workload::create_token,
};
use crate::history::History;

/// The number of extra steps that a healed cluster gets to converge at the end of a run.
const CONVERGING_STEPS: u64 = 40;
const CONVERGING_STEP: Nanos = Nanos::from_millis(50);

/// The timeout of heartbeats and of the operator's calls.
const CALL_TIMEOUT: Nanos = Nanos::from_secs(2);

/// The complete state of a simulated run.
pub struct Simulation {
    pub(super) scenario: Scenario,
    pub(super) now: Nanos,
    pub(super) event_queue: EventQueue<SimEvent>,
    pub(super) network: Network,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    pub(super) newcomers: Newcomers,
    /// Nodes that run at a member's address with the disk of another cluster.
    pub(super) foreign_nodes: ForeignNodes,
    pub(super) clients: Vec<Client>,
    /// The vendor, if the scenario has a fleet: workers that all call one vendor account.
    pub(super) vendor: Option<VendorService>,
    /// The simulated person who defines resources, changes members and transfers leadership.
    pub(super) operator: Operator,
    pub(super) calls: Calls,
    pub(super) random: Random,
    /// Decides whether a snapshot that is being written survives a crash.
    pub(super) snapshot_random: Random,
    /// The cluster's initial members.
    pub(super) founders: Members,
    /// The members that the operator has been asked to remove.
    pub(super) removals: BTreeSet<NodeId>,
    /// Whether all faults have ended.
    pub(super) is_healed: bool,
    /// The index that all members must reach soon.
    pub(super) catch_up_target: Option<CatchUpTarget>,
    /// The deliberate change of leader that is in progress.
    pub(super) pending_handover: Option<PendingHandover>,
    /// The leader that an `InterruptElection` fault has isolated, and the end of the isolation.
    pub(super) isolated_leader: Option<(NodeId, Nanos)>,
    /// Set while a `CrashDuringSnapshotInstall` fault waits for the next snapshot installation.
    pub(super) install_crash_downtime_ms: Option<u64>,
    /// The operator's task for a `LiftRestrictions` fault. It is held back until a client releases a
    /// throttled call.
    pub(super) pending_restriction_lift: Option<OperatorTask>,
    pub(super) applied_entries: AppliedEntries,
    /// The record for the checkers.
    pub history: History,
    /// The events that the run has reached.
    pub coverage: Coverage,
    /// The trace, for replays and the determinism check.
    pub trace: Trace,
    /// The failures of the simulator's own checks.
    pub failures: Vec<Failure>,
}

impl Simulation {
    /// Creates the nodes and clients of a scenario, and schedules its faults.
    pub fn new(scenario: &Scenario, prints_trace: bool) -> Simulation {
        // A stream's name is part of its seed, so renaming a stream changes every run.
        let random = |purpose| Random::new(scenario.seed, purpose);
        let by_id = (1..=scenario.voters).map(|id| (id, member(id))).collect();
        let mut simulation = Simulation {
            now: Nanos::ZERO,
            event_queue: EventQueue::new(),
            network: Network::new(scenario.network, random("network")),
            nodes: BTreeMap::new(),
            newcomers: Newcomers::new(random("newcomers")),
            foreign_nodes: ForeignNodes::new(random("strays")),
            clients: create_clients(scenario),
            vendor: None,
            operator: Operator::default(),
            calls: Calls::default(),
            random: random("world"),
            snapshot_random: random("snapshots"),
            founders: Members { by_id, ..Members::default() },
            removals: BTreeSet::new(),
            is_healed: false,
            catch_up_target: None,
            pending_handover: None,
            isolated_leader: None,
            install_crash_downtime_ms: None,
            pending_restriction_lift: None,
            applied_entries: AppliedEntries::default(),
            history: History::new(DRIFT_PPM_MAX),
            coverage: Coverage::default(),
            trace: Trace::new(prints_trace),
            failures: Vec::new(),
            scenario: scenario.clone(),
        };
        simulation.create_vendor();
        simulation.schedule_initial_events();
        simulation
    }

    /// Runs the scenario to its end.
    pub fn run(&mut self) {
        let end = Nanos::from_millis(self.scenario.duration_ms);
        self.run_until(end);
        // The last entries may still be in flight.
        for step in 1..=CONVERGING_STEPS {
            if !self.is_healed || self.has_converged() {
                break;
            }
            self.run_until(end + Nanos(step * CONVERGING_STEP.0));
        }
        self.history.final_state = Some(self.final_state());
    }

    fn run_until(&mut self, end: Nanos) {
        while self.failures.is_empty()
            && let Some((at, event)) = self.event_queue.pop_due(end)
        {
            self.now = at;
            self.dispatch(event);
        }
        self.now = end;
    }

    fn schedule_initial_events(&mut self) {
        if self.scenario.begins_without_ids {
            self.begin_without_ids()
        } else {
            self.begin_with_ids()
        }

        self.enqueue_setup_tasks();
        if !self.scenario.begins_without_ids {
            self.start_workload();
        }
        self.schedule_faults_and_healing();
    }

    /// Has the operator create the resources and the access tokens first.
    fn enqueue_setup_tasks(&mut self) {
        for resource in self.scenario.definitions() {
            self.operator.enqueue(OperatorTask::Define(Box::new(resource)));
        }
        for client in &self.clients {
            if let Some(bearer) = client.bearer() {
                self.operator.enqueue(OperatorTask::Command(create_token(bearer)));
                self.history.bearers.insert(client.number(), bearer.clone());
            }
        }
    }

    fn schedule_faults_and_healing(&mut self) {
        for index in 0..self.scenario.faults.len() {
            let at_ms = self.scenario.faults[index].at_ms;
            self.event_queue.schedule(Nanos::from_millis(at_ms), SimEvent::Fault(index));
        }
        if let Some(at_ms) = self.scenario.healed_at_ms {
            self.event_queue.schedule(Nanos::from_millis(at_ms), SimEvent::Heal);
        }
    }

    fn begin_with_ids(&mut self) {
        for id in 1..=self.scenario.voters {
            let mut disk = Disk::new();
            if let Err(fatal) = disk.prepare(founding(self.founders.clone())) {
                self.fail("harness", format!("a new disk cannot be written: {fatal}"));
            }
            self.add_machine(id, disk);
        }
    }

    /// Starts the operator and the clients. If the nodes start without ids, this happens when the first
    /// leader begins to serve.
    pub(super) fn start_workload(&mut self) {
        self.newcomers.is_founded = true;
        self.event_queue.schedule(self.after_ms(100), SimEvent::WakeOperator);
        for index in 0..self.clients.len() {
            self.schedule_client(index);
        }
    }

    /// The simulated time `ms` milliseconds from now.
    pub(super) fn after_ms(&self, ms: u64) -> Nanos {
        self.now + Nanos::from_millis(ms)
    }

    /// The ids of all nodes, including nodes that are down or were removed.
    pub(super) fn node_ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// The node's process, or `None` if the node is down.
    pub(super) fn running(&self, id: NodeId) -> Option<&RunningProcess> {
        self.nodes.get(&id)?.running.as_ref()
    }

    pub(super) fn running_mut(&mut self, id: NodeId) -> Option<&mut RunningProcess> {
        self.nodes.get_mut(&id)?.running.as_mut()
    }

    /// The id of the node's process, or `None` if the node is down.
    pub(super) fn process_id(&self, id: NodeId) -> Option<ProcessId> {
        self.nodes
            .get(&id)
            .filter(|node| node.running.is_some())
            .map(|node| ProcessId { id, start_count: node.start_count })
    }

    /// The serving leader with the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let running = self.nodes.iter().filter_map(|(id, node)| Some((*id, &node.running.as_ref()?.replica)));
        let serving = running.filter(|(_, replica)| replica.is_serving());
        serving.max_by_key(|(_, replica)| replica.status().term).map(|(id, _)| id)
    }

    /// The members according to the node that has applied the most entries.
    pub(super) fn members(&self) -> Members {
        let replicas = self.nodes.values().filter_map(|node| Some(&node.running.as_ref()?.replica));
        let furthest = replicas.max_by_key(|replica| replica.machine().index());
        furthest.map_or_else(|| self.founders.clone(), |replica| replica.machine().members().as_ref().clone())
    }

    pub(super) fn schedule_client(&mut self, index: usize) {
        if let Some(wakes_at) = self.clients[index].wakes_at() {
            self.event_queue.schedule(wakes_at.max(self.now), SimEvent::WakeClient(index));
        }
    }

    pub(super) fn wake_client(&mut self, index: usize) {
        // Wake-ups are never cancelled, so an earlier wake-up may already have run the due tasks.
        if self.clients[index].wakes_at().is_none_or(|wakes_at| wakes_at > self.now) {
            return;
        }
        let nodes = self.node_ids();
        let context = self.client_context(&nodes);
        let actions = self.clients[index].wake(context, &mut self.coverage);
        if actions.has_crashed {
            self.trace.log(self.now, || format!("client {} crashes", index + 1));
            self.cancel_calls_of_client(index);
        }
        for attempt in actions.attempts {
            self.maybe_lift_restrictions(&attempt.call.command);
            self.send_attempt(index, attempt);
        }
        for call in actions.vendor_calls {
            self.call_vendor(index, call);
        }
        self.history.running_calls.extend(actions.running_calls);
        for sent in actions.heartbeats {
            self.send_call(
                Caller::Client(index, sent.attempt_id),
                sent.to,
                Call::Heartbeat(sent.heartbeat),
                CALL_TIMEOUT,
            );
        }
        for query in actions.rules_queries {
            self.send_rules_query(index, query);
        }
        self.schedule_client(index);
    }

    pub(super) fn client_context<'a>(&self, nodes: &'a [NodeId]) -> ClientContext<'a> {
        let stop_requests_at = Nanos::from_millis(self.scenario.quiet_from_ms());
        ClientContext {
            now: self.now,
            nodes,
            resource_count: self.scenario.resource_count(),
            templates: self.scenario.templates,
            is_quiet: self.now >= stop_requests_at,
        }
    }

    pub(super) fn wake_operator(&mut self) {
        if self.newcomers.is_founded
            && let Some(call) = self.operator.start_next_call()
        {
            let to = self.leader().or_else(|| self.nodes.keys().next().copied()).unwrap_or_default();
            self.trace.log(self.now, || format!("operator asks node {to}: {}", describe_call(&call)));
            self.send_call(Caller::Operator, to, call, CALL_TIMEOUT);
        }
    }

    /// Records a failure of one of the simulator's own checks.
    pub(super) fn fail(&mut self, check: &str, message: String) {
        self.trace.log(self.now, || format!("FAILS {check}: {message}"));
        self.failures.push(Failure { check: check.to_owned(), checker: None, message });
    }
}
