//! Reads and writes the YAML metadata of a backup file: its index, and `backup.yaml`, the copy of the configuration
//! beside an instance's root file system. The configuration has three formats:
//!
//! ```text
//!  written by                 keys of the configuration in the index
//!  LXD 3.1 to 4.0.0           none: the configuration is only in backup.yaml
//!  later LXD, and all Incus   container, snapshots, pool, volume, volume_snapshots
//!  LXD 5.21 and later         the second format, or else instance, snapshots, pools, volumes
//! ```
//! Basalt writes the second format, because every release of LXD and Incus reads it. In that format, `container` is the
//! instance, even if it is a VM.

use std::fmt::Write as _;

use basalt_port::PortError;
use basalt_types::backup_file::{Config, Index};
use basalt_types::{Map, instance, volume};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Type of the backups of storage volumes.
pub(super) const CUSTOM_VOLUME_TYPE: &str = "custom";

/// Serializes a value as JSON, which is valid YAML and quotes all strings.
pub(super) fn write(value: &impl Serialize) -> Result<Vec<u8>, PortError> {
    let text = serde_json::to_string_pretty(value).map_err(|error| PortError::Internal(error.to_string()))?;
    let mut yaml = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            // YAML rejects these characters, or treats them as line breaks.
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                // Writing to a string cannot fail.
                let _ = write!(yaml, "\\u{:04x}", u32::from(char));
            }
            _ => yaml.push(char),
        }
    }
    Ok(yaml.into_bytes())
}

/// Reads an index. The configuration is `None` if the index has none. It must then be read from the first
/// `backup.yaml` in the backup file.
pub(super) fn read(text: &[u8]) -> Result<(Index, Option<Config>), PortError> {
    let text = utf8(text)?;
    let mut index: Index = parse(text)?;
    let config = std::mem::take(&mut index.config);
    if has_subject(&config) {
        return Ok((index, Some(config)));
    }
    let new_format: NewLxdIndex = parse(text)?;
    Ok((index, Some(Config::from(new_format.config)).filter(has_subject)))
}

/// Reads a `backup.yaml`.
pub(super) fn read_config(text: &[u8]) -> Result<Config, PortError> {
    let text = utf8(text)?;
    let config: Config = parse(text)?;
    if has_subject(&config) {
        return Ok(config);
    }
    let new_format: NewLxdConfig = parse(text)?;
    Ok(new_format.into())
}

/// Refuses an index whose configuration does not match its declared type.
pub(super) fn check(index: &Index) -> Result<(), PortError> {
    let why = "the backup index describes something else than its declared type";
    let is_volume = index.kind == CUSTOM_VOLUME_TYPE;
    if index.config.container.is_some() == is_volume { Err(PortError::Invalid(why.into())) } else { Ok(()) }
}

/// Whether the configuration describes an instance or a volume.
fn has_subject(config: &Config) -> bool {
    config.container.is_some() || config.volume.is_some()
}

fn utf8(text: &[u8]) -> Result<&str, PortError> {
    std::str::from_utf8(text).map_err(|_| PortError::Invalid("the backup index is not text".into()))
}

/// Parses YAML. The parser itself limits the depth, the aliases and the number of values.
fn parse<T: DeserializeOwned>(text: &str) -> Result<T, PortError> {
    let invalid_index = |error: serde_saphyr::Error| {
        let why: String = error.to_string().lines().next().unwrap_or_default().chars().take(200).collect();
        PortError::Invalid(format!("cannot read the backup index: {why}"))
    };
    serde_saphyr::from_str_with_options(text, serde_saphyr::options! { coerce_quoted_scalars: true })
        .map_err(invalid_index)
}

