//! Reads the UID and GID mappings of the files in a backup. LXD and Incus export files with shifted owner IDs, and
//! store the mapping that the container had on disk.

use basalt_model::keys::{instance, volume};
use basalt_port::PortError;
use basalt_storage::shift::{ForeignIdMap, IdRange};
use basalt_types::Map;
use basalt_types::backup_file::{Config, Index};
use serde::Deserialize;

/// Returns the ID map of the instance or volume itself, and the ID maps of its snapshots in the order in which `index`
/// lists them. The index is the file in a backup that describes its content.
pub fn id_maps(index: &Index) -> Result<(ForeignIdMap, Vec<ForeignIdMap>), PortError> {
    index.check_size_limits().map_err(|reason| PortError::Invalid(format!("snapshots: the index {reason}")))?;
    let Config { container, snapshots, volume, volume_snapshots, .. } = &index.config;
    let empty_config = Map::new();
    // A backup without an instance record is that of a storage volume.
    let Some(container) = container else {
        let key = volume::VOLATILE_IDMAP_LAST.name();
        let snapshot_id_map = |name: &String| {
            let snapshot_record = volume_snapshots.iter().find(|snapshot| snapshot.name == *name);
            parse_id_map(snapshot_record.map_or(&empty_config, |snapshot| &snapshot.config), key)
        };
        let volume_config = volume.as_ref().map_or(&empty_config, |volume| &volume.config);
        return Ok((
            parse_id_map(volume_config, key)?,
            index.snapshots.iter().map(snapshot_id_map).collect::<Result<_, _>>()?,
        ));
    };
    let key = &instance::last_idmap_key();
    let snapshot_id_map = |name: &String| {
        let snapshot_record = snapshots.iter().find(|snapshot| snapshot.name == *name);
        parse_id_map(snapshot_record.map_or(&container.config, |snapshot| &snapshot.config), key)
    };
    Ok((parse_id_map(&container.config, key)?, index.snapshots.iter().map(snapshot_id_map).collect::<Result<_, _>>()?))
}

/// One range of ids, with the field names of LXD and Incus.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Range {
    isuid: bool,
    isgid: bool,
    /// The first ID on the host.
    hostid: u32,
    /// The first ID in the container's user namespace.
    nsid: u32,
    /// The number of IDs.
    maprange: u32,
}

fn parse_id_map(config: &Map, key: &str) -> Result<ForeignIdMap, PortError> {
    let Some(text) = config.get(key).filter(|text| !text.is_empty()) else { return Ok(ForeignIdMap::default()) };
    // A container without a map has `null`.
    let ranges: Option<Vec<Range>> = serde_json::from_str(text)
        .map_err(|error| PortError::Invalid(format!("{key} in the index of the backup cannot be read: {error}")))?;
    let ranges = ranges.unwrap_or_default();
    let select_ranges = |is_chosen: fn(&Range) -> bool| {
        let chosen_ranges = ranges.iter().filter(|range| is_chosen(range));
        chosen_ranges
            .map(|range| IdRange { first_disk_id: range.hostid, first_guest_id: range.nsid, count: range.maprange })
            .collect()
    };
    Ok(ForeignIdMap { users: select_ranges(|range| range.isuid), groups: select_ranges(|range| range.isgid) })
}

#[cfg(test)]
mod tests {
    use basalt_types::instance::{Instance, Snapshot};

    use super::*;

    #[test]
    fn each_snapshot_has_its_own_id_map() {
        let map = r#"[{"Isuid":true,"Isgid":false,"Hostid":100000,"Nsid":0,"Maprange":65536},
                      {"Isuid":true,"Isgid":true,"Hostid":1000,"Nsid":70000,"Maprange":1}]"#;
        let config = |text: &str| Map::from([(instance::last_idmap_key(), text.to_owned())]);
        let container = Instance { config: config(map), ..Instance::default() };
        let snapshot = Snapshot { name: "s0".into(), config: config("null"), ..Snapshot::default() };
        let config = Config { container: Some(container), snapshots: vec![snapshot], ..Config::default() };
        let index = Index { snapshots: vec!["s0".into(), "s1".into()], config, ..Index::default() };
        let (main, snapshots) = id_maps(&index).unwrap();
        let [first, second] = [(100_000, 0, 65_536), (1000, 70_000, 1)].map(|(disk, guest, count)| IdRange {
            first_disk_id: disk,
            first_guest_id: guest,
            count,
        });
        assert_eq!(main, ForeignIdMap { users: vec![first, second], groups: vec![second] });
        assert_eq!(snapshots, [ForeignIdMap::default(), main], "the index says nothing of the second one");
    }

    #[test]
    fn a_malformed_id_map_is_refused() {
        for text in ["{}", "[1]", r#"[{"Isuid":true,"Hostid":-1}]"#, r#"[{"Isuid":true,"Hostid":4294967296}]"#] {
            let config = Map::from([("a".to_owned(), text.to_owned())]);
            assert!(parse_id_map(&config, "a").is_err(), "{text}");
        }
        assert_eq!(parse_id_map(&Map::new(), "a").unwrap(), ForeignIdMap::default());
    }
}
