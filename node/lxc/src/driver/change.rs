//! Applies a new config to a running guest, each limit and each device independently.
//!
//! ```text
//!   config        what the guest has, and gets again when it reboots
//!   config.begun  the config that a change of devices leads to; exists until `config` has the result
//!   spoiled.json  devices that this run of the guest does not get: see `follow`
//! ```
//! After a crash, a device that is in only one of the two configs may or may not be in the guest. Such a change is
//! undone first.
//!
//! A failed change is not recorded in `config` either: a reboot from inside the guest must not fail because of
//! something that could not be applied. So the file contains settings that are deferred to the next start, but not
//! deferred devices: only LXC can determine whether they work.

use std::collections::BTreeMap;
use std::io;

use basalt_driver::error::CHANGE;
use basalt_driver::host::interface_exists;
use basalt_driver::{Error, GuestSpec};
use basalt_runtime::{chain, fs, ignore_missing};

use super::follow::{Failure, Failures, Follower, Hotplug, Spoiled};
use super::plug::Running;
use super::{LxcDriver, step};
use crate::cgroup::live_settings;
use crate::config::{Config, Section};
use crate::device::{Entry, Parts, changes};
use crate::process::Process;
use crate::record::Directory;
use crate::{device_file, staged};

const BEGUN: &str = "config.begun";
const SPOILED: &str = "spoiled.json";

/// Result of applying a new config.
#[derive(Debug)]
pub(super) struct Outcome {
    /// Config that describes the guest's resulting state.
    pub(super) config: String,
    /// Whether `config` includes the new start-only settings.
    pub(super) has_start: bool,
    pub(super) failure: Option<Error>,
}

impl LxcDriver {
    /// Changes the guest with this `init`. The change is complete once the resulting config is written and
    /// [`forget_change`] was called. `None` if the guest has ended or rebooted meanwhile: then it must be repeated.
    pub(super) async fn change_guest(
        &self,
        guest: &GuestSpec,
        Config { text, refused }: Config,
        init: Process,
    ) -> Result<Option<Outcome>, Error> {
        let running = Running { driver: self, id: guest.id, init };
        let directory = self.directory(guest.id);
        let previous = read_current_parts(&running, &directory).await?;
        let mut parts = Parts::of(&text);
        let mut errors = Vec::new();
        let mut failures = BTreeMap::new();
        let mut has_start = true;
        for (section, error) in refused {
            match section {
                Section::Device(name) => {
                    failures.entry(name).or_insert(Failure::Refused(error.to_string()));
                    continue;
                }
                Section::Start => has_start = false,
                Section::Limits => parts.limits.clone_from(&previous.limits),
            }
            errors.push(error);
        }
        let not_mounted = staged::make_all(directory.path(), guest).await;
        for (name, error) in device_file::make_all(directory.path(), guest).into_iter().chain(not_mounted) {
            failures.entry(name).or_insert(Failure::Refused(error.to_string()));
        }
        if !has_start {
            parts.keep_start(&previous);
        }
        errors.extend(self.change_limits(guest, &previous, &mut parts));
        errors.extend(self.update_api_socket(guest).err());
        let (removed, added) = changes(&previous.devices, &parts.devices);
        let has_same_devices = removed.is_empty() && added.is_empty() && failures.is_empty();
        // A device whose change fails is retained by its name. Without a name, the guest would lose it.
        if previous.has_unnamed_devices() && !has_same_devices {
            let detail = "the container was started by an earlier release: restart it to change its devices".to_owned();
            errors.push(Error::Step { id: guest.id, doing: CHANGE, detail, source: None });
            parts.devices = previous.devices;
            return Ok(Some(Outcome { config: parts.text(), has_start, failure: Error::of_changes(errors) }));
        }
        let changed = self.change_devices(&running, previous, &mut parts, failures).await?;
        let Some(failures) = changed else { return Ok(None) };
        errors.extend(failures.into_iter().map(|(name, failure)| failure.into_error(guest.id, &name)));
        let config = if errors.is_empty() { text } else { parts.text() };
        Ok(Some(Outcome { config, has_start, failure: Error::of_changes(errors) }))
    }

    /// Applies the limits, and reverts in `parts` those that the kernel refuses. Returns the kernel's errors.
    fn change_limits(&self, guest: &GuestSpec, previous: &Parts, parts: &mut Parts) -> Vec<Error> {
        let group = self.group(guest.id);
        let Ok(settings) = live_settings(&guest.limits, &self.host.layout, &group.all_cpus()) else {
            // A controller is missing, which rendering the config has already reported.
            return Vec::new();
        };
        let refused = group.apply_each(&settings).into_iter().map(|(limit, why)| {
            parts.keep_limits(previous, limit);
            step(guest.id, CHANGE)(why)
        });
        refused.collect()
    }

