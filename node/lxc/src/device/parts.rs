//! Splits an LXC config into parts that are updated independently in a running guest.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Device, Interface, InterfaceKind, parse_disk_entry};
use crate::cgroup::Setting;
use crate::config::{DEVICE_NAME_KEY, PROXY_KEY_PREFIX, RAW_LXC_MARKER, mtu};
use crate::proxy::Proxy;

/// The key of the start hook, which sets the MTU of the following interface, or connects that interface to an Open
/// vSwitch with a userspace datapath. A hook that no interface follows sets the cgroup weights for CPU and disk I/O.
const START_HOOK_KEY: &str = "lxc.hook.start-host";
/// Key prefixes of cgroup control files.
const CGROUP_KEY_PREFIXES: [&str; 2] = ["lxc.cgroup2.", "lxc.cgroup."];

/// The mount option with which LXC starts the guest even if the mount fails.
const OPTIONAL_MOUNT_OPTION: &str = ",optional";

/// A device with its lines of a config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeviceEntry {
    /// Name in the instance's configuration. Earlier releases did not record it.
    name: Option<String>,
    pub(crate) device: Device,
    pub(crate) lines: Vec<String>,
}

/// The lines of a config, grouped into parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ConfigParts {
    /// Lines that take effect only at a start, other than those of `raw.lxc`.
    start_only_lines: Vec<String>,
    pub(crate) devices: Vec<DeviceEntry>,
    pub(crate) limit_lines: Vec<String>,
    /// The user's lines from `raw.lxc`.
    raw_lxc_lines: Vec<String>,
}

/// Reads the devices from a config. Those in `raw.lxc` are left out: they change only at the next start.
pub(crate) fn parse_devices(config: &str) -> Vec<Device> {
    ConfigParts::parse(config).devices.into_iter().map(|entry| entry.device).collect()
}

impl DeviceEntry {
    /// The device's name in the instance's configuration or, if that is unknown, in the guest.
    pub(crate) fn id(&self) -> Cow<'_, str> {
        self.name.as_deref().map_or_else(|| self.device.name_in_guest(), Cow::Borrowed)
    }

    /// Adapts a device of a running guest, so that a reboot succeeds even if the disk's source or the interface's link
    /// has disappeared from the host. Returns `None` for a macvlan interface that has disappeared with its parent.
    pub(crate) fn adapt_for_reboot(mut self, host_has_interface: impl Fn(&str) -> bool) -> Option<Self> {
        let lines = self.lines.iter_mut();
        match &mut self.device {
            Device::Disk(_) => {
                for line in lines.filter(|line| !line.contains(OPTIONAL_MOUNT_OPTION)) {
                    // As in fstab, the options are followed by two fields that are always 0.
                    *line = line.replace(" 0 0", &format!("{OPTIONAL_MOUNT_OPTION} 0 0"));
                }
            }
            Device::Interface(interface) if interface.start_only_settings.is_empty() => {
                // `link` is a host interface: the device's bridge, its parent, or the physical interface.
                let has_lost_link = interface.link.take_if(|link| !host_has_interface(link)).is_some();
                if has_lost_link && interface.kind == InterfaceKind::Macvlan {
                    return None;
                }
                // The interface's bridge is gone, so it is now attached to no network.
                interface.is_unattached |= has_lost_link;
                if has_lost_link {
                    for line in lines {
                        let link = split_interface_line(line).filter(|(_, setting)| is_bridge_setting(setting));
                        if let Some(number) = link.map(|(number, _)| number) {
                            // This is LXC's default mode. Basalt writes it only to mark an unattached interface.
                            *line = format!("lxc.net.{number}.veth.mode = bridge");
                        }
                    }
                }
            }
            Device::Interface(_) | Device::CgroupRule(_) | Device::Proxy(_) => {}
        }
        Some(self)
    }
}

impl ConfigParts {
    pub(crate) fn parse(config: &str) -> Self {
        let mut parts = ConfigParts::default();
        // In the config, a device is preceded by a comment line with its name, and possibly by its start hook.
        let mut name = None;
        let mut hook = None;
        let mut lines = config.lines();
        for line in lines.by_ref().take_while(|line| *line != RAW_LXC_MARKER) {
            let (key, value) = line.split_once(" = ").unwrap_or((line, ""));
            let mut entry_lines = vec![line.to_owned()];
            let device = match (key, split_interface_line(line)) {
                (DEVICE_NAME_KEY, _) => {
                    name = Some(value.to_owned());
                    continue;
                }
                (START_HOOK_KEY, _) => {
                    hook = Some(value.to_owned());
                    continue;
                }
                (_, Some((_, setting))) => {
                    let interface = setting.strip_prefix("type = ").and_then(Interface::of_type);
                    let Some(interface) = interface else {
                        parts.add_setting(line, setting);
                        continue;
                    };
                    if let Some(hook) = &hook {
                        entry_lines.insert(0, format!("{START_HOOK_KEY} = {hook}"));
                    }
                    // The MTU comes from the hook. Configs of earlier releases have LXC's `mtu` key instead.
                    let mtu = hook.as_deref().and_then(mtu::parse_from_hook).map(str::to_owned);
                    let hook = hook.take();
                    let hook = if mtu.is_none() { hook } else { None };
                    Some(Device::Interface(Interface { mtu, switch_hook: hook, ..interface }))
                }
                ("lxc.mount.entry", None) => parse_disk_entry(value).map(Device::Disk),
                (_, None) if cgroup_file_of_key(key) == Some("devices.allow") => {
                    Some(Device::CgroupRule(value.to_owned()))
                }
                (_, None) => key
                    .strip_prefix(PROXY_KEY_PREFIX)
                    .map(|device| Device::Proxy(Proxy { device: device.to_owned(), settings_json: value.to_owned() })),
            };
            match device {
                Some(device) => parts.devices.push(DeviceEntry { name: name.take(), device, lines: entry_lines }),
                None if is_limit(key) => parts.limit_lines.append(&mut entry_lines),
                None => parts.start_only_lines.append(&mut entry_lines),
            }
        }
        // A hook that no interface follows sets the weights.
        parts.limit_lines.extend(hook.map(|hook| format!("{START_HOOK_KEY} = {hook}")));
        parts.raw_lxc_lines = lines.map(str::to_owned).collect();
        parts
    }

