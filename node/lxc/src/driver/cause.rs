//! Explains from LXC's log why a guest did not start, in the terms of the guest's configuration.

use std::path::Path;

use basalt_driver::{Container, GuestSpec, LowLevelSettings, Syscalls};
use basalt_model::keys::instance::{
    LIMITS_KERNEL, LINUX_SYSCTL, RAW_APPARMOR, RAW_LXC, RAW_SECCOMP, SECURITY_SYSCALLS_ALLOW, SECURITY_SYSCALLS_DENY,
};

use crate::{device_file, staged};

/// Maps names in LXC's log to the user's devices and keys.
#[derive(Debug, Default)]
pub(super) struct ErrorExplanations {
    /// Fragments of LXC's error messages, each with its explanation.
    by_fragment: Vec<(String, String)>,
    architecture: String,
    /// Keys that can keep a guest from starting in ways that LXC does not explain.
    suspect_keys: Vec<&'static str>,
}

impl ErrorExplanations {
    /// `directory` is the guest's runtime directory.
    pub(super) fn for_guest(directory: &Path, guest: &GuestSpec, container: &Container) -> Self {
        let disks = guest.disks.iter().map(|disk| {
            let guest_path = disk.path.as_deref().unwrap_or("/");
            let device = &disk.device;
            let source_path = disk.source.display();
            let explanation = format!("device {device}: its source {source_path} cannot be mounted at {guest_path}");
            // LXC mounts the disk's source. If the disk has options that only the host can set, LXC instead mounts a
            // bind mount of the source that the host has prepared (a staging mount).
            let source = staged::mount_source(directory, disk).unwrap_or_else(|_| disk.source.clone());
            // LXC's message differs for an ID-mapped mount.
            let fragment = match disk.options.is_id_mapped {
                // As in: Failed to create detached recursive mount of 13/srv/data
                true => source.display().to_string(),
                false => format!("Failed to mount \"{}\"", source.display()),
            };
            (fragment, explanation)
        });
        let files = guest.device_files.iter().filter_map(|file| {
            let source = device_file::host_path(directory, container, file).ok()?;
            let explanation = format!("device {}: it cannot be mounted at {}", file.device, file.path);
            Some((format!("Failed to mount \"{}\"", source.display()), explanation))
        });
        let nics = guest.nics.iter().map(|nic| {
            (
                format!("\"{}\"", nic.host_interface_name),
                format!("device {}: its interface cannot be set up", nic.device),
            )
        });
        let describe_refusal = |key: String| format!("{key}: the kernel does not accept the value");
        let sysctls = guest.limits.sysctls.keys();
        let sysctls =
            sysctls.map(|name| (format!("sysctl parameters {name} "), describe_refusal(LINUX_SYSCTL.key_for(name))));
        let limits = guest.limits.rlimits.keys();
        let limits =
            limits.map(|name| (format!("Failed to set limit {name}"), describe_refusal(LIMITS_KERNEL.key_for(name))));
        ErrorExplanations {
            by_fragment: disks.chain(files).chain(nics).chain(sysctls).chain(limits).collect(),
            architecture: guest.architecture.clone(),
            suspect_keys: list_suspect_keys(&container.low_level, container.raw_lxc.is_some()),
        }
    }
}

/// Returns the low-level keys that may have caused a failure. `has_raw_lxc` means that `raw.lxc` is set.
fn list_suspect_keys(
    LowLevelSettings { syscalls, raw_apparmor: apparmor, .. }: &LowLevelSettings,
    has_raw_lxc: bool,
) -> Vec<&'static str> {
    let syscall_key = match syscalls {
        // `extra_rules` has the calls that the user denies besides the default list.
        Syscalls::Deny { extra_rules, .. } => (!extra_rules.is_empty()).then_some(SECURITY_SYSCALLS_DENY.name()),
        Syscalls::Allow(_) => Some(SECURITY_SYSCALLS_ALLOW.name()),
        Syscalls::Profile(_) => Some(RAW_SECCOMP.name()),
    };
    let apparmor_key = apparmor.is_some().then_some(RAW_APPARMOR.name());
    syscall_key.into_iter().chain(apparmor_key).chain(has_raw_lxc.then_some(RAW_LXC.name())).collect()
}