    /// Changes the devices, and stores the guest's resulting devices in `parts`. `None` if its init has exited
    /// meanwhile.
    async fn change_devices(
        &self,
        running: &Running<'_>,
        previous: Parts,
        parts: &mut Parts,
        failures: Failures,
    ) -> Result<Option<Failures>, Error> {
        let Running { id, init, .. } = *running;
        let directory = self.directory(id);
        let spoiled = read_spoiled(&directory, init);
        let has = previous.devices.clone();
        let wanted = parts.devices.clone();
        let mut follower = Follower { guest: running, has, previous: previous.devices, wanted, failures, spoiled };
        parts.devices = follower.target();
        let (old, new) = changes(&follower.has, &parts.devices);
        if !old.is_empty() || !new.is_empty() {
            directory.write_if_changed(BEGUN, &parts.text()).map_err(step(id, "record the change"))?;
            // The script of an earlier release does not remove interfaces that LXC has not made.
            self.write_reboot_script(&directory, id).map_err(step(id, "write the reboot script"))?;
        }
        let devices = follower.follow().await;
        if !init.alive() {
            // A rebooted guest has the limits and devices of the old config. If some devices have changed, the next
            // change first undoes this one, using `config.begun`.
            return Ok(None);
        }
        write_spoiled(&directory, init, &follower.spoiled).map_err(step(id, "record the change"))?;
        let has_failed = |entry: &Entry| follower.failures.contains_key(&*entry.id());
        let kept = |entry: Entry| if has_failed(&entry) { entry.kept(interface_exists) } else { Some(entry) };
        parts.devices = devices.into_iter().filter_map(kept).collect();
        Ok(Some(follower.failures))
    }
}

/// Reads the parts of the guest's config. If a change was interrupted, first restores the config's devices in the
/// guest.
async fn read_current_parts(running: &Running<'_>, directory: &Directory) -> Result<Parts, Error> {
    let read = |name| {
        let text = fs::read_to_string(directory.file(name)).map_err(step(running.id, "read the config"))?;
        Ok::<_, Error>(Parts::of(&text))
    };
    let mut previous = read("config")?;
    if !is_changing(directory) {
        return Ok(previous);
    }
    let begun = read(BEGUN)?;
    let (old, new) = changes(&previous.devices, &begun.devices);
    let failed = |entry: &Entry, error: &io::Error| {
        // Only log: the new change may be the one that removes this device.
        tracing::error!(instance = %running.id, device = %entry.id(), error = chain(error), "cannot restore a device");
    };
    // Unmount nested disks before their parents.
    for entry in new.into_iter().rev().chain(old.iter().copied().rev()) {
        if let Err(error) = running.unplug(&entry.device).await {
            failed(entry, &error);
        }
    }
    let mut lost = Vec::new();
    for entry in old {
        if let Err(error) = running.plug(&entry.device).await {
            failed(entry, &error);
            lost.push(entry.clone());
        }
    }
    previous.devices.retain(|entry| !lost.contains(entry));
    Ok(previous)
}

/// Whether a change has begun and is not complete, so that the guest's devices are unknown.
pub(super) fn is_changing(directory: &Directory) -> bool {
    fs::exists(directory.file(BEGUN))
}

/// Finishes a change whose config is applied.
pub(super) fn forget_change(directory: &Directory) -> io::Result<()> {
    ignore_missing(fs::remove_file(directory.file(BEGUN)))
}

/// Reads the devices that must not be retried during this run of the guest.
fn read_spoiled(directory: &Directory, init: Process) -> Vec<Spoiled> {
    let noted = fs::read(directory.file(SPOILED)).unwrap_or_default();
    match serde_json::from_slice::<(Process, Vec<Spoiled>)>(&noted) {
        Ok((of, spoiled)) if of == init => spoiled,
        Ok(_) | Err(_) => Vec::new(),
    }
}

fn write_spoiled(directory: &Directory, init: Process, spoiled: &[Spoiled]) -> io::Result<()> {
    if spoiled.is_empty() {
        ignore_missing(fs::remove_file(directory.file(SPOILED)))
    } else {
        directory.write_if_changed(SPOILED, &serde_json::to_string(&(init, spoiled))?)
    }
}
