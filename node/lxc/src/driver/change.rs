//! Applies a new LXC config to a running guest, each limit and each device independently. The change uses these files
//! in the guest's runtime directory:
//!
//! ```text
//!   config        the LXC config that the guest has, and gets again when it reboots
//!   config.begun  the config that a change of devices aims at; exists until the result is written to `config`
//!   spoiled.json  new devices that failed after the devices that they replace were unplugged. They are not retried
//!                 until the guest restarts, because each attempt would interrupt the old device
//! ```
//! After a crash, a device that is in only one of the two configs may or may not be in the guest, so the interrupted
//! change is undone first.
//!
//! A failed change is not recorded in `config`: a reboot from inside the guest must not fail because of something that
//! could not be applied. Settings that take effect only at a start (start-only settings) are recorded. Devices that
//! could not be hot-plugged are not recorded, because only a start by LXC would show whether they work.

use std::collections::BTreeMap;
use std::io;

use basalt_driver::error::LIVE_UPDATE_STEP;
use basalt_driver::host::interface_exists;
use basalt_driver::{Error, GuestSpec};
use basalt_runtime::{error_chain, fs, ignore_missing};

use super::follow::{DeviceReconciler, Failure, Failures, Hotplug, NoRetryDevice};
use super::plug::RunningGuest;
use super::{LxcDriver, step_error};
use crate::cgroup::live_settings;
use crate::config::{Config, Section};
use crate::device::{ConfigParts, DeviceEntry, removed_and_added};
use crate::process::Process;
use crate::record::Directory;
use crate::{device_file, staged};

const PENDING_CONFIG_FILE: &str = "config.begun";
const NO_RETRY_FILE: &str = "spoiled.json";

/// Result of applying a new config.
#[derive(Debug)]
pub(super) struct ChangeOutcome {
    /// Config that describes the guest's resulting state.
    pub(super) config: String,
    /// Whether `config` includes the new start-only settings.
    pub(super) includes_start_settings: bool,
    pub(super) failure: Option<Error>,
}

impl LxcDriver {
    /// Changes the guest whose init process is `init`. The change is complete once the resulting config is written and
    /// [`clear_pending_change`] was called. Returns `None` if the guest has ended or rebooted meanwhile: the change
    /// must then be repeated.
    ///
    /// `text` is the new config, and `refused_sections` are the parts that it omits because the host or LXC cannot
    /// provide them, each with the reason.
    pub(super) async fn change_guest(
        &self,
        guest: &GuestSpec,
        Config { text, refused_sections }: Config,
        init: Process,
    ) -> Result<Option<ChangeOutcome>, Error> {
        let running_guest = RunningGuest { driver: self, id: guest.id, init };
        let directory = self.directory(guest.id);
        let old_parts = recover_and_read_config(&running_guest, &directory).await?;
        let mut new_parts = ConfigParts::parse(&text);
        let mut errors = Vec::new();
        let mut failures = BTreeMap::new();
        let mut includes_start_settings = true;
        for (section, error) in refused_sections {
            match section {
                Section::Device(name) => {
                    failures.entry(name).or_insert(Failure::Refused(error.to_string()));
                    continue;
                }
                Section::StartOnly => includes_start_settings = false,
                Section::Limits => new_parts.limit_lines.clone_from(&old_parts.limit_lines),
            }
            errors.push(error);
        }
        // Prepare the host's side of the devices: the bind mounts of disks, and the device files.
        let mount_failures = staged::mount_all(directory.path(), guest).await;
        for (name, error) in device_file::create_all(directory.path(), guest).into_iter().chain(mount_failures) {
            failures.entry(name).or_insert(Failure::Refused(error.to_string()));
        }
        if !includes_start_settings {
            new_parts.keep_start_only_settings(&old_parts);
        }
        errors.extend(self.change_limits(guest, &old_parts, &mut new_parts));
        errors.extend(self.update_guest_api_socket(guest).err());
        let (removed_devices, added_devices) = removed_and_added(&old_parts.devices, &new_parts.devices);
        let has_same_devices = removed_devices.is_empty() && added_devices.is_empty() && failures.is_empty();
        // If the change of a device fails, its old version is found by name and kept. The config of an earlier release
        // has no device names, so the guest would lose such a device. Its devices are therefore left unchanged.
        if old_parts.has_unnamed_devices() && !has_same_devices {
            let detail = "the container was started by an earlier release: restart it to change its devices".to_owned();
            errors.push(Error::StepFailed { id: guest.id, action: LIVE_UPDATE_STEP, detail, source: None });
            new_parts.devices = old_parts.devices;
            return Ok(Some(ChangeOutcome {
                config: new_parts.to_config_text(),
                includes_start_settings,
                failure: Error::from_failed_changes(errors),
            }));
        }
        let device_failures = self.change_devices(&running_guest, old_parts, &mut new_parts, failures).await?;
        let Some(failures) = device_failures else { return Ok(None) };
        errors.extend(failures.into_iter().map(|(name, failure)| failure.into_error(guest.id, &name)));
        let config = if errors.is_empty() { text } else { new_parts.to_config_text() };
        Ok(Some(ChangeOutcome { config, includes_start_settings, failure: Error::from_failed_changes(errors) }))
    }

    /// Applies the limits, and reverts in `new_parts` those that the kernel refuses. Returns the kernel's errors.
    fn change_limits(&self, guest: &GuestSpec, old_parts: &ConfigParts, new_parts: &mut ConfigParts) -> Vec<Error> {
        let group = self.cgroup(guest.id);
        let Ok(settings) = live_settings(&guest.limits, &self.host.cgroup_layout, &group.all_cpus()) else {
            // The host lacks a cgroup controller. This error was already reported when the new config was generated.
            return Vec::new();
        };
        let errors = group.apply_each(&settings).into_iter().map(|(limit, error)| {
            new_parts.revert_refused_limits(old_parts, limit);
            step_error(guest.id, LIVE_UPDATE_STEP)(error)
        });
        errors.collect()
    }

