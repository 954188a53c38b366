//! Validation of `raw.lxc`, which holds lines for LXC's configuration file. An unknown key prevents the container from
//! starting. Only the keys are checked here; LXC checks the values.

/// The keys of lxc.container.conf(5), without the prefix `lxc.`. The bare keys `hook` and `net` are valid too: with an
/// empty value, they clear all hooks or networks that earlier lines have set.
const KEYS: &[&str] = &[
    "apparmor.allow_incomplete",
    "apparmor.allow_nesting",
    "apparmor.profile",
    "apparmor.raw",
    "arch",
    "autodev",
    "autodev.tmpfs.size",
    "cap.drop",
    "cap.keep",
    "console.buffer.size",
    "console.logfile",
    "console.path",
    "console.rotate",
    "console.size",
    "environment",
    "environment.hooks",
    "environment.runtime",
    "ephemeral",
    "execute.cmd",
    "group",
    "hook",
    "hook.autodev",
    "hook.clone",
    "hook.destroy",
    "hook.mount",
    "hook.post-stop",
    "hook.pre-mount",
    "hook.pre-start",
    "hook.start",
    "hook.start-host",
    "hook.stop",
    "hook.version",
    "idmap",
    "include",
    "init.cmd",
    "init.cwd",
    "init.gid",
    "init.groups",
    "init.uid",
    "keyring.session",
    "log.file",
    "log.level",
    "log.syslog",
    "monitor.signal.pdeath",
    "monitor.unshare",
    "mount.auto",
    "mount.entry",
    "mount.fstab",
    "namespace.clone",
    "namespace.keep",
    "net",
    "no_new_privs",
    "pty.max",
    "rootfs.managed",
    "rootfs.mount",
    "rootfs.options",
    "rootfs.path",
    "sched.core",
    "seccomp.allow_nesting",
    "seccomp.notify.cookie",
    "seccomp.notify.proxy",
    "seccomp.profile",
    "selinux.context",
    "selinux.context.keyring",
    "signal.halt",
    "signal.reboot",
    "signal.stop",
    "start.auto",
    "start.delay",
    "start.order",
    "time.offset.boot",
    "time.offset.monotonic",
    "tty.dir",
    "tty.max",
    "uts.name",
];

/// Prefixes of keys that continue with a name, such as `lxc.cgroup2.memory.max` and `lxc.net.0.type`.
const FAMILIES: &[&str] = &["cgroup.", "cgroup2.", "namespace.share.", "net.", "prlimit.", "proc.", "sysctl."];

/// Checks that every line is a comment, or sets a key that LXC knows.
pub(super) fn check(text: &str) -> Result<(), String> {
    let lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    for (line, number) in lines {
        let Some((key, _)) = line.split_once('=') else {
            return Err(format!("line {number}: {line:?} is not of the form KEY = VALUE"));
        };
        let key = key.trim_end();
        if !key.strip_prefix("lxc.").is_some_and(is_known) {
            return Err(format!("line {number}: LXC has no key {key:?}, see lxc.container.conf(5)"));
        }
    }
    Ok(())
}

fn is_known(key: &str) -> bool {
    let is_in_family = |family: &&str| key.strip_prefix(*family).is_some_and(|rest| !rest.is_empty());
    KEYS.contains(&key) || FAMILIES.iter().any(is_in_family)
}
