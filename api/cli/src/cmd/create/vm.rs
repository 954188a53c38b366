//! Keys and devices that `--iso` and `--windows` add to a new VM. Settings of the user or a profile take precedence.

use std::path::Path;

use anyhow::{Context as _, Result};
use basalt_types::instance::Post;
use basalt_types::profile::Profile;
use basalt_types::{Devices, Map};

use super::cds::{IsoVolume, IsoVolumes};
use crate::context::Context;

/// The key that names the guest's operating system.
pub(super) const OS_KEY: &str = "image.os";
/// The minimum requirements of Windows 11.
const WINDOWS_LIMITS: [(&str, &str); 2] = [("limits.cpu", "2"), ("limits.memory", "4GiB")];
const WINDOWS_DISK_SIZE: &str = "64GiB";

/// The options that need additional keys and devices.
#[derive(Debug)]
pub(super) struct VmOptions {
    /// An ISO volume, or a file.
    pub(super) iso: Option<String>,
    /// The value for `image.os`, if the guest is Windows.
    pub(super) windows_os: Option<String>,
    /// A member, or @GROUP.
    pub(super) placement_target: Option<String>,
}

/// Warnings for the user. Which one is printed depends on whether the VM is created.
#[derive(Debug, Default)]
pub(super) struct PendingWarnings {
    /// The volume that was uploaded from a file.
    uploaded_volume: Option<String>,
    /// Instructions for adding the missing drivers, with `NAME` as a placeholder for the VM.
    drivers_advice: Option<String>,
}

impl PendingWarnings {
    /// Returns the warning to print. `vm_name` is `None` if the creation of the VM failed.
    pub(super) fn warning(self, vm_name: Option<&str>) -> Option<String> {
        match vm_name {
            Some(name) => self.drivers_advice.map(|advice| advice.replace(" NAME ", &format!(" {name} "))),
            // The volume is kept, because the upload may have taken a long time.
            None => self
                .uploaded_volume
                .map(|volume| format!("the ISO volume {volume} is kept: try again with --iso {volume}")),
        }
    }
}

/// Adds the keys and devices for `options` to a request, and uploads the ISO file if there is one.
pub(super) async fn apply_options(
    context: &Context,
    request: &mut Post,
    options: &VmOptions,
) -> Result<PendingWarnings> {
    let VmOptions { iso, windows_os, placement_target: target } = options;
    let is_windows = windows_os.is_some();
    let client = context.client()?;
    let mut merged_profiles = Profile::default();
    for name in request.profiles.as_deref().unwrap_or(&["default".to_owned()]) {
        let profile = client.object::<Profile>(name).await?.value;
        merged_profiles.config.extend(profile.config);
        merged_profiles.devices.extend(profile.devices);
    }
    let pool = root_disk(&expanded_devices(request, &merged_profiles)).and_then(|(_, root)| root.get("pool").cloned());
    let pool = pool.context("the VM has no root disk: choose a storage pool with --storage")?;
    let isos = IsoVolumes::read(&client, &pool, target.as_deref()).await?;
    let mut warnings = PendingWarnings::default();
    let installer = match iso {
        Some(file) if Path::new(file).is_file() => {
            let cd = isos.upload(context, Path::new(file), &pool, is_windows).await?;
            warnings.uploaded_volume = Some(cd.name.clone());
            Some(cd)
        }
        Some(name) => Some(isos.find(name, is_windows)?),
        None => None,
    };
    if let Some(installer) = &installer {
        // At equal boot priority, the root disk comes before the CD. The firmware thus boots the CD only while the root
        // disk is still empty.
        add_cd_drive(request, "setup", installer, is_windows)
            .entry("boot.priority".to_owned())
            .or_insert_with(|| "0".to_owned());
    }
    if let Some(os_name) = windows_os {
        configure_for_windows(request, &merged_profiles, os_name);
        match isos.find_windows_drivers(installer.as_ref()) {
            Some(drivers) => _ = add_cd_drive(request, "drivers", drivers, is_windows),
            None => warnings.drivers_advice = Some(isos.missing_drivers_advice(&pool, installer.as_ref())),
        }
    }
    Ok(warnings)
}

/// All devices that the VM would have.
fn expanded_devices(request: &Post, merged_profiles: &Profile) -> Devices {
    merged_profiles.devices.clone().into_iter().chain(request.devices.clone()).collect()
}

