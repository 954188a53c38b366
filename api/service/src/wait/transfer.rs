//! Reports the progress of a volume transfer, mainly in the operation that waits for the transfer. The precopy of a
//! move runs in rounds, each of which sends the changes since the previous round.

use std::time::Duration;

use basalt_model::instance::{Instance, LiveStage, Move, Origin};
use basalt_model::{InstanceId, NodeId, StateView, VolumeId};
use basalt_port::speed;
use basalt_port::transfer::{Rounds, Transfer};

use crate::context::TaskContext;
use crate::operation::OperationHandle;

/// Interval between progress queries. Each one asks a member, and causes an event for every listener of the operation.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for `completion`. Meanwhile, shows the progress of the transfer of `volume` under the metadata key `key`: percentage,
/// speed and time left.
pub async fn with_transfer_progress<T>(
    tasks: &TaskContext,
    handle: &OperationHandle,
    key: &str,
    volume: VolumeId,
    completion: impl Future<Output = T>,
) -> T {
    tokio::pin!(completion);
    loop {
        tokio::select! {
            output = &mut completion => return output,
            text = next_progress_text(tasks, volume) => {
                if let Some(text) = text {
                    handle.set_progress(key, text);
                }
            }
        }
    }
}

/// Waits for `PROGRESS_INTERVAL`, then returns the progress text; `None` if there is nothing to report.
async fn next_progress_text(tasks: &TaskContext, volume: VolumeId) -> Option<String> {
    tokio::time::sleep(PROGRESS_INTERVAL).await;
    transfer_progress(tasks, volume).await.map(|(text, _)| text)
}

/// Returns the progress text of a volume's transfer, and the elapsed time if it is known; `None` if there is nothing to
/// report.
pub async fn transfer_progress(tasks: &TaskContext, volume: VolumeId) -> Option<(String, Option<Duration>)> {
    let view = tasks.view();
    let node = receiving_member(&view, volume)?;
    let name = &view.members.get(&node)?.name;
    // A root disk has the id of its instance.
    let current_move = view.instances.get(&InstanceId(volume.0)).and_then(|instance| instance.placement.current_move());
    let rounds = async {
        match current_move.and_then(Move::stage) {
            Some(LiveStage::Copying) => tasks.transfers.rounds(node, volume).await,
            Some(_) | None => None,
        }
    };
    let (transfer, rounds) = tokio::join!(tasks.transfers.progress(node, volume), rounds);
    // If the target receives no volume during the precopy, the source may be sending the memory of a VM. The source
    // publishes that progress under the id of the root volume.
    if transfer.is_none()
        && let Some(current_move) = current_move.filter(|current_move| current_move.stage() == Some(LiveStage::Copying))
        && let Some(memory_transfer) = tasks.transfers.progress(current_move.from, volume).await
    {
        return Some((
            format_progress(&format!("Copying memory to {name}"), Some(memory_transfer), None)?,
            Some(memory_transfer.elapsed),
        ));
    }
    Some((format_progress(&format!("Copying to {name}"), transfer, rounds)?, transfer.map(|transfer| transfer.elapsed)))
}

fn format_progress(label: &str, transfer: Option<Transfer>, rounds: Option<Rounds>) -> Option<String> {
    let transfer_text = transfer.map(|Transfer { done_bytes, total_bytes, elapsed }| {
        let text = speed::progress_text(label, done_bytes, Some(total_bytes).filter(|bytes| *bytes > 0), elapsed);
        match speed::time_left_text(done_bytes, total_bytes, elapsed) {
            Some(time_left) => format!("{text}, {time_left}"),
            None => text,
        }
    });
    // The first round copies the whole volume, so its duration does not predict how long the last changes will take.
    let Some(Rounds { count, last_duration }) = rounds.filter(|rounds| rounds.count > 1) else { return transfer_text };
    let transfer_text = transfer_text.unwrap_or_else(|| label.to_owned());
    let last_round_secs = last_duration.as_secs_f64();
    Some(format!("{transfer_text}; after {count} rounds, the last changes would take {last_round_secs:.1} s"))
}

/// Returns the number of rounds in which the volume was copied, for an instance that has just been moved while running.
/// `None` if its owner does not report it.
pub async fn count_copy_rounds(tasks: &TaskContext, id: InstanceId) -> Option<u64> {
    let (owner, _) = tasks.view().instances.get(&id)?.placement.owner()?;
    let rounds = tasks.transfers.rounds(owner, id.into()).await?;
    Some(rounds.count).filter(|count| *count > 0)
}

/// Returns the member to which a volume may be in transit.
fn receiving_member(view: &StateView, volume: VolumeId) -> Option<NodeId> {
    match view.instances.get(&InstanceId(volume.0)) {
        Some(instance) => match instance.placement.current_move() {
            Some(moving) => moving.to,
            None if is_incoming(instance) => instance.placement.owner().map(|(node, _)| node),
            None => None,
        },
        None => view.volumes.get(&volume).map(|volume| volume.owner),
    }
}

/// Whether the instance is waiting for content from another instance, or from an external source such as a backup.
fn is_incoming(instance: &Instance) -> bool {
    let is_copy_or_import = matches!(instance.spec.origin, Origin::Copy(_) | Origin::External);
    instance.pending.refresh.is_some() || is_copy_or_import && !instance.has_root_volume()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_changes_are_estimated_after_two_rounds() {
        let transfer = Some(Transfer { done_bytes: 10, total_bytes: 20, elapsed: Duration::from_secs(1) });
        let rounds = |count| Some(Rounds { count, last_duration: Duration::from_millis(420) });
        let reported = |transfer, rounds| format_progress("Copying to b", transfer, rounds).unwrap_or_default();
        assert_eq!(reported(transfer, rounds(1)), "Copying to b: 50% (10.00B/s), 1s left");
        let estimate = "; after 3 rounds, the last changes would take 0.4 s";
        assert_eq!(reported(transfer, rounds(3)), format!("Copying to b: 50% (10.00B/s), 1s left{estimate}"));
        assert_eq!(reported(None, rounds(3)), format!("Copying to b{estimate}"));
        assert_eq!(format_progress("Copying to b", None, rounds(1)), None);
    }
}
