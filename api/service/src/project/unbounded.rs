//! Settings of a restricted project that let it store more than its `limits.disk`, without any bound.

use basalt_model::keys::project::LIMITS_DISK;
use basalt_model::project::Project;
use basalt_model::quota::missing_count_limits;

use crate::error::Error;

/// Refuses such a setting, unless the `current` project has it.
pub(super) fn check(project: &Project, current: Option<&Project>) -> Result<(), Error> {
    let already_unbounded = current.map(missing_count_limits).unwrap_or_default();
    let Some(resource) =
        missing_count_limits(project).into_iter().find(|resource| !already_unbounded.contains(resource))
    else {
        return Ok(());
    };
    let why = format!(
        "{LIMITS_DISK} does not count the data of {}: set {} too, to bound it",
        resource.api_name(),
        resource.key()
    );
    Err(Error::invalid("config", why))
}
