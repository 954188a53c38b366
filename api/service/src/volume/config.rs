//! Configuration of volumes in requests.

use basalt_model::ClusterState;
use basalt_model::keys::{pool, volume};
use basalt_model::pool::Pool;
use basalt_model::volume::{Content, CustomVolume};
use basalt_types::Map;

use crate::error::Error;
use crate::spec;

/// Keys that take effect only when a file system volume is created.
const INITIAL_KEYS: [&str; 3] = [volume::INITIAL_GID.name(), volume::INITIAL_MODE.name(), volume::INITIAL_UID.name()];

/// Keys about the ownership of files, which do not apply to block volumes.
const OWNERSHIP_KEYS: [&str; 2] = [volume::SECURITY_SHIFTED.name(), volume::SECURITY_UNMAPPED.name()];

/// Keys that are silently removed from requests. `VOLATILE_RESTORES` and `VOLATILE_VERIFIES` are set only by Basalt, to
/// mark a volume that belongs to a restore in progress or to a trial restore of a backup. The other two are the ID maps
/// that LXD and Incus store. Clients send these keys along with the configuration of a volume that they copy.
const IGNORED_KEYS: [&str; 4] = [
    volume::VOLATILE_RESTORES.name(),
    volume::VOLATILE_IDMAP_LAST.name(),
    volume::VOLATILE_IDMAP_NEXT.name(),
    volume::VOLATILE_VERIFIES.name(),
];

/// Checks the configuration of a new volume, and adds the defaults of its pool.
pub(crate) fn for_new_volume(
    state: &ClusterState,
    pool: &Pool,
    content: Content,
    requested_config: Map,
) -> Result<Map, Error> {
    let mut config = check_keys(state, requested_config, &Map::new())?;
    // The defaults are the pool's `volume.*` keys, without that prefix.
    for (key, value) in pool::VOLUME.of(&pool.config).filter(|(key, _)| default_applies_to(content, key)) {
        config.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
    Ok(config)
}

/// Whether the pool's default for `key` applies to a volume of this content type.
fn default_applies_to(content: Content, key: &str) -> bool {
    match content {
        // `volume.block.type` selects whether a disk consists of qcow2 layers, which only root disks support.
        _ if pool::VOLUME_BLOCK_TYPE.name().strip_prefix("volume.") == Some(key) => false,
        Content::Files => key != volume::SECURITY_SHARED.name(),
        Content::Block => !INITIAL_KEYS.contains(&key) && !OWNERSHIP_KEYS.contains(&key),
        Content::Iso => false,
    }
}

/// Checks the configuration that replaces `current_config`, and removes unset keys.
///
/// # Errors
/// A key is invalid, or can only be set on a new volume.
pub(crate) fn for_update(state: &ClusterState, requested_config: Map, current_config: &Map) -> Result<Map, Error> {
    let config = check_keys(state, requested_config, current_config)?;
    match INITIAL_KEYS
        .iter()
        .find(|key| config.get(**key).is_some_and(|value| current_config.get(**key) != Some(value)))
    {
        Some(key) => {
            Err(Error::invalid(format!("config.{key}"), "applies only to new volumes: change the directory itself"))
        }
        None => Ok(config),
    }
}

fn check_keys(state: &ClusterState, mut config: Map, current_config: &Map) -> Result<Map, Error> {
    config.retain(|key, _| !IGNORED_KEYS.contains(&key.as_str()));
    spec::check_changed_config(state, volume::TABLE, &config, current_config)?;
    config.retain(|_, value| !value.is_empty());
    Ok(config)
}

/// Returns the configuration for a copy of a volume: the requested configuration, or the source's if none is requested.
/// The copy of a disk must not be smaller than its source.
pub(crate) fn for_copy(state: &ClusterState, source: &CustomVolume, requested_config: Map) -> Result<Map, Error> {
    let requested_config = if requested_config.is_empty() { source.config.clone() } else { requested_config };
    let mut config = check_keys(state, requested_config, &source.config)?;
    let key = &volume::SIZE;
    match source.content {
        Content::Files => {}
        Content::Block | Content::Iso => {
            if key.of(&config).zip(source.size()).is_some_and(|(size, source_size)| size < source_size) {
                return Err(Error::invalid(format!("config.{key}"), "is smaller than the disk being copied"));
            }
            if let Some(size) = key.text(&source.config) {
                config.entry(key.to_string()).or_insert_with(|| size.to_owned());
            }
        }
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use basalt_model::level::FEATURE_LEVEL;
    use basalt_model::testing::{self, map};

    use super::*;

    fn state() -> ClusterState {
        ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() }
    }

    #[test]
    fn a_pool_has_defaults_for_new_volumes() {
        let config = [("volume.size", "5GiB"), ("volume.initial.mode", "755"), ("volume.security.shared", "true")];
        let pool = Pool { config: map(&config), ..testing::pool("default") };
        let state = state();
        let new_config = |content, given: &[(&str, &str)]| for_new_volume(&state, &pool, content, map(given)).unwrap();
        assert_eq!(new_config(Content::Files, &[("size", "1GiB")]), map(&[("size", "1GiB"), ("initial.mode", "755")]));
        assert_eq!(new_config(Content::Block, &[]), map(&[("size", "5GiB"), ("security.shared", "true")]));
        assert_eq!(new_config(Content::Iso, &[]), Map::new());
    }

    #[test]
    fn a_copied_disk_never_shrinks() {
        let state = state();
        let disk =
            |size| CustomVolume { content: Content::Block, config: map(size), ..testing::volume("default", "disk") };
        let copied = |source: &CustomVolume, given: &[(&str, &str)]| for_copy(&state, source, map(given));
        let large = disk(&[("size", "20GiB"), ("user.a", "b")]);
        assert_eq!(copied(&large, &[]).unwrap(), large.config);
        assert_eq!(copied(&large, &[("user.c", "d")]).unwrap(), map(&[("size", "20GiB"), ("user.c", "d")]));
        assert!(copied(&large, &[("size", "19GiB")]).is_err());
        assert!(copied(&disk(&[]), &[("size", "9GiB")]).is_err(), "a disk without a size has 10 GiB");
    }

    #[test]
    fn what_only_creation_reads_cannot_change() {
        let state = state();
        let present = map(&[("initial.uid", "5")]);
        let changed = |given: &[(&str, &str)]| for_update(&state, map(given), &present);
        assert!(changed(&[("initial.uid", "5"), ("volatile.idmap.last", "[]")]).is_ok());
        assert!(changed(&[]).is_ok());
        let refused = changed(&[("initial.uid", "6")]).unwrap_err();
        assert!(refused.to_string().starts_with("config.initial.uid: "), "{refused}");
    }
}