    /// Adds a setting to the interface that was parsed last. Does nothing if there is no such interface, as in a guest
    /// without a network.
    fn add_setting(&mut self, line: &str, setting: &str) {
        if let (Some(entry), Some((key, value))) = (self.devices.last_mut(), setting.split_once(" = "))
            && let Device::Interface(interface) = &mut entry.device
        {
            interface.parse_setting(key, value);
            entry.lines.push(line.to_owned());
        }
    }

    /// Whether an interface or a disk has no name, as in the config of a container started before release 0.1.0.
    pub(crate) fn has_unnamed_devices(&self) -> bool {
        let needs_name = |entry: &&DeviceEntry| matches!(entry.device, Device::Interface(_) | Device::Disk(_));
        self.devices.iter().filter(needs_name).any(|entry| entry.name.is_none())
    }

    /// Keeps the start-only settings of `current_parts`.
    pub(crate) fn keep_start_only_settings(&mut self, current_parts: &ConfigParts) {
        self.start_only_lines.clone_from(&current_parts.start_only_lines);
        self.raw_lxc_lines.clone_from(&current_parts.raw_lxc_lines);
        // Cgroup device rules without a name are the defaults of every privileged guest, and change only at a start.
        // The rules for a guest's configured devices have names.
        let is_default_rule =
            |entry: &DeviceEntry| entry.name.is_none() && matches!(entry.device, Device::CgroupRule(_));
        self.devices.retain(|entry| !is_default_rule(entry));
        self.devices.extend(current_parts.devices.iter().filter(|entry| is_default_rule(entry)).cloned());
    }

    /// Reverts `refused_limits` to their values in `current_parts`, or removes them if they have no value there.
    pub(crate) fn revert_refused_limits(&mut self, current_parts: &ConfigParts, refused_limits: &[Setting]) {
        let is_refused = |line: &String| refused_limits.iter().any(|setting| is_line_for_limit(line, setting));
        self.limit_lines.retain(|line| !is_refused(line));
        self.limit_lines.extend(current_parts.limit_lines.iter().filter(|line| is_refused(line)).cloned());
    }

    /// Returns the config.
    pub(crate) fn to_config_text(&self) -> String {
        let mut lines = self.start_only_lines.clone();
        let mut used_numbers = BTreeSet::new();
        for entry in &self.devices {
            lines.extend(entry.name.iter().map(|name| format!("{DEVICE_NAME_KEY} = {name}")));
            let old_number = entry.lines.iter().find_map(|line| split_interface_line(line)).map(|(number, _)| number);
            // Keep the number if possible: lines of `raw.lxc` may refer to it.
            let is_free = |number: &usize| !used_numbers.contains(number);
            let number = old_number
                .and_then(|old_number| std::iter::once(old_number).chain(0..).find(is_free))
                .unwrap_or_default();
            if old_number.is_some() {
                used_numbers.insert(number);
            }
            lines.extend(entry.lines.iter().map(|line| match split_interface_line(line) {
                Some((_, setting)) => format!("lxc.net.{number}.{setting}"),
                None => line.clone(),
            }));
        }
        if used_numbers.is_empty() {
            lines.push("lxc.net.0.type = empty".to_owned());
        }
        // Limits follow the interfaces, so that the hook for weights is not parsed as an interface's hook.
        lines.extend(self.limit_lines.iter().cloned());
        if !self.raw_lxc_lines.is_empty() {
            lines.push(RAW_LXC_MARKER.to_owned());
            lines.extend(self.raw_lxc_lines.iter().cloned());
        }
        lines.join("\n") + "\n"
    }
}

/// Splits a line about an interface into the interface's number and the setting.
fn split_interface_line(line: &str) -> Option<(usize, &str)> {
    let (number, setting) = line.strip_prefix("lxc.net.")?.split_once('.')?;
    Some((number.parse().ok()?, setting))
}

/// Whether a setting attaches an interface to a bridge.
fn is_bridge_setting(setting: &str) -> bool {
    setting.starts_with("link = ") || setting.starts_with("script.up = ")
}

/// Returns the control file that a key is for.
fn cgroup_file_of_key(key: &str) -> Option<&str> {
    CGROUP_KEY_PREFIXES.iter().find_map(|prefix| key.strip_prefix(*prefix))
}

fn is_limit(key: &str) -> bool {
    cgroup_file_of_key(key).is_some_and(|file| !file.starts_with("dir.") && !file.starts_with("devices."))
}

/// Whether a line sets this limit. All weights share one line, the hook.
fn is_line_for_limit(line: &str, setting: &Setting) -> bool {
    let key = line.split_once(" = ").map_or(line, |(key, _)| key);
    cgroup_file_of_key(key).map_or(setting.is_weight(), |file| file == setting.file)
}
