//! The LXC config file of one guest: a pure function of its spec and of facts about the host.
//!
//! User values are checked for line breaks, which would let a user add keys.

mod ids;
mod mount;
pub(crate) mod mtu;
mod network;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use basalt_driver::{Container, Error, GuestSpec, Syscalls};
use basalt_model::InstanceId;
use basalt_model::keys::instance::{RAW_APPARMOR, SECURITY_SYSCALLS_DENY_DEFAULT};

use crate::apparmor::Support;
use crate::cgroup::{Group, Layout, Setting, Version, start_settings};
use crate::init::Init;
use crate::proxy::Proxy;
use crate::{device_file, links, lxcfs, reboot, seccomp};
use ids::id_map_values;
use mount::{disk_entry, file_entry, format_mount_entry};
use network::add_interface;

/// Host facts that the config depends on.
#[derive(Debug, Clone)]
pub(crate) struct HostFacts {
    pub(crate) cgroup_layout: Layout,
    pub(crate) apparmor: Support,
    /// Whether the kernel can filter system calls.
    pub(crate) has_seccomp: bool,
    /// Host devices that guests get if they exist: fuse, tun.
    pub(crate) default_device_paths: Vec<PathBuf>,
    /// Directory in which lxcfs has its files while it runs.
    pub(crate) lxcfs_directory: PathBuf,
}

impl HostFacts {
    pub(crate) fn has_apparmor(&self) -> bool {
        self.apparmor != Support::None
    }
}

/// Facts about one guest that are not in its spec.
#[derive(Debug, Clone)]
pub(crate) struct GuestContext<'a> {
    /// The guest's runtime directory.
    pub(crate) runtime_directory: &'a Path,
    /// The path of the cgroup under which this member's guests have their groups.
    pub(crate) cgroup_prefix: &'a str,
    /// The guest's init system, which determines the signal that halts it.
    pub(crate) init: Init,
    /// Bridges that LXC cannot recognise. LXC looks them up in `/sys`, which may show a different network namespace
    /// from the one that this process is in.
    pub(crate) hidden_bridges: BTreeSet<String>,
}

/// Capabilities over the host's kernel that even a privileged container must not have.
const DROPPED_CAPABILITIES: &str = "mac_admin mac_override sys_time sys_module sys_rawio";

/// Comment line that precedes the lines of `raw.lxc`.
pub(crate) const RAW_LXC_MARKER: &str = "# raw.lxc";

/// The key of the comment line that precedes the lines for a device. Its value is the device's name.
pub(crate) const DEVICE_NAME_KEY: &str = "# device";

/// Beginning of the line that stores the settings of a proxy device. LXC ignores the line as a comment. The name of the
/// device follows.
pub(crate) const PROXY_KEY_PREFIX: &str = "# proxy.";

/// The device cgroup rules of a privileged container. They allow it to create any device file, and to use null, zero,
/// full, random, urandom, tty, console, ptmx, pseudo-terminals, fuse and tun, in this order. An unprivileged container
/// cannot create device files; its devices are mounted into its /dev instead.
const DEFAULT_DEVICE_RULES: [&str; 13] = [
    "c *:* m",
    "b *:* m",
    "c 1:3 rwm",
    "c 1:5 rwm",
    "c 1:7 rwm",
    "c 1:8 rwm",
    "c 1:9 rwm",
    "c 5:0 rwm",
    "c 5:1 rwm",
    "c 5:2 rwm",
    "c 136:* rwm",
    "c 10:229 rwm",
    "c 10:200 rwm",
];

/// The directory with the socket of the guest API (`/dev/lxd/sock`), relative to the guest's runtime directory.
pub(crate) const API_DIRECTORY: &str = "api";
/// The paths at which `API_DIRECTORY` is mounted in the guest.
const API_MOUNT_POINTS: [&str; 2] = ["dev/lxd", "dev/incus"];

/// Mount option for an id-mapped mount: file owners on disk appear as the same numeric IDs in the guest.
pub(crate) const IDMAP_OPTION: &str = "idmap=container";

/// A rendered config, without the parts that the host or LXC cannot provide.
#[derive(Debug, Default)]
pub(crate) struct Config {
    pub(crate) text: String,
    /// The omitted parts, with the reasons.
    pub(crate) refused_sections: Vec<(Section, Error)>,
}

/// A part of a config. Each is applied to a running guest independently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Section {
    /// Settings that take effect only at a start.
    StartOnly,
    Limits,
    /// The device of this name.
    Device(String),
}

