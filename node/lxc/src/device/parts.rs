//! Splits an LXC config into parts that are updated independently in a running guest.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Device, Interface, Kind, disk};
use crate::cgroup::Setting;
use crate::config::{DEVICE, PROXY, RAW, mtu};
use crate::proxy::Proxy;

/// Key of the start hook, which connects the following interface or sets the weights.
const HOOK: &str = "lxc.hook.start-host";
/// Key prefixes of cgroup control files.
const CONTROL: [&str; 2] = ["lxc.cgroup2.", "lxc.cgroup."];

/// The option of a mount that may fail.
const OPTIONAL: &str = ",optional";

/// A device with its lines of a config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Name in the instance's configuration. Earlier releases did not record it.
    name: Option<String>,
    pub(crate) device: Device,
    pub(crate) lines: Vec<String>,
}

/// The lines of a config.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Parts {
    /// Lines that take effect only at a start, other than `raw`.
    start: Vec<String>,
    pub(crate) devices: Vec<Entry>,
    pub(crate) limits: Vec<String>,
    /// The user's lines from `raw.lxc`.
    raw: Vec<String>,
}

/// Reads the devices from a config. Those in `raw.lxc` are left out: they change only at the next start.
pub(crate) fn of_config(config: &str) -> Vec<Device> {
    Parts::of(config).devices.into_iter().map(|entry| entry.device).collect()
}

impl Entry {
    /// The device's name in the instance's configuration or, if that is unknown, in the guest.
    pub(crate) fn id(&self) -> Cow<'_, str> {
        self.name.as_deref().map_or_else(|| self.device.place(), Cow::Borrowed)
    }

    /// Adapts a device that the guest keeps, so that a reboot succeeds even if the host no longer has the underlying
    /// resource. `exists` returns whether the host has an interface. `None` if the guest has lost the device too.
    pub(crate) fn kept(mut self, exists: impl Fn(&str) -> bool) -> Option<Self> {
        let lines = self.lines.iter_mut();
        match &mut self.device {
            Device::Disk(_) => {
                for line in lines.filter(|line| !line.contains(OPTIONAL)) {
                    *line = line.replace(" 0 0", &format!("{OPTIONAL} 0 0"));
                }
            }
            Device::Interface(interface) if interface.at_start.is_empty() => {
                let has_lost_link = interface.link.take_if(|link| !exists(link)).is_some();
                if has_lost_link && interface.kind == Kind::Macvlan {
                    return None;
                }
                // The interface's bridge is gone, so it is now attached to no network.
                interface.loose |= has_lost_link;
                if has_lost_link {
                    for line in lines {
                        let link = numbered(line).filter(|(_, setting)| is_link(setting));
                        if let Some(number) = link.map(|(number, _)| number) {
                            *line = format!("lxc.net.{number}.veth.mode = bridge");
                        }
                    }
                }
            }
            Device::Interface(_) | Device::Rule(_) | Device::Proxy(_) => {}
        }
        Some(self)
    }
}

impl Parts {
    pub(crate) fn of(config: &str) -> Self {
        let mut parts = Parts::default();
        // The name comment and the hook precede their device.
        let mut name = None;
        let mut hook = None;
        let mut lines = config.lines();
        for line in lines.by_ref().take_while(|line| *line != RAW) {
            let (key, value) = line.split_once(" = ").unwrap_or((line, ""));
            let mut own = vec![line.to_owned()];
            let device = match (key, numbered(line)) {
                (DEVICE, _) => {
                    name = Some(value.to_owned());
                    continue;
                }
                (HOOK, _) => {
                    hook = Some(value.to_owned());
                    continue;
                }
                (_, Some((_, setting))) => {
                    let new = setting.strip_prefix("type = ").and_then(Interface::of_type);
                    let Some(new) = new else {
                        parts.add_setting(line, setting);
                        continue;
                    };
                    if let Some(hook) = &hook {
                        own.insert(0, format!("{HOOK} = {hook}"));
                    }
                    // The MTU comes from the hook. Configs of earlier releases have LXC's `mtu` key instead.
                    let mtu = hook.as_deref().and_then(mtu::of_hook).map(str::to_owned);
                    let hook = hook.take();
                    let hook = if mtu.is_none() { hook } else { None };
                    Some(Device::Interface(Interface { mtu, hook, ..new }))
                }
                ("lxc.mount.entry", None) => disk(value).map(Device::Disk),
                (_, None) if control(key) == Some("devices.allow") => Some(Device::Rule(value.to_owned())),
                (_, None) => key
                    .strip_prefix(PROXY)
                    .map(|device| Device::Proxy(Proxy { device: device.to_owned(), settings: value.to_owned() })),
            };
            match device {
                Some(device) => parts.devices.push(Entry { name: name.take(), device, lines: own }),
                None if is_limit(key) => parts.limits.append(&mut own),
                None => parts.start.append(&mut own),
            }
        }
        // A hook that no interface follows sets the weights.
        parts.limits.extend(hook.map(|hook| format!("{HOOK} = {hook}")));
        parts.raw = lines.map(str::to_owned).collect();
        parts
    }

