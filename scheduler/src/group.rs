//! Chooses one member for all instances that share storage volumes.

use basalt_model::NodeId;

use crate::capacity::Board;
use crate::score::Score;
use crate::{Request, filter};

/// Books all `requests` on the member that has capacity for them and the lowest `rank`. One without a rank is no candidate.
///
/// # Errors
/// The reason of each candidate.
pub(crate) fn book(
    board: &mut Board<'_>,
    requests: &[Request],
    rank: impl Fn(NodeId) -> Option<u64>,
) -> Result<NodeId, Vec<String>> {
    let mut able = Vec::new();
    let mut reasons = Vec::new();
    for (at, seat) in board.seats.iter().enumerate() {
        let Some((rank, first)) = rank(seat.member.id).zip(requests.first()) else { continue };
        let mut trial = board.clone();
        let booked = requests.iter().try_for_each(|request| {
            let fits = filter::check(trial.view, &trial.seats[at], request);
            trial.book(at, request);
            fits.map_err(|reason| format!("{}, for {}: {reason}", seat.member.name, request.name))
        });
        match booked {
            Ok(()) => able.push((rank, Score::of(board, seat, first), at)),
            Err(reason) => reasons.push(reason),
        }
    }
    let (.., at) = able.into_iter().min().ok_or(reasons)?;
    requests.iter().for_each(|request| board.book(at, request));
    Ok(board.seats[at].member.id)
}