/// Renders the whole file.
pub(crate) fn render(guest: &GuestSpec, context: &GuestContext<'_>, host: &HostFacts) -> Result<Config, Error> {
    let mut config = Config::default();
    let container = guest.container()?;
    config.add(Section::StartOnly, |config| {
        check_host_security_features(guest, container, host)?;
        add_base_settings(config, guest, container, context)?;
        add_isolation(config, container, context, host)?;
        add_cgroups_and_kernel_limits(config, guest, context)
    });
    if container.privileged {
        config.add(Section::StartOnly, |config| add_default_device_rules(config, host));
    }
    let limits = start_settings(&guest.limits, &host.cgroup_layout).unwrap_or_else(|error| {
        config.refused_sections.push((Section::Limits, Error::Host(error.to_string())));
        Vec::new()
    });
    for limit in limits.iter().filter(|limit| !limit.is_weight()) {
        let key = format!("{}.{}", cgroup_key_prefix(limit.version), limit.file);
        config.add(Section::Limits, |config| limit.value.lines().try_for_each(|line| config.set(&key, line)));
    }
    add_devices(&mut config, guest, container, context, host);
    config.add(Section::Limits, |config| add_weights_hook(config, &limits, guest.id, context, host));
    config.add(Section::StartOnly, |config| add_environment(config, container));
    if let Some(raw_lxc) = &container.raw_lxc {
        // `raw.lxc` comes last, so that it overrides the rest. The administrator sets it, and LXC itself checks it.
        config.text.push_str(&format!("{RAW_LXC_MARKER}\n{}\n", raw_lxc.trim_end()));
    }
    Ok(config)
}

/// Refuses a container whose configuration needs seccomp or AppArmor, if the host lacks that feature.
fn check_host_security_features(guest: &GuestSpec, container: &Container, host: &HostFacts) -> Result<(), Error> {
    let low_level = &container.low_level;
    let no_filter = Syscalls::Deny { includes_default_list: false, extra_rules: String::new() };
    let reason = if !host.has_seccomp && (low_level.syscalls != no_filter || low_level.denies_compat_syscalls) {
        format!(
            "this host cannot filter system calls: use a kernel with seccomp filters, or remove the syscall rules and \
             set {SECURITY_SYSCALLS_DENY_DEFAULT}=false"
        )
    } else if low_level.raw_apparmor.is_some() && !host.has_apparmor() {
        format!(
            "{RAW_APPARMOR}: this host has no AppArmor: enable it and install the package apparmor, or unset the key"
        )
    } else if guest.architecture == "i686" && seccomp::blocks_vsock_without_apparmor(low_level, host.has_apparmor()) {
        format!(
            "without AppArmor, this host cannot keep a 32-bit container from its VMs: enable it and install the package \
             apparmor, or set {SECURITY_SYSCALLS_DENY_DEFAULT}=false for a container that you trust"
        )
    } else {
        return Ok(());
    };
    Err(Error::Unsupported(reason))
}

fn add_base_settings(
    config: &mut Config,
    guest: &GuestSpec,
    container: &Container,
    context: &GuestContext<'_>,
) -> Result<(), Error> {
    let runtime_file = |name: &str| context.runtime_directory.join(name).to_string_lossy().into_owned();
    config.text.push_str("# Written by Basalt before each start.\n");
    config.set("lxc.uts.name", &guest.hostname)?;
    config.set("lxc.arch", &guest.architecture)?;
    config.set("lxc.rootfs.path", &format!("dir:{}", container.root.path.to_string_lossy()))?;
    // With an `on_disk_id_map`, the file owners were already shifted on disk, so the root needs no id-mapped mount.
    if container.id_map.is_some() && container.root.on_disk_id_map.is_none() {
        config.set("lxc.rootfs.options", IDMAP_OPTION)?;
    }
    config.set("lxc.signal.halt", context.init.halt_signal())?;
    config.set("lxc.hook.post-stop", reboot::POST_STOP_HOOK)?;
    config.set("lxc.autodev", "1")?;
    config.set("lxc.tty.max", "0")?;
    config.set("lxc.pty.max", "1024")?;
    config.set("lxc.console.buffer.size", "128kB")?;
    config.set("lxc.console.logfile", &runtime_file("console.log"))?;
    config.set("lxc.console.size", "128kB")?;
    config.set("lxc.console.rotate", "1")
}

