//! Chooses one member for all instances that share storage volumes.

use basalt_model::NodeId;

use crate::capacity::ClusterCapacity;
use crate::score::Score;
use crate::{Request, filter};

/// Commits all `requests` on the member with the lowest `rank` that has capacity for them. A member without a rank is
/// not a candidate. The error has the reason of each candidate.
pub(crate) fn allocate(
    capacity: &mut ClusterCapacity<'_>,
    requests: &[Request],
    rank: impl Fn(NodeId) -> Option<u64>,
) -> Result<NodeId, Vec<String>> {
    let mut eligible = Vec::new();
    let mut reasons = Vec::new();
    for (at, candidate) in capacity.candidates.iter().enumerate() {
        let Some((rank, first)) = rank(candidate.member.id).zip(requests.first()) else { continue };
        let mut trial = capacity.clone();
        let allocated = requests.iter().try_for_each(|request| {
            let fits = filter::check(trial.view, &trial.candidates[at], request);
            trial.allocate(at, request);
            fits.map_err(|reason| format!("{}, for {}: {reason}", candidate.member.name, request.name))
        });
        match allocated {
            Ok(()) => eligible.push((rank, Score::of(capacity, candidate, first), at)),
            Err(reason) => reasons.push(reason),
        }
    }
    let (.., at) = eligible.into_iter().min().ok_or(reasons)?;
    requests.iter().for_each(|request| capacity.allocate(at, request));
    Ok(capacity.candidates[at].member.id)
}
