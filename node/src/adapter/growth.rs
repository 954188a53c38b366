//! Lets a restored volume exceed the size that was saved with it, as far as its project's quota allows. All sizes are
//! in bytes. Restored data can need more than the saved size, because files that shared blocks are restored separately,
//! and because the size may have been lowered.
//!
//! ```text
//!  with_maximum_size --restore--> apply_final_size: the saved size, or a larger one that holds the content
//! ```

use basalt_port::backups::GrowthAllowance;
use basalt_step::StepError;
use basalt_storage::volume::raised_size_limit;
use basalt_storage::{Accounting, Attached, Content, Error, ErrorKind, NewVolume, Store};

/// A limit so high that it has no effect. It is used instead of no limit, because Btrfs accounts for all of a volume's
/// data only if the volume has a limit.
const UNLIMITED: u64 = 1 << 50;

/// Returns the size limit of a volume. An ISO image has none: its content determines its size.
fn size_limit(volume: &NewVolume) -> Option<u64> {
    volume.size.filter(|size| *size > 0 && volume.content != Content::Iso)
}

/// Returns the largest size that the project allows for a volume.
pub(super) fn max_size(volume: &NewVolume, growth: &GrowthAllowance) -> Option<u64> {
    Some(size_limit(volume)?.saturating_add(growth.spare_bytes?))
}

/// Whether the volume has a file system of its own, as in a shared pool. Such a volume is restored with its saved size,
/// because resizing it is expensive.
fn has_fixed_size(store: &Store, volume: &NewVolume) -> bool {
    volume.content == Content::Files && store.volumes.has_file_system_per_volume()
}

/// Returns `volume` with the size that it has during the restore. A volume of files gets the largest allowed size. A
/// disk gets no size, so that its content determines the size.
pub(super) fn with_maximum_size(store: &Store, volume: &NewVolume, growth: &GrowthAllowance) -> NewVolume {
    let Some(size) = size_limit(volume) else { return *volume };
    if has_fixed_size(store, volume) {
        return *volume;
    }
    let size = (volume.content == Content::Files).then(|| max_size(volume, growth).unwrap_or(UNLIMITED.max(size)));
    NewVolume { size, size_accounting: Accounting { reserves_space: false, ..volume.size_accounting }, ..*volume }
}

/// Gives a volume from [`with_maximum_size`] its final size after a successful restore, and removes the volume if the
/// resize fails. The error of a failed restore is returned with an explanation.
pub(super) async fn apply_final_size(
    store: &Store,
    volume: &NewVolume,
    growth: GrowthAllowance,
    restore_result: Result<(), Error>,
) -> Result<(), StepError> {
    let max_size = max_size(volume, &growth);
    restore_result.map_err(|error| match error.kind() == ErrorKind::NoSpace && has_fixed_size(store, volume) {
        true => StepError::NoSpace(format!(
            "{error}; if the pool is not full, the files exceed their size, which shared storage does not raise: restore into \
             a local pool, raise size there, and move the result"
        )),
        false => explain_error(error, max_size),
    })?;
    let Some(size) = size_limit(volume) else { return Ok(()) };
    match resize(store, volume, size, max_size.unwrap_or(u64::MAX)).await {
        Ok(None) => Ok(()),
        Ok(Some(larger_size)) => {
            growth.new_size_sender.send(larger_size).map_err(|_| "the restore was cancelled".into())
        }
        Err(error) => {
            store.volumes.destroy(volume.id).await?;
            Err(explain_error(error, max_size))
        }
    }
}

/// Applies the size limit. Returns the raised size if the content does not fit into `size`.
async fn resize(store: &Store, volume: &NewVolume, size: u64, max_size: u64) -> Result<Option<u64>, Error> {
    match store.volumes.resize(volume.id, Some(size), volume.size_accounting).await {
        // The content does not fit into `size`.
        Err(error) if error.kind() == ErrorKind::Invalid => {}
        result => return result.map(|()| None),
    }
    let needed_size = match store.volumes.open(volume.id).await? {
        Some(Attached::Device { size, .. }) => size,
        Some(Attached::Directory(_)) | None => raised_size_limit(store.volumes.usage(volume.id).await?.max(size)),
    };
    let larger_size = needed_size.min(max_size);
    store.volumes.resize(volume.id, Some(larger_size), volume.size_accounting).await?;
    Ok(Some(larger_size))
}

/// Adds the project's disk limit to the error if that limit may be the cause. This includes every `NoSpace` error,
/// because ZFS reports an exceeded size limit in the same way as a full pool.
fn explain_error(error: Error, max_size: Option<u64>) -> StepError {
    let is_size_error = matches!(&error, Error::Invalid { object: what, .. } if what == "size");
    match max_size {
        Some(max_size) if is_size_error || error.kind() == ErrorKind::NoSpace => StepError::Refused(format!(
            "{error}; limits.disk of the project leaves {max_size} bytes for it: raise the limit, or wait for \
             its other restores"
        )),
        Some(_) | None => error.into(),
    }
}
