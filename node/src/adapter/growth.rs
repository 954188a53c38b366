//! Lets a restored volume exceed the size that was saved with it, as far as its project allows.
//!
//! ```text
//!  with_maximum_size --restore--> apply_final_size: its own size, or else one that holds the content
//! ```

use basalt_port::backups::GrowthAllowance;
use basalt_step::StepError;
use basalt_storage::volume::raised_size;
use basalt_storage::{Accounting, Attached, Content, Error, ErrorKind, NewVolume, Store};

/// Stands for no limit. Btrfs accounts for all of a volume's data only if the volume has a limit.
const UNLIMITED: u64 = 1 << 50;

/// Returns the size limit of a volume. An ISO image has none: its content determines its size.
fn size_limit(to: &NewVolume) -> Option<u64> {
    to.size.filter(|size| *size > 0 && to.content != Content::Iso)
}

/// Returns the largest size that the project allows for a volume.
pub(super) fn max_size(to: &NewVolume, growth: &GrowthAllowance) -> Option<u64> {
    Some(size_limit(to)?.saturating_add(growth.spare_bytes?))
}

fn has_fixed_size(store: &Store, to: &NewVolume) -> bool {
    to.content == Content::Files && store.volumes.has_file_system_per_volume()
}

/// Returns the volume to restore the content to. A disk gets the size that it was saved with.
pub(super) fn with_maximum_size(store: &Store, to: &NewVolume, growth: &GrowthAllowance) -> NewVolume {
    let Some(size) = size_limit(to) else { return *to };
    if has_fixed_size(store, to) {
        return *to;
    }
    let size = (to.content == Content::Files).then(|| max_size(to, growth).unwrap_or(UNLIMITED.max(size)));
    NewVolume { size, accounting: Accounting { reserves_space: false, ..to.accounting }, ..*to }
}

/// Gives the [`with_maximum_size`] volume its final size, if it was `restored`. Removes it if that fails.
pub(super) async fn apply_final_size(
    store: &Store,
    to: &NewVolume,
    growth: GrowthAllowance,
    restored: Result<(), Error>,
) -> Result<(), StepError> {
    let max_size = max_size(to, &growth);
    restored.map_err(|error| match error.kind() == ErrorKind::NoSpace && has_fixed_size(store, to) {
        true => StepError::NoSpace(format!(
            "{error}; if the pool is not full, the files exceed their size, which shared storage does not raise: restore into \
             a local pool, raise size there, and move the result"
        )),
        false => explain_error(error, max_size),
    })?;
    let Some(size) = size_limit(to) else { return Ok(()) };
    match resize(store, to, size, max_size.unwrap_or(u64::MAX)).await {
        Ok(None) => Ok(()),
        Ok(Some(raised)) => growth.new_size.send(raised).map_err(|_| "the restore was cancelled".into()),
        Err(error) => {
            store.volumes.destroy(to.id).await?;
            Err(explain_error(error, max_size))
        }
    }
}

/// Applies the size limit. Returns the raised size if the content does not fit into `size`.
async fn resize(store: &Store, to: &NewVolume, size: u64, max_size: u64) -> Result<Option<u64>, Error> {
    match store.volumes.resize(to.id, Some(size), to.accounting).await {
        Err(error) if error.kind() == ErrorKind::Invalid => {}
        resized => return resized.map(|()| None),
    }
    let needed = match store.volumes.open(to.id).await? {
        Some(Attached::Device { size, .. }) => size,
        Some(Attached::Directory(_)) | None => raised_size(store.volumes.usage(to.id).await?.max(size)),
    };
    let raised = needed.min(max_size);
    store.volumes.resize(to.id, Some(raised), to.accounting).await?;
    Ok(Some(raised))
}

/// Names the project limit if it may be the cause. ZFS does not distinguish a limit from a full pool.
fn explain_error(error: Error, max_size: Option<u64>) -> StepError {
    let is_of_size = matches!(&error, Error::Invalid { what, .. } if what == "size");
    match max_size {
        Some(max_size) if is_of_size || error.kind() == ErrorKind::NoSpace => StepError::Refused(format!(
            "{error}; limits.disk of the project leaves {max_size} bytes for it: raise the limit, or wait for \
             its other restores"
        )),
        Some(_) | None => error.into(),
    }
}
