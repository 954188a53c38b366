//! What an instance passes to cloud-init in its guest: an ID, which changes with its data and its interfaces so that
//! cloud-init runs again, and a CD with the data, for VMs with a disk `source=cloud-init:config`.

mod iso;

use std::collections::BTreeMap;
use std::path::Path;

use basalt_driver::{Disk, Medium};
use basalt_model::StateView;
use basalt_model::cloud_init::{self, Data};
use basalt_model::device::Device;
use basalt_model::instance::{Config, Instance};
use basalt_model::keys::{instance as keys, nic};
use basalt_port::secret::sha256;
use basalt_step::StepError;
use uuid::Uuid;

use crate::Context;
use crate::guest::metadata::NodeMetadata;
use crate::volatile::VolatileChanges;

const ID: &str = keys::VOLATILE_CLOUD_INIT_INSTANCE_ID.name();
const SEED: &str = keys::VOLATILE_CLOUD_INIT_SEED.name();

/// The CD image, in the directory of the VM's volume.
const FILE: &str = "cloud-init.iso";
/// By this label, cloud-init finds the CD.
const LABEL: &str = "cidata";
/// Used unless the configuration has other data.
const NO_DATA: &str = "#cloud-config\n{}\n";
const NETWORK: &str = "\
version: 1
config:
- type: physical
  name: enp5s0
  subnets:
  - type: dhcp
";

/// Returns the ID for cloud-init. It is a new one if the data or the interfaces have changed. An instance that was last
/// started by an earlier release keeps its ID until the next change.
pub(super) fn identify(view: &StateView, config: &Config, volatile_changes: &mut VolatileChanges<'_>) -> String {
    let instance = volatile_changes.instance;
    let seed = checksum(view, instance, config);
    let new = || Uuid::new_v4().to_string();
    let has_changed = instance.spec.config.get(SEED).is_some_and(|before| *before != seed);
    volatile_changes.set(SEED, seed);
    if has_changed {
        let id = new();
        volatile_changes.set(ID, id.clone());
        id
    } else {
        volatile_changes.get_or_generate(ID, new)
    }
}

fn checksum(view: &StateView, instance: &Instance, config: &Config) -> String {
    let devices = view.expanded_devices(&instance.project, &instance.spec);
    let interfaces = view.interfaces(&instance.project, &instance.spec);
    let names: BTreeMap<&String, Option<&str>> =
        interfaces.iter().map(|device| (device, devices.get(device).and_then(|of| nic::NAME.text(of)))).collect();
    let seed = serde_json::to_vec(&(cloud_init::given(config), names)).unwrap_or_default();
    sha256(&seed).as_str()[..16].to_owned()
}

/// Creates a VM's CD, if it has a disk for that. `state` is the VM's state directory. A running VM keeps the current CD
/// until it restarts, and one that resumes with its memory must find the same CD (`keeps_cd`).
pub(super) async fn disks(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    config: &Config,
    id: &str,
    keeps_cd: bool,
    state: &Path,
) -> Result<Vec<Disk>, StepError> {
    let is_cd = |device: &Device| matches!(device, Device::Drive(drive) if drive.is_for_cloud_init());
    let devices = view.parsed_devices(&instance.project, &instance.spec).into_iter();
    let names: Vec<String> = devices.filter(|(_, device)| is_cd(device)).map(|(name, _)| name).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let Data { user, vendor, network } = Data::of(config);
    let or = |text: Option<String>, default: &str| text.unwrap_or_else(|| default.to_owned());
    let files = [
        ("meta-data", cloud_init::metadata(config, id, instance.name.as_str())),
        ("network-config", or(network, NETWORK)),
        ("user-data", or(user, NO_DATA)),
        ("vendor-data", or(vendor, NO_DATA)),
    ];
    let image = iso::image(LABEL, &files);
    let directory = state.parent().unwrap_or(state).to_owned();
    let source = directory.join(FILE);
    let volume = NodeMetadata { cluster: ctx.cluster.clone(), pools: ctx.pools.clone(), opened: Some(directory) };
    let present = volume.note(instance.id, FILE).await.ok().flatten();
    if !present.is_some_and(|present| keeps_cd || present == image) {
        volume.set_note(instance.id, FILE, image).await.map_err(|error| error.to_string())?;
    }
    let disk = |device| Disk { device, source: source.clone(), readonly: true, medium: Medium::Cd, ..Disk::default() };
    Ok(names.into_iter().map(disk).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::testing::{self, map};
    use basalt_model::{ClusterState, Version};

    use super::*;

    #[test]
    fn the_id_changes_with_the_data_and_the_interfaces() {
        let view = StateView::new(Version(1), Arc::new(ClusterState::default()));
        let mut instance = testing::instance("c1");
        instance.spec.config = map(&[(ID, "first")]);
        let mut identified = |change: &dyn Fn(&mut Instance)| {
            change(&mut instance);
            let config = instance.spec.config.clone();
            let mut volatile_changes = VolatileChanges::new(&instance);
            let id = identify(&view, &config, &mut volatile_changes);
            let changes = volatile_changes.into_changes();
            instance.spec.config.extend(changes.into_iter().filter_map(|(key, value)| Some((key, value?))));
            id
        };
        let set = |key: &'static str, value: &'static str| {
            move |instance: &mut Instance| drop(instance.spec.config.insert(key.into(), value.into()))
        };
        assert_eq!(identified(&|_| ()), "first", "as before an upgrade");
        assert_eq!(identified(&set("limits.cpu", "2")), "first");
        let second = identified(&set("user.user-data", "#!/bin/sh"));
        assert_ne!(second, "first");
        assert_eq!(identified(&|_| ()), second);
        let nic = map(&[("type", "nic"), ("nictype", "p2p")]);
        let third = identified(&|instance| drop(instance.spec.devices.insert("lan".into(), nic.clone())));
        assert_ne!(third, second);
        assert_eq!(identified(&|_| ()), third);
    }
}
