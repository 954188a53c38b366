//! Users and groups of the host that containers of a restricted project may have as their own.

use std::ops::RangeInclusive;

use crate::id_map::IdKind;
use crate::instance::Config;
use crate::keys::{instance, project};
use crate::project::Project;
use crate::rejected::{Rejected, invalid};

/// Whether the project allows `raw.idmap` in `config` although it blocks low-level keys: it lists IDs for that.
///
/// # Errors
/// Names the list that is missing an ID, and the owner of the configuration.
pub(super) fn allowed(project: &Project, owner: &str, config: &Config) -> Result<bool, Rejected> {
    let users = project::RESTRICTED_IDMAP_UID.of(&project.config);
    let groups = project::RESTRICTED_IDMAP_GID.of(&project.config);
    let has_list = users.is_some() || groups.is_some();
    let Some(wanted) = instance::RAW_IDMAP.of(config).filter(|_| has_list) else { return Ok(false) };
    for ids in wanted {
        let (key, open, what) = match ids.kind {
            IdKind::User => (project::RESTRICTED_IDMAP_UID, &users, "users"),
            IdKind::Group => (project::RESTRICTED_IDMAP_GID, &groups, "groups"),
        };
        let first = ids.host;
        let last = ids.host + ids.count - 1;
        let has_all = |range: &RangeInclusive<u32>| range.contains(&first) && range.contains(&last);
        if open.iter().flatten().any(has_all) {
            continue;
        }
        let open = key.text(&project.config).map_or_else(|| format!("no {what}"), |list| format!("{what} {list}"));
        let found = if first == last { first.to_string() } else { format!("{first}-{last}") };
        let name = project.name.as_str();
        let raw = instance::RAW_IDMAP;
        let why = format!("project {name:?} allows {open} of the host, but {raw} of {owner} has {found}");
        return Err(invalid(key.name(), why));
    }
    Ok(true)
}
