//! The health of nodes, in words for a table and in sentences that say what to do.

use std::time::Duration;

use tollgate_proto::v1::{GetClusterResponse, Member, MemberRole};

use crate::text::duration::{from_wire, human};

/// The health of a node without a problem.
pub const HEALTHY: &str = "ok";

/// The health of a node that has not reported its clock and disk yet.
pub const UNKNOWN: &str = "unknown";

/// What a full disk means for every resource.
pub const STORAGE_FULL: &str = "Nothing is granted, because the leader has less room on its disk than its reserve, and no node \
                                with room has taken over. Free some space, or lower `storage.disk_reserve`.";

/// What a stalled node means, and what to do.
pub(crate) const STALL_ADVICE: &str = "It applies no new log entries, so the cluster cannot count on it. Check its disk and its \
                                       log before you restart any other node.";

/// The danger of a very slow disk, and its remedy.
pub(crate) const SLOW_DISK_ADVICE: &str = "A quorum that needs this node grants no permits, so repair or replace its disk \
                                           before you restart any other node.";

/// A node's clock is reported as wrong if it is this far from the nodes' median. Calendar windows tolerate 1
/// s by default.
const CLOCK_OFFSET_MAX: Duration = Duration::from_millis(500);

/// A few words, such as `ok`, `unreachable` or `disk low, clock 3s ahead`.
pub fn health(member: &Member) -> String {
    if !member.reachable {
        return "unreachable".to_owned();
    }
    let mut problems = Vec::new();
    if member.is_stalled {
        problems.push("stalled".to_owned());
    }
    if member.disk_is_slow {
        problems.push("disk slow".to_owned());
    }
    if !member.found_at.is_empty() {
        problems.push("moved".to_owned());
    }
    if member.disk_is_low {
        problems.push("disk low".to_owned());
    }
    if let Some(offset) = clock_problem(member) {
        problems.push(format!("clock {offset}"));
    }
    if !problems.is_empty() {
        return problems.join(", ");
    }
    let has_reported = member.clock_offset.is_some();
    if has_reported { HEALTHY.to_owned() } else { UNKNOWN.to_owned() }
}

/// Why a member is unreachable.
pub fn unreachable_because(member: &Member) -> String {
    match member.unreachable_because.as_str() {
        "" => format!("{}: it does not answer", member.peer_address),
        because => because.to_owned(),
    }
}

/// Why the cluster grants nothing. `None` if it grants permits.
pub fn outage(view: &GetClusterResponse) -> Option<&'static str> {
    match view.members.iter().find(|member| member.leader && member.reachable) {
        None => Some("Nothing is granted through this node, because it reaches no leader."),
        Some(leader) => leader.disk_is_low.then_some(STORAGE_FULL),
    }
}

/// One sentence for each problem of the cluster, the worst first.
pub fn warnings(view: &GetClusterResponse) -> Vec<String> {
    let of_cluster =
        outage(view).map(str::to_owned).into_iter().chain(wall_time_warning(view.wall_time_ahead));
    of_cluster.chain(view.members.iter().flat_map(member_warnings)).collect()
}

/// Says that the log's wall time is `ahead` of the clocks, if it is.
pub(crate) fn wall_time_warning(ahead: Option<prost_types::Duration>) -> Option<String> {
    Some(format!(
        "The log's time is {} ahead of the clocks, so fixed windows and schedules stand still. It steps back within a minute.",
        human(from_wire(ahead?))
    ))
}

/// The word for a member's role.
pub fn role(member: &Member) -> &'static str {
    match member.role() {
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        MemberRole::Unspecified => "unknown",
    }
}

/// How far a member's clock is ahead of the median; negative: behind.
pub fn clock_offset_seconds(member: &Member) -> Option<f64> {
    member.clock_offset.map(|offset| offset.seconds as f64 + f64::from(offset.nanos) / 1e9)
}