fn add_isolation(
    config: &mut Config,
    container: &Container,
    context: &GuestContext<'_>,
    host: &HostFacts,
) -> Result<(), Error> {
    match container.id_map {
        Some(map) => {
            for line in id_map_values(map, &container.low_level.host_ids) {
                config.set("lxc.idmap", &line)?;
            }
        }
        None if container.privileged => {}
        None => return Err(Error::Unsupported("an unprivileged container needs an id map".into())),
    }
    // In a privileged container, /proc and /sys control the host's kernel, so they are only partly writable.
    let kernel_fs_mode = if container.privileged { "mixed" } else { "rw" };
    config.set("lxc.mount.auto", &format!("proc:{kernel_fs_mode} sys:{kernel_fs_mode} cgroup:mixed"))?;
    let lxcfs_files = lxcfs::files_to_mount(&host.lxcfs_directory);
    if container.nesting || (!container.privileged && !lxcfs_files.is_empty()) {
        // The kernel lets an unprivileged container mount proc or sysfs only if it already has a mount of that file
        // system in which no file is covered by another mount. The mounts of lxcfs do cover some files.
        config.set("lxc.mount.entry", "proc dev/.lxc/proc proc create=dir,optional 0 0")?;
        config.set("lxc.mount.entry", "sys dev/.lxc/sys sysfs create=dir,optional 0 0")?;
    }
    for file in lxcfs_files {
        // The mount is optional, because lxcfs may exit before the guest starts.
        config
            .set("lxc.mount.entry", &format_mount_entry(&host.lxcfs_directory.join(&file), &file, "bind,optional"))?;
    }
    config.set("lxc.cap.drop", DROPPED_CAPABILITIES)?;
    if host.has_seccomp {
        config.set("lxc.seccomp.profile", &context.runtime_directory.join("seccomp").to_string_lossy())?;
        // Without this key, LXC silently skips the profile if it has inherited a filter, such as that of the agent's
        // systemd unit. The key allows the guest nothing more, because seccomp filters accumulate.
        config.set("lxc.seccomp.allow_nesting", "1")?;
    }
    host.apparmor.settings(container).into_iter().try_for_each(|(key, value)| config.set(key, value))
}

fn add_cgroups_and_kernel_limits(
    config: &mut Config,
    guest: &GuestSpec,
    context: &GuestContext<'_>,
) -> Result<(), Error> {
    let group = format!("{}/{}", context.cgroup_prefix, guest.id);
    config.set("lxc.cgroup.dir.monitor", &format!("{group}/monitor"))?;
    config.set("lxc.cgroup.dir.container", &format!("{group}/payload"))?;
    config.set("lxc.cgroup.dir.monitor.pivot", &format!("{group}/pivot"))?;
    for (name, value) in &guest.limits.rlimits {
        config.set(&format!("lxc.prlimit.{name}"), value)?;
    }
    for (name, value) in &guest.limits.sysctls {
        config.set(&format!("lxc.sysctl.{name}"), value)?;
    }
    Ok(())
}

/// Adds the device cgroup rules that every privileged container has.
fn add_default_device_rules(config: &mut Config, host: &HostFacts) -> Result<(), Error> {
    let key_prefix = device_rule_key_prefix(host);
    config.set(&format!("{key_prefix}.devices.deny"), "a")?;
    DEFAULT_DEVICE_RULES.iter().try_for_each(|device| config.set(&format!("{key_prefix}.devices.allow"), device))
}

/// Returns the key prefix for device rules. If no hierarchy has a `devices` controller, the host uses cgroup v2, where
/// LXC loads a BPF program instead.
fn device_rule_key_prefix(host: &HostFacts) -> &'static str {
    cgroup_key_prefix(host.cgroup_layout.version("devices").unwrap_or(Version::V2))
}

