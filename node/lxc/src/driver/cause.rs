//! Why LXC did not start a guest, in the terms of the guest's configuration.

use std::path::Path;

use basalt_driver::{Container, GuestSpec, LowLevel, Syscalls};
use basalt_model::keys::instance::{
    LIMITS_KERNEL, LINUX_SYSCTL, RAW_APPARMOR, RAW_LXC, RAW_SECCOMP, SECURITY_SYSCALLS_ALLOW, SECURITY_SYSCALLS_DENY,
};

use crate::{device_file, staged};

/// Maps names in LXC's log to the user's devices and keys.
#[derive(Debug, Default)]
pub(super) struct Terms {
    /// Fragments of LXC's error messages, each with its explanation.
    known: Vec<(String, String)>,
    architecture: String,
    /// Keys that can keep a guest from starting in ways that LXC does not explain.
    suspects: Vec<&'static str>,
}

impl Terms {
    /// `directory` is the guest's runtime directory.
    pub(super) fn of(directory: &Path, guest: &GuestSpec, container: &Container) -> Self {
        let disks = guest.disks.iter().map(|disk| {
            let inside = disk.path.as_deref().unwrap_or("/");
            let device = &disk.device;
            let from = disk.source.display();
            let meaning = format!("device {device}: its source {from} cannot be mounted at {inside}");
            let source = staged::source(directory, disk).unwrap_or_else(|_| disk.source.clone());
            let part = match disk.options.shift {
                // As in: Failed to create detached recursive mount of 13/srv/data
                true => source.display().to_string(),
                false => format!("Failed to mount \"{}\"", source.display()),
            };
            (part, meaning)
        });
        let files = guest.device_files.iter().filter_map(|file| {
            let source = device_file::path(directory, container, file).ok()?;
            let meaning = format!("device {}: it cannot be mounted at {}", file.device, file.path);
            Some((format!("Failed to mount \"{}\"", source.display()), meaning))
        });
        let nics = guest.nics.iter().map(|nic| {
            (format!("\"{}\"", nic.host_name), format!("device {}: its interface cannot be set up", nic.device))
        });
        let refused = |key: String| format!("{key}: the kernel does not accept the value");
        let sysctls = guest.limits.sysctls.keys();
        let sysctls = sysctls.map(|name| (format!("sysctl parameters {name} "), refused(LINUX_SYSCTL.with(name))));
        let limits = guest.limits.rlimits.keys();
        let limits = limits.map(|name| (format!("Failed to set limit {name}"), refused(LIMITS_KERNEL.with(name))));
        Terms {
            known: disks.chain(files).chain(nics).chain(sysctls).chain(limits).collect(),
            architecture: guest.architecture.clone(),
            suspects: suspects(&container.low_level, container.raw.is_some()),
        }
    }
}

/// Returns the low-level keys that may have caused a failure. `raw` means that `raw.lxc` is set.
fn suspects(LowLevel { syscalls, apparmor, .. }: &LowLevel, raw: bool) -> Vec<&'static str> {
    let calls = match syscalls {
        Syscalls::Deny { more, .. } => (!more.is_empty()).then_some(SECURITY_SYSCALLS_DENY.name()),
        Syscalls::Allow(_) => Some(SECURITY_SYSCALLS_ALLOW.name()),
        Syscalls::Profile(_) => Some(RAW_SECCOMP.name()),
    };
    let rules = apparmor.is_some().then_some(RAW_APPARMOR.name());
    calls.into_iter().chain(rules).chain(raw.then_some(RAW_LXC.name())).collect()
}

/// Finds the cause in LXC's log: its first error, as the others follow from it.
pub(super) fn cause(log: &str, terms: &Terms) -> Option<String> {
    // Skip "Script exited": the next error says which step the script belonged to.
    let error = log.lines().filter_map(message).find(|error| !error.starts_with("Script exited"))?;
    // The system's reason comes first, if there is one.
    let (reason, step) = error.split_once(" - ").unwrap_or(("", error));
    let bridge = step.strip_suffix("\", bridge interface doesn't exist").and_then(|step| step.rsplit('"').next());
    let because = match (bridge, reason) {
        (Some(bridge), _) => format!(": this member has no bridge {bridge}"),
        (None, "") => String::new(),
        (None, _) => format!(": {reason}"),
    };
    if step.starts_with("Failed to exec \"/sbin/init\"") {
        return Some(match reason {
            "Exec format error" => format!(
                "the programs on its root disk are for another processor than that of this member: use an image for {}",
                terms.architecture
            ),
            _ => format!("/sbin/init on its root disk cannot be run{because}: use an image of a complete system"),
        });
    }
    if let Some((_, meaning)) = terms.known.iter().find(|(part, _)| step.contains(part.as_str())) {
        return Some(format!("{meaning}{because}"));
    }
    let hint = match &terms.suspects[..] {
        [] => String::new(),
        suspects => format!(" ({} may be the cause)", suspects.join(" or ")),
    };
    Some(format!("LXC {}{because}{hint}", step.replacen("Failed to", "failed to", 1)))
}

