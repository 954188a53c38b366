//! Attaches volumes to instances and profiles, and detaches them.

use anyhow::{Result, bail};
use basalt_client::Client;
use basalt_types::{Devices, Map};
use clap::Args;

use crate::cmd::device::{self, DeviceParent};

#[derive(Debug, Args)]
pub(crate) struct Attach {
    pool: String,
    volume: String,
    /// Name of the instance or profile
    #[arg(value_name = "INSTANCE")]
    parent_name: String,
    /// Name of the new device [default: derived from the volume name]
    device: Option<String>,
    /// Mount path in the instance, such as /srv/data; not needed for block volumes
    path: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Detach {
    pool: String,
    volume: String,
    /// Name of the instance or profile
    #[arg(value_name = "INSTANCE")]
    parent_name: String,
    /// Name of the device [default: the only one with this volume]
    device: Option<String>,
}

impl Attach {
    /// Returns the name and mount path of the new device. A sole argument that begins with a slash is the path.
    fn name_and_path(&self) -> (String, Option<&str>) {
        match (self.device.as_deref(), self.path.as_deref()) {
            (Some(path), None) if path.starts_with('/') => (device_name(&self.volume), Some(path)),
            (device, path) => (device.map_or_else(|| device_name(&self.volume), str::to_owned), path),
        }
    }
}

/// Makes the name of a device from that of a volume, which may have spaces and letters of any script.
fn device_name(volume: &str) -> String {
    const MAX_NAME_LENGTH: usize = 63;
    let words = volume.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c));
    let mut name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    name.truncate(MAX_NAME_LENGTH);
    if name.is_empty() { "volume".to_owned() } else { name }
}

pub(super) async fn attach(client: &Client, args: Attach, parent_kind: DeviceParent) -> Result<()> {
    let (name, path) = args.name_and_path();
    let keys: [(&str, &str); 3] = [("type", "disk"), ("pool", &args.pool), ("source", &args.volume)];
    let keys = keys.into_iter().chain(path.map(|path| ("path", path)));
    let disk: Map = keys.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    device::change(client, parent_kind, &args.parent_name, |devices| {
        if devices.contains_key(&name) {
            bail!("{} already has a device {name}: choose a different name for the new one", args.parent_name);
        }
        devices.insert(name, disk);
        Ok(())
    })
    .await
}

pub(super) async fn detach(client: &Client, args: Detach, parent_kind: DeviceParent) -> Result<()> {
    device::change(client, parent_kind, &args.parent_name, |devices| {
        let name = find_device_name(devices, &args)?;
        devices.remove(&name);
        Ok(())
    })
    .await
}

fn find_device_name(devices: &Devices, args: &Detach) -> Result<String> {
    let Detach { pool, volume, parent_name, device } = args;
    // The source of a device may be a subdirectory: `VOLUME/PATH`.
    let is_in_volume = |source: &String| source.split('/').next() == Some(volume.as_str());
    let matching_devices = devices.iter().filter(|(name, keys)| {
        keys.get("pool") == Some(pool)
            && keys.get("source").is_some_and(is_in_volume)
            && device.as_ref().is_none_or(|device| device == *name)
    });
    let names: Vec<&String> = matching_devices.map(|(name, _)| name).collect();
    match names[..] {
        [only_name] => Ok(only_name.clone()),
        [] => bail!("{parent_name} has no such device of its own with storage volume {volume}"),
        _ => bail!("{parent_name} has several devices with storage volume {volume}: specify one"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_word_is_a_device_or_a_path() {
        let place = |device: Option<&str>, path: Option<&str>| {
            let device = device.map(str::to_owned);
            let path = path.map(str::to_owned);
            let wanted = Attach { pool: "p".into(), volume: "data".into(), parent_name: "c1".into(), device, path };
            let (name, path) = wanted.name_and_path();
            (name, path.map(str::to_owned))
        };
        let is = |name: &str, path: Option<&str>| (name.to_owned(), path.map(str::to_owned));
        assert_eq!(place(None, None), is("data", None));
        assert_eq!(place(Some("/srv"), None), is("data", Some("/srv")));
        assert_eq!(place(Some("disk2"), None), is("disk2", None));
        assert_eq!(place(Some("disk2"), Some("/srv")), is("disk2", Some("/srv")));
    }

    #[test]
    fn every_volume_has_a_name_for_its_device() {
        for (volume, device) in [
            ("old_data.1", "old_data.1"),
            ("my iso", "my-iso"),
            ("debian-12.5.0 (amd64)", "debian-12.5.0-amd64"),
            ("ünï", "n"),
            ("数据", "volume"),
        ] {
            assert_eq!(device_name(volume), device);
        }
        assert_eq!(device_name(&"x".repeat(128)).len(), 63);
    }

    #[test]
    fn the_only_device_with_a_volume_needs_no_name() {
        let disk = |pool: &str, source: &str| {
            Map::from([("pool".to_owned(), pool.to_owned()), ("source".to_owned(), source.to_owned())])
        };
        let devices = Devices::from([
            ("a".into(), disk("p", "data/logs")),
            ("b".into(), disk("p", "more")),
            ("c".into(), disk("p", "more")),
            ("root".into(), Map::from([("pool".to_owned(), "p".to_owned())])),
        ]);
        let found = |pool: &str, volume: &str, device: Option<&str>| {
            let device = device.map(str::to_owned);
            find_device_name(
                &devices,
                &Detach { pool: pool.into(), volume: volume.into(), parent_name: "c1".into(), device },
            )
            .ok()
        };
        assert_eq!(found("p", "data", None).as_deref(), Some("a"));
        assert_eq!(found("p", "more", Some("c")).as_deref(), Some("c"));
        assert_eq!(
            [found("p", "more", None), found("q", "data", None), found("p", "data", Some("b"))],
            [None, None, None]
        );
    }
}