/// An index in the format of LXD 5.21 and later.
#[derive(Default, Deserialize)]
#[serde(default)]
struct NewLxdIndex {
    config: NewLxdConfig,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NewLxdConfig {
    instance: Option<instance::Instance>,
    snapshots: Vec<instance::Snapshot>,
    volumes: Vec<NewLxdVolume>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NewLxdVolume {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    content_type: String,
    description: String,
    config: Map,
    created_at: String,
    snapshots: Vec<volume::Snapshot>,
}

impl From<NewLxdConfig> for Config {
    fn from(new_format: NewLxdConfig) -> Self {
        // Volumes that are attached to an instance may be listed, too, but the backup does not contain their files.
        // So take the custom volume from the backup of a volume, and the root volume from the backup of an instance.
        let is_custom = new_format.instance.is_none();
        let backed_up_volume =
            new_format.volumes.into_iter().find(|volume| (volume.kind == CUSTOM_VOLUME_TYPE) == is_custom);
        let (volume, volume_snapshots) = match backed_up_volume {
            None => (None, Vec::new()),
            Some(NewLxdVolume { name, kind, content_type, description, config, created_at, snapshots }) => {
                let defaults = volume::Volume::default();
                let volume = volume::Volume { name, kind, content_type, description, config, created_at, ..defaults };
                (Some(volume), snapshots)
            }
        };
        Config { container: new_format.instance, snapshots: new_format.snapshots, pool: None, volume, volume_snapshots }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_survives() {
        let text = "a: b\n\t# \"c\" \\ \u{7f}\u{85}\u{9f}\u{2028}\u{feff} é 🦀 2026-01-01 yes 012";
        let config: Map = [(text.to_owned(), text.to_owned())].into();
        let container = instance::Instance { name: "c1".into(), config, ..instance::Instance::default() };
        let config = Config { container: Some(container), ..Config::default() };
        let index = Index { name: "012".into(), config, ..Index::default() };
        let written = write(&index).unwrap();
        assert!(!written.contains(&0x7f) && !std::str::from_utf8(&written).unwrap().contains('\u{2028}'));
        let (read, config) = read(&written).unwrap();
        assert_eq!(Index { config: config.unwrap(), ..read }, index);
        assert_eq!(read_config(&write(&index.config).unwrap()).unwrap(), index.config);
    }

    #[test]
    fn older_and_later_forms_are_read() {
        let old = "name: c1\nbackend: zfs\nprivileged: false\npool: default\nsnapshots:\n- snap0\n";
        let (index, config) = read(old.as_bytes()).unwrap();
        assert_eq!((index.snapshots, index.kind.as_str(), config), (vec!["snap0".to_owned()], "", None));

        let later = "name: c1\ntype: container\nconfig:\n  version: 2\n  instance:\n    name: c1\n    profiles: [default]\n  \
                     pools:\n  - name: default\n  volumes:\n  - name: data\n    type: custom\n  - name: c1\n    \
                     type: container\n    snapshots:\n    - name: snap0\n      expires_at: null\n";
        let config = read(later.as_bytes()).unwrap().1.unwrap();
        assert_eq!(config.container.unwrap().profiles, ["default"]);
        assert_eq!((config.volume.unwrap().name.as_str(), config.volume_snapshots.len()), ("c1", 1));

        let volume = "name: v1\ntype: custom\nconfig:\n  volumes:\n  - name: v1\n    type: custom\n    config:\n      size: 1MiB\n";
        assert_eq!(read(volume.as_bytes()).unwrap().1.unwrap().volume.unwrap().config.len(), 1);
    }

    #[test]
    fn an_index_describes_what_its_type_says() {
        let container = Config { container: Some(instance::Instance::default()), ..Config::default() };
        let volume = Config { volume: Some(volume::Volume::default()), ..Config::default() };
        for (kind, config, is_right) in [
            ("container", &container, true),
            ("", &container, true),
            (CUSTOM_VOLUME_TYPE, &volume, true),
            (CUSTOM_VOLUME_TYPE, &container, false),
            ("container", &volume, false),
        ] {
            let index = Index { kind: kind.into(), config: config.clone(), ..Index::default() };
            assert_eq!(check(&index).is_ok(), is_right, "{kind:?}");
        }
    }

    #[test]
    fn an_index_cannot_exhaust_this_program() {
        // A "billion laughs" document: each line refers ten times to the anchor of the line before it.
        let anchor_pairs = "abcdefghi".chars().zip("bcdefghij".chars());
        let alias_lines = anchor_pairs
            .map(|(before, name)| format!("{name}: &{name} [{}]", vec![format!("*{before}"); 10].join(", ")));
        let all: Vec<String> = std::iter::once("a: &a [x, x, x, x, x, x, x, x, x, x]".to_owned())
            .chain(alias_lines)
            .chain(["snapshots: *j".to_owned()])
            .collect();
        let bomb = all.join("\n");
        let deep = format!("name: {}", "[".repeat(1 << 20));
        for bad in [bomb.as_bytes(), deep.as_bytes(), b"\xff\xfe", b"- a", b"name: [a]"] {
            assert!(matches!(read(bad), Err(PortError::Invalid(_))));
        }
    }
}
