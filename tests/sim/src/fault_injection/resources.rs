//! Faults in which the operator changes a resource while clients use it.
//!
//! Some faults need the scenario's [`fleet`](crate::fleet).

use tollgate_limiter::*;

use crate::{operator::OperatorTask, simulation::Simulation, workload};

impl Simulation {
    /// Gives the resource a new random definition.
    pub(super) fn redefine_resource(&mut self, resource_number: usize, seed: u64) {
        self.submit_task(OperatorTask::Define(Box::new(workload::draw_resource(resource_number, seed))));
    }

    /// Deletes the resource, and creates it again with its initial definition.
    pub(super) fn recreate_resource(&mut self, resource_number: usize) {
        let Some(&seed) = self.scenario.resources.get(resource_number) else { return };
        self.submit_task(OperatorTask::Delete(workload::resource_name(resource_number)));
        self.submit_task(OperatorTask::Define(Box::new(workload::draw_resource(resource_number, seed))));
    }

    pub(super) fn pause_resource(&mut self, resource_number: usize, duration_ms: u64) {
        let pause = Pause { left: Some(Nanos::from_millis(duration_ms)), reason: Label::default() };
        let resource = workload::resource_name(resource_number);
        let whole_resource = Label::default();
        let request = PauseResource::new(resource, whole_resource, pause);
        self.submit_task(OperatorTask::Command(Command::PauseResource(request)));
    }

    /// Temporarily shortens the time within which the fleet's calls must reach the vendor.
    pub(super) fn lower_dispatch_tolerance(&mut self, duration_ms: u64) {
        let Some((number, fleet)) = self.scenario.fleet_with_resource_number() else { return };
        let define = |resource| OperatorTask::Define(Box::new(resource));
        let lowered = fleet.definition_with_lower_tolerance(number);
        let usual = fleet.definition(number);
        self.coverage.hit("dispatch tolerance lowered");
        self.submit_task(define(lowered));
        self.submit_task_after_ms(duration_ms, define(usual));
    }

    /// Prepares an edit or a resume of the fleet's resource. Either lifts the restrictions that throttled
    /// calls have caused.
    pub(super) fn prepare_restriction_lift(&mut self, by_edit: bool) {
        let Some((number, fleet)) = self.scenario.fleet_with_resource_number() else { return };
        let resource = workload::resource_name(number);
        let resume = ResumeResource { resource, key: Label::default(), all_keys: true };
        let task = if by_edit {
            OperatorTask::Define(Box::new(fleet.definition(number)))
        } else {
            OperatorTask::Command(Command::ResumeResource(resume))
        };
        self.pending_restriction_lift = Some(task);
    }

    /// Submits the pending edit or resume if `command` releases a throttled call, so that it races with the
    /// restriction that the release causes.
    pub(crate) fn maybe_lift_restrictions(&mut self, command: &Command) {
        let is_refusal =
            matches!(command, Command::Release(release) if release.outcome == CallOutcome::Throttled);
        let are_faults_active = !self.is_healed;
        if is_refusal
            && are_faults_active
            && let Some(task) = self.pending_restriction_lift.take()
        {
            self.submit_task(task);
        }
    }

    /// Temporarily drains or disables the resource's first API key.
    pub(super) fn withdraw_key(&mut self, resource_number: usize, duration_ms: u64) {
        let key = workload::key(0);
        let resource = workload::resource_name(resource_number);
        // The duration is random, so its parity serves as a coin toss.
        let state = if duration_ms.is_multiple_of(2) { KeyState::Draining } else { KeyState::Disabled };
        let set_key_state = |state| {
            let request = SetKeyState { resource: resource.clone(), key: key.clone(), state };
            OperatorTask::Command(Command::SetKeyState(request))
        };
        self.submit_task(set_key_state(state));
        self.submit_task_after_ms(duration_ms, set_key_state(KeyState::Active));
    }
}
