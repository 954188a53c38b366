//! Builds what an instance passes to cloud-init in its guest: an instance ID and, for a VM that has a disk with
//! `source=cloud-init:config`, a CD with the cloud-init data. The ID changes whenever the cloud-init data or the
//! network interfaces change, so that cloud-init runs again.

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
use crate::guest::metadata::VolumeMetadataFiles;
use crate::volatile::VolatileChanges;

const INSTANCE_ID_KEY: &str = keys::VOLATILE_CLOUD_INIT_INSTANCE_ID.name();
const SEED_KEY: &str = keys::VOLATILE_CLOUD_INIT_SEED.name();

/// The CD image, in the directory of the VM's volume.
const ISO_FILE: &str = "cloud-init.iso";
/// By this label, cloud-init finds the CD.
const ISO_LABEL: &str = "cidata";
/// The default user data and vendor data.
const EMPTY_CLOUD_CONFIG: &str = "#cloud-config\n{}\n";
const DEFAULT_NETWORK_CONFIG: &str = "\
version: 1
config:
- type: physical
  name: enp5s0
  subnets:
  - type: dhcp
";

/// Returns the ID for cloud-init. It is a new one if the data or the interfaces have changed, which is detected by
/// their checksum, the seed. An instance that was last started by an earlier release has no stored seed, and keeps its
/// ID until the next change. A new seed or ID is added to `volatile_changes`, the pending changes of the instance's
/// `volatile.*` keys.
pub(super) fn get_or_renew_instance_id(
    view: &StateView,
    config: &Config,
    volatile_changes: &mut VolatileChanges<'_>,
) -> String {
    let instance = volatile_changes.instance;
    let seed = seed_checksum(view, instance, config);
    let generate_id = || Uuid::new_v4().to_string();
    let has_changed = instance.spec.config.get(SEED_KEY).is_some_and(|previous_seed| *previous_seed != seed);
    volatile_changes.set(SEED_KEY, seed);
    if has_changed {
        let id = generate_id();
        volatile_changes.set(INSTANCE_ID_KEY, id.clone());
        id
    } else {
        volatile_changes.get_or_generate(INSTANCE_ID_KEY, generate_id)
    }
}

/// Returns a checksum of the cloud-init data and the interface names, which detects their changes.
fn seed_checksum(view: &StateView, instance: &Instance, config: &Config) -> String {
    let devices = view.expanded_devices(&instance.project, &instance.spec);
    let interfaces = view.interface_names(&instance.project, &instance.spec);
    let names: BTreeMap<&String, Option<&str>> = interfaces
        .iter()
        .map(|device| (device, devices.get(device).and_then(|device_config| nic::NAME.text(device_config))))
        .collect();
    let seed = serde_json::to_vec(&(cloud_init::configured_data(config), names)).unwrap_or_default();
    sha256(&seed).as_str()[..16].to_owned()
}

/// Creates a VM's CD image beside its `state_directory`, if the VM has a cloud-init disk, and returns the disks that
/// use the image. A running VM keeps its current CD until it restarts. With `keeps_cd`, an existing image is not
/// replaced, because a VM that resumes from saved memory must find the same CD.
pub(super) async fn create_cd_disks(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    config: &Config,
    cloud_init_id: &str,
    keeps_cd: bool,
    state_directory: &Path,
) -> Result<Vec<Disk>, StepError> {
    let is_cd = |device: &Device| matches!(device, Device::Drive(drive) if drive.is_for_cloud_init());
    let devices = view.parsed_devices(&instance.project, &instance.spec).into_iter();
    let names: Vec<String> = devices.filter(|(_, device)| is_cd(device)).map(|(name, _)| name).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let Data { user_data: user, vendor_data: vendor, network_config: network } = Data::of(config);
    let or_default = |text: Option<String>, default: &str| text.unwrap_or_else(|| default.to_owned());
    let files = [
        ("meta-data", cloud_init::metadata(config, cloud_init_id, instance.name.as_str())),
        ("network-config", or_default(network, DEFAULT_NETWORK_CONFIG)),
        ("user-data", or_default(user, EMPTY_CLOUD_CONFIG)),
        ("vendor-data", or_default(vendor, EMPTY_CLOUD_CONFIG)),
    ];
    let image = iso::build_image(ISO_LABEL, &files);
    let directory = state_directory.parent().unwrap_or(state_directory).to_owned();
    let source = directory.join(ISO_FILE);
    // Side files are small files in the volume's directory, beside its root.
    let volume = VolumeMetadataFiles {
        cluster: ctx.cluster.clone(),
        pools: ctx.pools.clone(),
        opened_directory: Some(directory),
    };
    let existing_image = volume.read_side_file(instance.id, ISO_FILE).await.ok().flatten();
    if !existing_image.is_some_and(|existing_image| keeps_cd || existing_image == image) {
        volume.write_side_file(instance.id, ISO_FILE, image).await.map_err(|error| error.to_string())?;
    }
    let build_disk =
        |device| Disk { device, source: source.clone(), readonly: true, medium: Medium::Cd, ..Disk::default() };
    Ok(names.into_iter().map(build_disk).collect())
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
        instance.spec.config = map(&[(INSTANCE_ID_KEY, "first")]);
        let mut id_after = |change: &dyn Fn(&mut Instance)| {
            change(&mut instance);
            let config = instance.spec.config.clone();
            let mut volatile_changes = VolatileChanges::new(&instance);
            let id = get_or_renew_instance_id(&view, &config, &mut volatile_changes);
            let changes = volatile_changes.into_changes();
            instance.spec.config.extend(changes.into_iter().filter_map(|(key, value)| Some((key, value?))));
            id
        };
        let set = |key: &'static str, value: &'static str| {
            move |instance: &mut Instance| drop(instance.spec.config.insert(key.into(), value.into()))
        };
        assert_eq!(id_after(&|_| ()), "first", "as before an upgrade");
        assert_eq!(id_after(&set("limits.cpu", "2")), "first");
        let second = id_after(&set("user.user-data", "#!/bin/sh"));
        assert_ne!(second, "first");
        assert_eq!(id_after(&|_| ()), second);
        let nic = map(&[("type", "nic"), ("nictype", "p2p")]);
        let third = id_after(&|instance| drop(instance.spec.devices.insert("lan".into(), nic.clone())));
        assert_ne!(third, second);
        assert_eq!(id_after(&|_| ()), third);
    }
}