/// The text of a line if it is an error: `lxc-start ID TIME ERROR  module - file:function:line - text`.
fn message(line: &str) -> Option<&str> {
    line.split_once(" ERROR ")?.1.splitn(3, " - ").nth(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What LXC 5.0 writes when a start fails, with `error` as the cause.
    fn log(error: &str) -> String {
        let head = "lxc-start 3f6a1c52-7d0b-4a57-9d5e-0d3a6b7f2c11 20240611093012.417";
        format!(
            "{head} WARN     conf - ../src/lxc/conf.c:lxc_setup_devpts_child:1610 - Invalid argument - Failed to x\n\
             {head} ERROR    {error}\n\
             {head} ERROR    start - ../src/lxc/start.c:do_start:1272 - Failed to setup container \"3f6a1c52\"\n\
             {head} ERROR    sync - ../src/lxc/sync.c:sync_wait:34 - An error occurred in another process (expected \
             sequence number 4)\n\
             {head} ERROR    start - ../src/lxc/start.c:__lxc_start:2107 - Failed to spawn container \"3f6a1c52\"\n"
        )
    }

    fn terms(suspects: &[&'static str]) -> Terms {
        let known = [
            ("Failed to mount \"/srv/data\"", "device data: its source cannot be mounted at /data"),
            ("\"bst1\"", "device eth0: its interface cannot be set up"),
            ("Failed to set limit nofile", "limits.kernel.nofile: the kernel does not accept the value"),
        ];
        let known = known.map(|(part, meaning)| (part.to_owned(), meaning.to_owned())).into();
        Terms { known, architecture: "x86_64".into(), suspects: suspects.to_vec() }
    }

    #[test]
    fn a_failed_start_names_what_the_user_can_change() {
        for (error, reported) in [
            (
                "conf - ../src/lxc/conf.c:mount_entry:2446 - No such file or directory - Failed to mount \"/srv/data\" \
                 on \"/usr/lib/x86_64-linux-gnu/lxc/rootfs/data\"",
                "device data: its source cannot be mounted at /data: No such file or directory",
            ),
            (
                "network - ../src/lxc/network.c:netdev_configure_server_veth:711 - No such file or directory - Failed \
                 to attach \"bst1\" to bridge \"br0\", bridge interface doesn't exist",
                "device eth0: its interface cannot be set up: this member has no bridge br0",
            ),
            (
                "conf - ../src/lxc/conf.c:setup_resource_limits:3361 - Operation not permitted - Failed to set limit \
                 nofile",
                "limits.kernel.nofile: the kernel does not accept the value: Operation not permitted",
            ),
            (
                "start - ../src/lxc/start.c:start:2197 - No such file or directory - Failed to exec \"/sbin/init\"",
                "/sbin/init on its root disk cannot be run: No such file or directory: use an image of a complete system",
            ),
            (
                "start - ../src/lxc/start.c:start:2197 - Exec format error - Failed to exec \"/sbin/init\"",
                "the programs on its root disk are for another processor than that of this member: use an image for \
                 x86_64",
            ),
            (
                "conf - ../src/lxc/conf.c:lxc_setup:4375 - Failed to setup mount entries",
                "LXC failed to setup mount entries",
            ),
        ] {
            assert_eq!(cause(&log(error), &terms(&[])).as_deref(), Some(reported));
        }
        let unknown = log("network - ../src/lxc/network.c:f:1 - Failed to parse mtu");
        let reported = |suspects: &[&'static str]| cause(&unknown, &terms(suspects)).unwrap();
        assert_eq!(reported(&["raw.lxc"]), "LXC failed to parse mtu (raw.lxc may be the cause)");
        assert!(reported(&["raw.seccomp", "raw.lxc"]).ends_with(" (raw.seccomp or raw.lxc may be the cause)"));
        assert_eq!(cause("", &terms(&["raw.lxc"])), None);
    }

    #[test]
    fn keys_that_lxc_does_not_name_are_suspects() {
        let with = |syscalls| LowLevel { syscalls, ..LowLevel::default() };
        assert_eq!(suspects(&with(Syscalls::default()), false), Vec::<&str>::new());
        assert_eq!(suspects(&with(Syscalls::Allow("read\n".into())), false), ["security.syscalls.allow"]);
        let denied = Syscalls::Deny { default: true, more: "execve errno 1\n".into() };
        assert_eq!(suspects(&with(denied), true), ["security.syscalls.deny", "raw.lxc"]);
        let rules = LowLevel { apparmor: Some("deny /** w,".into()), ..with(Syscalls::Profile("2\n".into())) };
        assert_eq!(suspects(&rules, false), ["raw.seccomp", "raw.apparmor"]);
    }
}