/// Adds the guest's devices other than its root disk. A device that fails does not affect the others.
fn add_devices(
    config: &mut Config,
    guest: &GuestSpec,
    container: &Container,
    context: &GuestContext<'_>,
    host: &HostFacts,
) {
    if guest.nics.is_empty() {
        config.add(Section::StartOnly, |config| config.set("lxc.net.0.type", "empty"));
    }
    for (n, nic) in guest.nics.iter().enumerate() {
        config.add_device(&nic.device, |config| add_interface(config, n, nic, context));
    }
    for device in &host.default_device_paths {
        let entry = format_mount_entry(device, &device.to_string_lossy(), "bind,create=file,optional");
        config.add(Section::StartOnly, |config| config.set("lxc.mount.entry", &entry));
    }
    for mount_point in API_MOUNT_POINTS {
        // Optional: a missing API directory must not keep the container from starting.
        let entry = format_mount_entry(
            &context.runtime_directory.join(API_DIRECTORY),
            mount_point,
            "bind,ro,create=dir,optional",
        );
        config.add(Section::StartOnly, |config| config.set("lxc.mount.entry", &entry));
    }
    let mut disks: Vec<_> = guest.disks.iter().collect();
    let root = &container.root.path;
    // Mount parents first: otherwise a disk could hide another one below its path.
    disks.sort_by_cached_key(|disk| disk.path.as_ref().map(|path| links::resolve_in_root(root, Path::new(path))));
    for disk in disks {
        config.add_device(&disk.device, |config| {
            config.set("lxc.mount.entry", &disk_entry(context.runtime_directory, guest, disk)?)
        });
    }
    for file in &guest.device_files {
        config.add_device(&file.device, |config| {
            let source = device_file::host_path(context.runtime_directory, container, file)?;
            config.set("lxc.mount.entry", &file_entry(guest, &source, file)?)
        });
        if container.privileged {
            let key = format!("{}.devices.allow", device_rule_key_prefix(host));
            config.add_device(&file.device, |config| config.set(&key, &device_file::cgroup_rule(file)));
        }
    }
    for proxy in &guest.proxies {
        config.add(Section::Device(proxy.device.clone()), |config| {
            let Proxy { device, settings_json: settings } = Proxy::new(proxy)?;
            config.set(&format!("{PROXY_KEY_PREFIX}{device}"), &settings)
        });
    }
    let missing_devices =
        guest.missing_devices.iter().map(|(name, reason)| (Section::Device(name.clone()), Error::Host(reason.clone())));
    config.refused_sections.extend(missing_devices);
}

/// Adds a start hook that sets the CPU and disk weights on the instance's cgroup. LXC does not configure that group,
/// only the groups below it. The hook must follow the interfaces in the file: when this crate reads the file back,
/// `ConfigParts::parse` treats a hook before an interface as part of that interface.
fn add_weights_hook(
    config: &mut Config,
    limits: &[Setting],
    id: InstanceId,
    context: &GuestContext<'_>,
    host: &HostFacts,
) -> Result<(), Error> {
    let group = Group::new(&host.cgroup_layout, context.cgroup_prefix, &id.to_string());
    let weights = limits.iter().filter(|limit| limit.is_weight());
    let commands = weights.filter_map(|weight| {
        let path = group.setting_path(weight)?;
        let file = path.display();
        let write_command = format!("echo {} > {file}", weight.value);
        // The kernel may not support disk weights, and then lacks their control file.
        Some(if weight.is_disk_weight() { format!("test ! -e {file} || {write_command}") } else { write_command })
    });
    let commands: Vec<String> = commands.collect();
    match commands.is_empty() {
        true => Ok(()),
        // `#` hides the arguments that LXC appends.
        false => config.set("lxc.hook.start-host", &format!("/bin/sh -ec '{}' #", commands.join("; "))),
    }
}

fn add_environment(config: &mut Config, container: &Container) -> Result<(), Error> {
    for (key, value) in &container.environment {
        if key.is_empty() || key.contains('=') {
            return Err(Error::Unsupported(format!("environment.{key}: not a valid variable name")));
        }
        // The value is quoted, because LXC would otherwise strip trailing blanks. LXC removes the quotes.
        config.set("lxc.environment", &format!("\"{key}={value}\""))?;
    }
    Ok(())
}

fn cgroup_key_prefix(version: Version) -> &'static str {
    match version {
        Version::V1 => "lxc.cgroup",
        Version::V2 => "lxc.cgroup2",
    }
}

impl Config {
    /// Returns the text, or the first error if any part was omitted.
    pub(crate) fn into_text_if_complete(self) -> Result<String, Error> {
        match self.refused_sections.into_iter().next() {
            Some((_, error)) => Err(error),
            None => Ok(self.text),
        }
    }

    /// Adds lines, or none of them if one is refused.
    fn add(&mut self, section: Section, add_lines: impl FnOnce(&mut Self) -> Result<(), Error>) {
        let old_length = self.text.len();
        if let Err(error) = add_lines(self) {
            self.text.truncate(old_length);
            self.refused_sections.push((section, error));
        }
    }

    /// Like [`Self::add`], preceded by a comment with the device's name.
    fn add_device(&mut self, name: &str, add_lines: impl FnOnce(&mut Self) -> Result<(), Error>) {
        self.add(Section::Device(name.to_owned()), |config| {
            config.set(DEVICE_NAME_KEY, name)?;
            add_lines(config)
        });
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), Error> {
        if key.contains(['\n', '\r', '\0']) || value.contains(['\n', '\r', '\0']) {
            return Err(Error::Unsupported(format!("{key}: {value:?} contains a line break")));
        }
        writeln!(self.text, "{key} = {value}").map_err(|error| Error::Host(error.to_string()))
    }
}

#[cfg(test)]
mod tests;
