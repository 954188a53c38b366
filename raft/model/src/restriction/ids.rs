//! The host user and group IDs that containers of a restricted project may map with `raw.idmap`.

use std::ops::RangeInclusive;

use crate::id_map::IdKind;
use crate::instance::Config;
use crate::keys::{instance, project};
use crate::project::Project;
use crate::rejected::{Rejected, invalid};

/// A restricted project normally forbids low-level keys such as `raw.idmap`. Returns whether `raw.idmap` in `config` is
/// exempt from that rule because the project lists allowed IDs.
/// Refuses a mapping with IDs that are not listed.
pub(super) fn check_idmap_exemption(
    project: &Project,
    object_description: &str,
    config: &Config,
) -> Result<bool, Rejected> {
    let users = project::RESTRICTED_IDMAP_UID.of(&project.config);
    let groups = project::RESTRICTED_IDMAP_GID.of(&project.config);
    if users.is_none() && groups.is_none() {
        return Ok(false);
    }
    let Some(mappings) = instance::RAW_IDMAP.of(config) else { return Ok(false) };
    for ids in mappings {
        let (key, allowed_ranges, id_kind) = match ids.kind {
            IdKind::User => (project::RESTRICTED_IDMAP_UID, &users, "users"),
            IdKind::Group => (project::RESTRICTED_IDMAP_GID, &groups, "groups"),
        };
        let first = ids.first_host_id;
        let last = ids.first_host_id + ids.count - 1;
        let has_all = |range: &RangeInclusive<u32>| range.contains(&first) && range.contains(&last);
        if allowed_ranges.iter().flatten().any(has_all) {
            continue;
        }
        let allowed_ids =
            key.text(&project.config).map_or_else(|| format!("no {id_kind}"), |list| format!("{id_kind} {list}"));
        let mapped_ids = if first == last { first.to_string() } else { format!("{first}-{last}") };
        let name = project.name.as_str();
        let idmap_key = instance::RAW_IDMAP;
        let why = format!(
            "project {name:?} allows {allowed_ids} of the host, but {idmap_key} of {object_description} has {mapped_ids}"
        );
        return Err(invalid(key.name(), why));
    }
    Ok(true)
}
