//! Refuses settings that would let a restricted project store unlimited data despite its `limits.disk`.

use basalt_model::keys::project::LIMITS_DISK;
use basalt_model::project::Project;
use basalt_model::quota::missing_count_limits;

use crate::error::Error;

/// Refuses a restricted project that has a disk quota but allows any number of snapshots or backups. Their data does
/// not count towards `limits.disk`, so only a limit on their number bounds it. A missing limit is tolerated if
/// `current_project`, the project before the change, lacks that limit too.
pub(super) fn check_snapshots_and_backups_are_limited(
    project: &Project,
    current_project: Option<&Project>,
) -> Result<(), Error> {
    let already_unbounded = current_project.map(missing_count_limits).unwrap_or_default();
    let Some(resource) =
        missing_count_limits(project).into_iter().find(|resource| !already_unbounded.contains(resource))
    else {
        return Ok(());
    };
    let why = format!(
        "{LIMITS_DISK} does not count the data of {}: set {} too, to bound it",
        resource.api_name(),
        resource.limit_key()
    );
    Err(Error::invalid("config", why))
}
