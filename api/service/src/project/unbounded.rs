//! Settings of a restricted project that let it store more than its `limits.disk`, without any bound.

use basalt_model::keys::project::LIMITS_DISK;
use basalt_model::project::Project;
use basalt_model::quota::missing_counts;

use crate::error::Error;

/// Refuses such a setting, unless the `present` project has it.
pub(super) fn check(project: &Project, present: Option<&Project>) -> Result<(), Error> {
    let known = present.map(missing_counts).unwrap_or_default();
    let Some(resource) = missing_counts(project).into_iter().find(|resource| !known.contains(resource)) else {
        return Ok(());
    };
    let why = format!(
        "{LIMITS_DISK} does not count the data of {}: set {} too, to bound it",
        resource.word(),
        resource.key()
    );
    Err(Error::invalid("config", why))
}
