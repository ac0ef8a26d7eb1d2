//! Tests that tenants are isolated (guarantee S11). Two tenants each have an access token and a resource. The
//! first tenant must get the same results whether or not the second tenant's commands are applied.

use proptest::{collection::vec, prelude::*, sample::select};

use crate::{
    Limiter, LogVersion,
    model::*,
    tests::{
        START,
        generate::{acquire, elapsed_time, lease, outcome, resource},
    },
};

const FIRST_TENANT: TokenId = TokenId(1);
const SECOND_TENANT: TokenId = TokenId(2);

/// An action of a tenant on its own resource. A permit is identified by its index among the tenant's grants.
#[derive(Clone, Debug)]
enum Action {
    Acquire(Box<Acquire>),
    Renew(usize, Option<Nanos>),
    Release(usize, CallOutcome),
}

#[derive(Clone, Debug)]
struct Step {
    elapsed: Nanos,
    tenant: TokenId,
    action: Action,
}

fn step() -> impl Strategy<Value = Step> {
    let action = prop_oneof![
        4 => acquire().prop_map(|acquire| Action::Acquire(Box::new(acquire))),
        1 => (0usize..9, proptest::option::of(lease())).prop_map(|(permit, lease)| Action::Renew(permit, lease)),
        2 => (0usize..9, outcome()).prop_map(|(permit, outcome)| Action::Release(permit, outcome)),
    ];
    let tenant = select(vec![FIRST_TENANT, SECOND_TENANT]);
    (elapsed_time(), tenant, action).prop_map(|(elapsed, tenant, action)| Step { elapsed, tenant, action })
}

fn tenant_resource_name(tenant: TokenId) -> ResourceName {
    ResourceName::new(&format!("tenant-{}", tenant.0)).unwrap()
}

/// Builds the command for an action. `None` if the action needs a permit and the tenant has none yet.
fn build_command(tenant: TokenId, permits: &[PermitId], action: &Action) -> Option<Command> {
    let permit = |index: usize| permits.get(index % permits.len().max(1)).copied();
    Some(match action {
        Action::Acquire(acquire) => Command::from(Acquire {
            resource: tenant_resource_name(tenant),
            alternatives: vec![],
            // Both tenants use the same request ids.
            request_id: acquire.request_id.clone().map(|id| id.of_team(tenant)),
            team: Some(tenant),
            ..Acquire::clone(acquire)
        }),
        Action::Renew(index, lease) => Command::Renew(Renew { permit: permit(*index)?, lease: *lease }),
        Action::Release(index, outcome) => Command::Release(Release::with_outcome(permit(*index)?, *outcome)),
    })
}

/// Runs the steps, and returns the first tenant's results. Skips the actions of tenants that are not
/// `active`.
fn first_tenants_results(resources: &[Resource], steps: &[Step], active: &[TokenId]) -> Vec<CommandResult> {
    let mut limiter = Limiter::new(LogVersion::LATEST);
    let mut stamp = START;
    let mut results = Vec::new();
    for (resource, tenant) in resources.iter().zip([FIRST_TENANT, SECOND_TENANT]) {
        let resource = Resource { name: tenant_resource_name(tenant), ..resource.clone() };
        results.extend(limiter.apply(stamp, &[Command::from(resource)]).results);
    }

    let mut permits_by_tenant = [vec![], vec![]];
    let mut first_tenant_results = Vec::new();
    for Step { elapsed, tenant, action } in steps {
        stamp = stamp.after(*elapsed);
        let own_permits = &mut permits_by_tenant[tenant.0 as usize - 1];
        let Some(command) = build_command(*tenant, own_permits, action) else { continue };
        if !active.contains(tenant) {
            continue;
        }

        results.clear();
        results.extend(limiter.apply(stamp, &[command]).results);
        let mut result = results.remove(0);
        if let Ok(CommandOutcome::Granted(grant)) = &mut result {
            if !grant.replayed {
                own_permits.push(grant.permit);
            }
            // Replace the permit id and the slot generations with the permit's index among the tenant's
            // grants. Ids come from a global sequence, so they do depend on the other tenant.
            let index = own_permits
                .iter()
                .position(|permit| *permit == grant.permit)
                .expect("the permit belongs to this tenant");
            grant.permit = PermitId(index as u64);
            for slot in &mut grant.slots {
                slot.generation = index as u64;
            }
        }
        if *tenant == FIRST_TENANT {
            first_tenant_results.push(result);
        }
    }
    first_tenant_results
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_tenants_results_do_not_depend_on_another_tenant(resources in vec(resource(), 2), steps in vec(step(), 1..60)) {
        let alone = first_tenants_results(&resources, &steps, &[FIRST_TENANT]);
        prop_assert_eq!(alone, first_tenants_results(&resources, &steps, &[FIRST_TENANT, SECOND_TENANT]));
    }
}
