//! Chooses one member for all instances that share storage volumes.

use basalt_model::NodeId;

use crate::capacity::ClusterCapacity;
use crate::score::Score;
use crate::{Request, filter};

/// Chooses one member that has room for all `requests` (one per instance), and reserves their resources in `capacity`.
/// The member with the lowest value of `rank_member` wins; a member for which it returns `None` is not a candidate.
/// Ties are broken by `Score`, the scheduler's usual order of preference. The error lists why each candidate cannot
/// take the requests.
pub(crate) fn allocate(
    capacity: &mut ClusterCapacity<'_>,
    requests: &[Request],
    rank_member: impl Fn(NodeId) -> Option<u64>,
) -> Result<NodeId, Vec<String>> {
    let mut eligible_members = Vec::new();
    let mut reasons = Vec::new();
    for (index, candidate) in capacity.candidates.iter().enumerate() {
        let Some((rank, first_request)) = rank_member(candidate.member.id).zip(requests.first()) else { continue };
        let mut trial_capacity = capacity.clone();
        let trial_result = requests.iter().try_for_each(|request| {
            let check_result = filter::check(trial_capacity.view, &trial_capacity.candidates[index], request);
            trial_capacity.allocate(index, request);
            check_result.map_err(|reason| {
                reason.to_problem(&format!("{}, for {}", candidate.member.name, request.name)).to_string()
            })
        });
        match trial_result {
            Ok(()) => eligible_members.push((rank, Score::of(capacity, candidate, first_request), index)),
            Err(reason) => reasons.push(reason),
        }
    }
    let (.., index) = eligible_members.into_iter().min().ok_or(reasons)?;
    requests.iter().for_each(|request| capacity.allocate(index, request));
    Ok(capacity.candidates[index].member.id)
}