/// Returns the name and keys of the root disk.
fn root_disk(devices: &Devices) -> Option<(&String, &Map)> {
    devices.iter().find(|(_, keys)| keys.get("path").is_some_and(|path| path == "/"))
}

fn set_defaults(map: &mut Map, pairs: &[(&str, &str)]) {
    for (key, value) in pairs {
        map.entry((*key).to_owned()).or_insert_with(|| (*value).to_owned());
    }
}

/// Adds a drive with a CD, and returns its keys.
fn add_cd_drive<'a>(request: &'a mut Post, name: &str, cd: &IsoVolume, is_windows: bool) -> &'a mut Map {
    let keys = request.devices.entry(name.to_owned()).or_default();
    *keys = cd.disk_device().into_iter().chain(std::mem::take(keys)).collect();
    if is_windows {
        // Windows Setup has no virtio drivers.
        set_defaults(keys, &[("io.bus", "usb")]);
    }
    keys
}

fn configure_for_windows(request: &mut Post, merged_profiles: &Profile, os_name: &str) {
    set_defaults(&mut request.config, &[(OS_KEY, os_name)]);
    // The Windows limits are omitted with an instance type: the server applies a type's limits only to unset keys.
    for limit in WINDOWS_LIMITS
        .iter()
        .filter(|(key, _)| request.instance_type.is_empty() && !merged_profiles.config.contains_key(*key))
    {
        set_defaults(&mut request.config, &[*limit]);
    }
    let devices = expanded_devices(request, merged_profiles);
    // A new installation (the source `none`) gets devices for which Windows Setup has drivers. A VM from an image keeps
    // its buses: an image has the virtio drivers, and boots only from the bus that it was installed on.
    if request.source.kind == "none" {
        let nics = devices.iter().filter(|(_, keys)| keys.get("type").is_some_and(|kind| kind == "nic"));
        let nics = nics.map(|nic| (nic, &[("io.bus", "e1000e")][..]));
        for ((name, keys), defaults) in
            nics.chain(root_disk(&devices).map(|root| (root, &[("io.bus", "sata"), ("size", WINDOWS_DISK_SIZE)][..])))
        {
            set_defaults(request.devices.entry(name.clone()).or_insert_with(|| keys.clone()), defaults);
        }
    }
    if !devices.values().any(|keys| keys.get("type").is_some_and(|kind| kind == "tpm")) {
        set_defaults(request.devices.entry("tpm".to_owned()).or_default(), &[("type", "tpm")]);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn configured_request(request: Value, config: &Value) -> Post {
        let profile = json!({"config": config, "devices": {"disk": {"type": "disk", "path": "/", "pool": "p"}}});
        let mut request = serde_json::from_value(request).unwrap();
        configure_for_windows(&mut request, &serde_json::from_value(profile).unwrap(), "Windows");
        request
    }

    #[test]
    fn windows_gets_what_its_setup_asks_for() {
        let request = configured_request(json!({"source": {"type": "none"}}), &json!({}));
        assert_eq!(json!(request.config), json!({"image.os": "Windows", "limits.cpu": "2", "limits.memory": "4GiB"}));
        let root = json!({"type": "disk", "path": "/", "pool": "p", "io.bus": "sata", "size": "64GiB"});
        assert_eq!(json!(request.devices), json!({"disk": root, "tpm": {"type": "tpm"}}));
    }

    #[test]
    fn settings_of_the_user_and_the_profile_take_precedence() {
        let root = json!({"type": "disk", "path": "/", "pool": "q", "io.bus": "virtio-scsi"});
        let devices = json!({"disk": root, "tpm": {"type": "none"}});
        let given = json!({"source": {"type": "image"}, "config": {"limits.cpu": "8"}, "devices": devices});
        let request = configured_request(given, &json!({"limits.memory": "16GiB"}));
        assert_eq!(json!(request.config), json!({"image.os": "Windows", "limits.cpu": "8"}));
        assert_eq!(json!(request.devices), devices);
        assert_eq!(
            json!(configured_request(json!({"instance_type": "c4-m8"}), &json!({})).config),
            json!({"image.os": "Windows"})
        );
    }

    #[test]
    fn warnings_depend_on_whether_there_is_a_vm() {
        let warnings =
            || PendingWarnings { uploaded_volume: Some("u".into()), drivers_advice: Some("add NAME drivers".into()) };
        assert_eq!(warnings().warning(Some("win")).unwrap(), "add win drivers");
        assert!(warnings().warning(None).unwrap().ends_with("try again with --iso u"));
    }
}