/// Finds the cause in LXC's log: its first error, as the others follow from it.
pub(super) fn explain_start_failure(log: &str, explanations: &ErrorExplanations) -> Option<String> {
    // Skip "Script exited", LXC's error for a failed hook script: the next error says which step ran the script.
    let error = log.lines().filter_map(error_text).find(|error| !error.starts_with("Script exited"))?;
    // An error has the form `REASON - STEP`, where the reason is the text of an errno, or else only `STEP`.
    let (reason, step) = error.split_once(" - ").unwrap_or(("", error));
    let bridge = step.strip_suffix("\", bridge interface doesn't exist").and_then(|step| step.rsplit('"').next());
    let reason_suffix = match (bridge, reason) {
        (Some(bridge), _) => format!(": this member has no bridge {bridge}"),
        (None, "") => String::new(),
        (None, _) => format!(": {reason}"),
    };
    if step.starts_with("Failed to exec \"/sbin/init\"") {
        return Some(match reason {
            "Exec format error" => format!(
                "the programs on its root disk are for another processor than that of this member: use an image for {}",
                explanations.architecture
            ),
            _ => format!("/sbin/init on its root disk cannot be run{reason_suffix}: use an image of a complete system"),
        });
    }
    if let Some((_, explanation)) =
        explanations.by_fragment.iter().find(|(fragment, _)| step.contains(fragment.as_str()))
    {
        return Some(format!("{explanation}{reason_suffix}"));
    }
    let hint = match &explanations.suspect_keys[..] {
        [] => String::new(),
        suspects => format!(" ({} may be the cause)", suspects.join(" or ")),
    };
    Some(format!("LXC {}{reason_suffix}{hint}", step.replacen("Failed to", "failed to", 1)))
}

/// The text of a line if it is an error: `lxc-start ID TIME ERROR  module - file:function:line - text`.
fn error_text(line: &str) -> Option<&str> {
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

    fn explanations_with_suspects(suspects: &[&'static str]) -> ErrorExplanations {
        let known = [
            ("Failed to mount \"/srv/data\"", "device data: its source cannot be mounted at /data"),
            ("\"bst1\"", "device eth0: its interface cannot be set up"),
            ("Failed to set limit nofile", "limits.kernel.nofile: the kernel does not accept the value"),
        ];
        let known = known.map(|(part, meaning)| (part.to_owned(), meaning.to_owned())).into();
        ErrorExplanations { by_fragment: known, architecture: "x86_64".into(), suspect_keys: suspects.to_vec() }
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
            assert_eq!(explain_start_failure(&log(error), &explanations_with_suspects(&[])).as_deref(), Some(reported));
        }
        let unknown = log("network - ../src/lxc/network.c:f:1 - Failed to parse mtu");
        let reported =
            |suspects: &[&'static str]| explain_start_failure(&unknown, &explanations_with_suspects(suspects)).unwrap();
        assert_eq!(reported(&["raw.lxc"]), "LXC failed to parse mtu (raw.lxc may be the cause)");
        assert!(reported(&["raw.seccomp", "raw.lxc"]).ends_with(" (raw.seccomp or raw.lxc may be the cause)"));
        assert_eq!(explain_start_failure("", &explanations_with_suspects(&["raw.lxc"])), None);
    }

    #[test]
    fn keys_that_lxc_does_not_name_are_suspects() {
        let with = |syscalls| LowLevelSettings { syscalls, ..LowLevelSettings::default() };
        assert_eq!(list_suspect_keys(&with(Syscalls::default()), false), Vec::<&str>::new());
        assert_eq!(list_suspect_keys(&with(Syscalls::Allow("read\n".into())), false), ["security.syscalls.allow"]);
        let denied = Syscalls::Deny { includes_default_list: true, extra_rules: "execve errno 1\n".into() };
        assert_eq!(list_suspect_keys(&with(denied), true), ["security.syscalls.deny", "raw.lxc"]);
        let rules =
            LowLevelSettings { raw_apparmor: Some("deny /** w,".into()), ..with(Syscalls::Profile("2\n".into())) };
        assert_eq!(list_suspect_keys(&rules, false), ["raw.seccomp", "raw.apparmor"]);
    }
}
