//! Chooses one member for all instances that share storage volumes.

use basalt_model::NodeId;

use crate::capacity::ClusterCapacity;
use crate::score::Score;
use crate::{Request, filter};

/// Allocates the resources of all `requests` in `capacity`, on the member with the lowest rank that has room for them.
/// `Score` breaks ties. A member for which `rank_member` returns `None` is not a candidate. The error lists why each
/// candidate cannot take the requests.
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
            check_result.map_err(|reason| format!("{}, for {}: {reason}", candidate.member.name, request.name))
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