fn member_warnings(member: &Member) -> Vec<String> {
    let id = member.id;
    if !member.reachable {
        return vec![format!("There is no connection to node {id} at {}", unreachable_because(member))];
    }
    let mut warnings = Vec::new();
    if member.disk_is_slow {
        warnings.push(format!("The disk of node {id} is too slow for an election. {SLOW_DISK_ADVICE}"));
    } else if member.is_stalled {
        warnings.push(format!("Node {id} has stalled. {STALL_ADVICE}"));
    }
    if !member.found_at.is_empty() {
        let Member { found_at, peer_address, client_address, .. } = member;
        warnings.push(format!(
            "Node {id} was found at {found_at} instead of {peer_address}, and clients are still sent to {client_address}. \
             Run `tollgate cluster update {id} --peer {found_at}` with its --client and --http addresses."
        ));
    }
    if member.disk_is_low && !member.leader {
        warnings
            .push(format!("Node {id} has less room on its disk than its reserve, so it cannot take over."));
    }
    if let Some(offset) = clock_problem(member) {
        warnings.push(format!("The clock of node {id} is {offset}. Check its time service (NTP)."));
    }
    warnings
}

/// `3s ahead` or `2m behind`, if the member's clock is off by at least `CLOCK_OFFSET_MAX`.
fn clock_problem(member: &Member) -> Option<String> {
    let seconds = clock_offset_seconds(member)?;
    let offset =
        Duration::try_from_secs_f64(seconds.abs()).ok().filter(|offset| *offset >= CLOCK_OFFSET_MAX)?;
    Some(format!("{} {}", human(offset), if seconds > 0.0 { "ahead" } else { "behind" }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reachable node whose clock is ahead by `offset_seconds`. Node 1 is the leader.
    fn member(id: u64, offset_seconds: i64) -> Member {
        let clock_offset = Some(prost_types::Duration { seconds: offset_seconds, nanos: 0 });
        Member { id, reachable: true, leader: id == 1, clock_offset, ..Member::default() }
    }

    #[test]
    fn each_problem_of_a_node_appears_in_its_health_and_in_the_warnings() {
        let members = vec![
            member(1, 0),
            Member { disk_is_low: true, ..member(2, -120) },
            Member { reachable: false, peer_address: "c:7601".into(), ..member(3, 0) },
            Member { clock_offset: None, ..member(4, 0) },
        ];
        let words: Vec<_> = members.iter().map(health).collect();
        assert_eq!(words, ["ok", "disk low, clock 2m behind", "unreachable", "unknown"]);
        let sentences = warnings(&GetClusterResponse { members, ..Default::default() });
        let [disk, clock, lost] = &sentences[..] else { panic!("expected three warnings: {sentences:?}") };
        assert!(
            disk.starts_with("Node 2 has less room") && clock.contains("node 2 is 2m behind"),
            "{sentences:?}"
        );
        assert!(lost.ends_with("node 3 at c:7601: it does not answer"), "{lost}");
    }

    #[test]
    fn a_stalled_node_and_a_slow_disk_are_named() {
        let stalled = Member { is_stalled: true, ..member(2, 0) };
        assert_eq!(health(&stalled), "stalled");
        let slow = Member { disk_is_slow: true, ..member(3, 0) };
        assert_eq!(health(&slow), "disk slow");
        let members = vec![member(1, 0), stalled, slow];
        let sentences = warnings(&GetClusterResponse { members, ..Default::default() });
        let [stall, disk] = &sentences[..] else { panic!("expected two warnings: {sentences:?}") };
        assert!(
            stall.starts_with("Node 2 has stalled") && disk.contains("node 3 is too slow"),
            "{sentences:?}"
        );
    }

    #[test]
    fn a_member_that_was_found_at_another_address_is_named_with_the_command_to_run() {
        let moved = Member { found_at: "d:7601".into(), ..member(1, 0) };
        assert_eq!(health(&moved), "moved");
        let sentences = warnings(&GetClusterResponse { members: vec![moved], ..Default::default() });
        let [sentence] = &sentences[..] else { panic!("expected one warning: {sentences:?}") };
        assert!(sentence.contains("`tollgate cluster update 1 --peer d:7601`"), "{sentence}");
    }

    #[test]
    fn an_outage_is_reported_if_the_leader_is_unreachable_or_low_on_disk_space() {
        for leader in
            [Member { reachable: false, ..member(1, 0) }, Member { disk_is_low: true, ..member(1, 0) }]
        {
            let view = GetClusterResponse { members: vec![leader], ..Default::default() };
            assert!(warnings(&view)[0].starts_with("Nothing is granted"), "{view:?}");
        }
    }
}