    /// Changes the devices, and stores the guest's resulting devices in `new_parts`. `None` if the guest's init has
    /// exited meanwhile.
    async fn change_devices(
        &self,
        running_guest: &RunningGuest<'_>,
        old_parts: ConfigParts,
        new_parts: &mut ConfigParts,
        failures: Failures,
    ) -> Result<Option<Failures>, Error> {
        let RunningGuest { id, init, .. } = *running_guest;
        let directory = self.directory(id);
        let no_retry_devices = read_no_retry_devices(&directory, init);
        let current_devices = old_parts.devices.clone();
        let desired_devices = new_parts.devices.clone();
        let mut reconciler = DeviceReconciler {
            guest: running_guest,
            current: current_devices,
            previous: old_parts.devices,
            desired: desired_devices,
            failures,
            devices_not_to_retry: no_retry_devices,
        };
        // Aim at the desired devices, except that a device whose change is known to fail stays as it was.
        new_parts.devices = reconciler.compute_target();
        let (removed_devices, added_devices) = removed_and_added(&reconciler.current, &new_parts.devices);
        if !removed_devices.is_empty() || !added_devices.is_empty() {
            directory
                .write_if_changed(PENDING_CONFIG_FILE, &new_parts.to_config_text())
                .map_err(step_error(id, "record the change"))?;
            // The reboot script starts the guest again when it reboots from inside. It is rewritten, because the script
            // of an earlier release does not remove hot-plugged interfaces.
            self.write_reboot_script(&directory, id).map_err(step_error(id, "write the reboot script"))?;
        }
        let devices = reconciler.reconcile().await;
        if !init.is_alive() {
            // A rebooted guest has the limits and devices of the old config. If some devices have changed, the next
            // change first undoes this one, using `config.begun`.
            return Ok(None);
        }
        write_no_retry_devices(&directory, init, &reconciler.devices_not_to_retry)
            .map_err(step_error(id, "record the change"))?;
        let has_failed = |entry: &DeviceEntry| reconciler.failures.contains_key(&*entry.id());
        let adapt_if_failed = |entry: DeviceEntry| {
            // A reboot must succeed even if the host no longer has the device's resource.
            if has_failed(&entry) { entry.adapt_for_reboot(interface_exists) } else { Some(entry) }
        };
        new_parts.devices = devices.into_iter().filter_map(adapt_if_failed).collect();
        Ok(Some(reconciler.failures))
    }
}

/// Reads the parts of the guest's config. If a change was interrupted, first restores the config's devices in the
/// guest.
async fn recover_and_read_config(
    running_guest: &RunningGuest<'_>,
    directory: &Directory,
) -> Result<ConfigParts, Error> {
    let read_parts = |name| {
        let text = fs::read_to_string(directory.file(name)).map_err(step_error(running_guest.id, "read the config"))?;
        Ok::<_, Error>(ConfigParts::parse(&text))
    };
    let mut old_parts = read_parts("config")?;
    if !has_pending_change(directory) {
        return Ok(old_parts);
    }
    let pending_parts = read_parts(PENDING_CONFIG_FILE)?;
    let (removed_devices, added_devices) = removed_and_added(&old_parts.devices, &pending_parts.devices);
    let log_failure = |entry: &DeviceEntry, error: &io::Error| {
        // The failure must not prevent the new change, because that change may remove this very device.
        tracing::error!(instance = %running_guest.id, device = %entry.id(), error = error_chain(error), "cannot restore a device");
    };
    // Unmount nested disks before their parents.
    for entry in added_devices.into_iter().rev().chain(removed_devices.iter().copied().rev()) {
        if let Err(error) = running_guest.unplug(&entry.device).await {
            log_failure(entry, &error);
        }
    }
    let mut lost_devices = Vec::new();
    for entry in removed_devices {
        if let Err(error) = running_guest.plug(&entry.device).await {
            log_failure(entry, &error);
            lost_devices.push(entry.clone());
        }
    }
    old_parts.devices.retain(|entry| !lost_devices.contains(entry));
    Ok(old_parts)
}

/// Whether a change has begun and is not complete, so that the guest's devices are unknown.
pub(super) fn has_pending_change(directory: &Directory) -> bool {
    fs::exists(directory.file(PENDING_CONFIG_FILE))
}

/// Finishes a change whose config is applied.
pub(super) fn clear_pending_change(directory: &Directory) -> io::Result<()> {
    ignore_missing(fs::remove_file(directory.file(PENDING_CONFIG_FILE)))
}

/// Reads the devices that must not be retried during this run of the guest.
fn read_no_retry_devices(directory: &Directory, init: Process) -> Vec<NoRetryDevice> {
    let json = fs::read(directory.file(NO_RETRY_FILE)).unwrap_or_default();
    match serde_json::from_slice::<(Process, Vec<NoRetryDevice>)>(&json) {
        Ok((recorded_init, devices)) if recorded_init == init => devices,
        Ok(_) | Err(_) => Vec::new(),
    }
}

fn write_no_retry_devices(directory: &Directory, init: Process, devices: &[NoRetryDevice]) -> io::Result<()> {
    if devices.is_empty() {
        ignore_missing(fs::remove_file(directory.file(NO_RETRY_FILE)))
    } else {
        directory.write_if_changed(NO_RETRY_FILE, &serde_json::to_string(&(init, devices))?)
    }
}