    /// Adds a setting to the last interface. There is none in a guest without network.
    fn add_setting(&mut self, line: &str, setting: &str) {
        if let (Some(entry), Some((key, value))) = (self.devices.last_mut(), setting.split_once(" = "))
            && let Device::Interface(interface) = &mut entry.device
        {
            interface.set(key, value);
            entry.lines.push(line.to_owned());
        }
    }

    /// Whether an interface or a disk has no name, as in the config of a container started before release 0.1.0.
    pub(crate) fn has_unnamed_devices(&self) -> bool {
        let needs_name = |entry: &&Entry| matches!(entry.device, Device::Interface(_) | Device::Disk(_));
        self.devices.iter().filter(needs_name).any(|entry| entry.name.is_none())
    }

    /// Keeps the start-only settings of `current`.
    pub(crate) fn keep_start(&mut self, current: &Parts) {
        self.start.clone_from(&current.start);
        self.raw.clone_from(&current.raw);
        // Unnamed rules are the defaults of every privileged guest. Rules for its own devices have names.
        let is_general = |entry: &Entry| entry.name.is_none() && matches!(entry.device, Device::Rule(_));
        self.devices.retain(|entry| !is_general(entry));
        self.devices.extend(current.devices.iter().filter(|entry| is_general(entry)).cloned());
    }

    /// Reverts the `refused` limits to their values in `current`, or removes them if it has none.
    pub(crate) fn keep_limits(&mut self, current: &Parts, refused: &[Setting]) {
        let is_refused = |line: &String| refused.iter().any(|setting| is_for(line, setting));
        self.limits.retain(|line| !is_refused(line));
        self.limits.extend(current.limits.iter().filter(|line| is_refused(line)).cloned());
    }

    /// Returns the config.
    pub(crate) fn text(&self) -> String {
        let mut lines = self.start.clone();
        let mut numbers = BTreeSet::new();
        for entry in &self.devices {
            lines.extend(entry.name.iter().map(|name| format!("{DEVICE} = {name}")));
            let own = entry.lines.iter().find_map(|line| numbered(line)).map(|(number, _)| number);
            // Keep the number if possible: lines of `raw.lxc` may refer to it.
            let is_free = |number: &usize| !numbers.contains(number);
            let number = own.and_then(|own| std::iter::once(own).chain(0..).find(is_free)).unwrap_or_default();
            if own.is_some() {
                numbers.insert(number);
            }
            lines.extend(entry.lines.iter().map(|line| match numbered(line) {
                Some((_, setting)) => format!("lxc.net.{number}.{setting}"),
                None => line.clone(),
            }));
        }
        if numbers.is_empty() {
            lines.push("lxc.net.0.type = empty".to_owned());
        }
        // Limits follow the interfaces, so that the hook for weights is not parsed as an interface's hook.
        lines.extend(self.limits.iter().cloned());
        if !self.raw.is_empty() {
            lines.push(RAW.to_owned());
            lines.extend(self.raw.iter().cloned());
        }
        lines.join("\n") + "\n"
    }
}

/// Splits a line about an interface into the interface's number and the setting.
fn numbered(line: &str) -> Option<(usize, &str)> {
    let (number, setting) = line.strip_prefix("lxc.net.")?.split_once('.')?;
    Some((number.parse().ok()?, setting))
}

/// Whether a setting attaches an interface to a bridge.
fn is_link(setting: &str) -> bool {
    setting.starts_with("link = ") || setting.starts_with("script.up = ")
}

/// Returns the control file that a key is for.
fn control(key: &str) -> Option<&str> {
    CONTROL.iter().find_map(|section| key.strip_prefix(*section))
}

fn is_limit(key: &str) -> bool {
    control(key).is_some_and(|file| !file.starts_with("dir.") && !file.starts_with("devices."))
}

/// Whether a line is about this limit. All weights have one line, the hook.
fn is_for(line: &str, setting: &Setting) -> bool {
    let key = line.split_once(" = ").map_or(line, |(key, _)| key);
    control(key).map_or(setting.is_weight(), |file| file == setting.file)
}
