//! Waits until a restore or a refresh of a volume has ended.

use basalt_model::VolumeId;
use basalt_model::volume::Stage;
use basalt_port::PortError;

use super::{deferred_until_owner_online_error, until};
use crate::context::TaskContext;
use crate::error::Error;

/// Waits until the job with this number has ended.
///
/// # Errors
/// The content could not be replaced, or the owner is offline.
pub async fn ended(tasks: &TaskContext, id: VolumeId, job_number: u64) -> Result<(), Error> {
    until(tasks, |view| {
        let Some(volume) = view.volume(id).filter(|volume| volume.stage() != Stage::Deleting) else {
            return Some(Err(Error::Refused("the instance or storage volume was deleted meanwhile".into())));
        };
        if volume.job().is_some_and(|job| job.number == job_number) {
            // The job has not ended yet. Keep waiting (`None`), unless the volume's owner is offline.
            return deferred_until_owner_online_error(view, id).map(Err);
        }
        // Only a root volume is certain to be unchanged after a failure. A custom block volume is resized after its
        // restore, and the job may have failed in that step.
        let unchanged_note = if volume.instance().is_some() { ", which stays as it was" } else { "" };
        let job_error =
            |why| Error::Refused(format!("Failed replacing the content of {volume}{unchanged_note}: {why}"));
        Some(volume.job_failure(job_number).map(job_error).map_or(Ok(()), Err))
    })
    .await
}

/// Like [`ended`], for a refresh from outside the cluster. `delivery` is the future that transfers the content.
///
/// # Errors
/// As for `ended`, or the transfer fails.
pub async fn received(
    tasks: &TaskContext,
    id: VolumeId,
    job_number: u64,
    delivery: impl Future<Output = Result<(), PortError>>,
) -> Result<(), Error> {
    let delivery_result = delivery.await;
    // Wait even if the transfer has failed, because no other job can start until the owner has reported the end of
    // this job.
    let job_result = ended(tasks, id, job_number).await;
    delivery_result?;
    job_result
}
