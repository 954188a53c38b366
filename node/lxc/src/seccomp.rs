//! Generates the seccomp profile of a container, in version 2 of LXC's format. `lxc-start` translates the profile for
//! every architecture whose programs the kernel can run.
//!
//! LXC has no setting for `security.syscalls.deny_compat`, which denies the system calls of other architectures. LXC
//! applies each rule to all architectures, whichever section of the profile it is in. But it queries the kernel for the
//! host architecture (uname(2)). On a 32-bit host, it translates the profile only for the architecture that LXC itself
//! is built for, and the kernel kills any process that makes a system call of another architecture. So, to implement
//! that key, LXC's programs run with the personality(2) of a 32-bit host. The guest does not inherit it: `lxc.arch`
//! sets the guest's personality.

use std::path::Path;

use basalt_driver::{LowLevelSettings, Syscalls};
use basalt_runtime::{Invocation, fs};

use crate::record::Directory;

/// Calls that no container needs, not even a privileged one: they act on the host's kernel, or reach files outside the
/// container's mounts.
const DEFAULT_DENY_RULES: &str = "\
reject_force_umount
[all]
# Another kernel, or code in this one.
kexec_load errno 1
kexec_file_load errno 1
init_module errno 1
finit_module errno 1
delete_module errno 1
# Opens files by number, past every mount and path check.
open_by_handle_at errno 1
# AF_VSOCK, which reaches the host's VMs from any network namespace. The kernel ignores the upper half of the argument.
socket errno 1 [0,40,SCMP_CMP_MASKED_EQ,0xffffffff]
# The host's swap and process accounting.
swapon errno 1
swapoff errno 1
acct errno 1
";

/// Denies io_uring, whose operations can create sockets without passing through seccomp. Programs get `ENOSYS` (38),
/// and fall back to ordinary system calls.
const DENY_IO_URING_RULE: &str = "io_uring_setup errno 38\n";

/// The line that marks a profile as allowing only the system calls of the guest's own architecture. LXC ignores it as a
/// comment; [`lxc_command`] looks for it to choose the personality.
const NATIVE_CALLS_MARKER: &str = "# Only calls of the guest's own architecture.";
/// Runs a program as if on another architecture.
const SETARCH: &str = "/usr/bin/setarch";

/// Whether a container has the default rules, which deny vsock. LXC skips that rule for 32-bit programs.
pub(crate) fn denies_vsock(settings: &LowLevelSettings) -> bool {
    matches!(settings.syscalls, Syscalls::Deny { includes_default_list: true, .. })
}

/// Whether only seccomp blocks a container's access to vsock. Then the filter must also deny the ways around its rule:
/// io_uring, and 32-bit x86 system calls, whose socketcall(2) passes the address family in memory that a filter cannot
/// read.
pub(crate) fn blocks_vsock_without_apparmor(settings: &LowLevelSettings, has_apparmor: bool) -> bool {
    denies_vsock(settings) && !has_apparmor
}

/// Returns the profile of a container.
pub(crate) fn profile(settings: &LowLevelSettings, has_apparmor: bool) -> String {
    let is_only_vsock_barrier = blocks_vsock_without_apparmor(settings, has_apparmor);
    let denies_compat = settings.denies_compat_syscalls || (is_only_vsock_barrier && cfg!(target_arch = "x86_64"));
    let native_marker = if denies_compat { format!("{NATIVE_CALLS_MARKER}\n") } else { String::new() };
    match &settings.syscalls {
        Syscalls::Deny { extra_rules, .. } if is_only_vsock_barrier => {
            format!("2\ndenylist\n{native_marker}{DEFAULT_DENY_RULES}{DENY_IO_URING_RULE}{extra_rules}")
        }
        Syscalls::Deny { includes_default_list: true, extra_rules } => {
            format!("2\ndenylist\n{native_marker}{DEFAULT_DENY_RULES}{extra_rules}")
        }
        Syscalls::Deny { includes_default_list: false, extra_rules } => {
            format!("2\ndenylist\n{native_marker}[all]\n{extra_rules}")
        }
        Syscalls::Allow(rules) => format!("2\nallowlist\n{native_marker}[all]\n{rules}"),
        Syscalls::Profile(profile) => profile.clone(),
    }
}

/// Returns the command that runs `program`, a program of LXC, with the personality that the profile in the guest's
/// runtime `directory` needs.
pub(crate) fn lxc_command(directory: &Directory, program: &Path) -> Invocation {
    let program = program.to_string_lossy();
    let profile = fs::read_to_string(directory.file("seccomp")).unwrap_or_default();
    if profile.lines().any(|line| line == NATIVE_CALLS_MARKER) {
        Invocation::new(SETARCH).arg("linux32").arg(program)
    } else {
        Invocation::new(program)
    }
}

/// Returns the shell equivalent of [`lxc_command`]. The script reads the profile in the directory `$folder`, and sets
/// `$as` to the prefix for the command in `exec $as COMMAND`. The script runs when the guest reboots, as a child of
/// LXC's monitor. It may therefore have inherited a 32-bit personality, which it resets if the profile does not need
/// it.
pub(crate) fn personality_script() -> String {
    format!(
        r#"as=
if grep -qxF "{NATIVE_CALLS_MARKER}" "$folder/seccomp"; then as='{SETARCH} linux32'
elif [ "$(uname -m)" = i686 ]; then as='{SETARCH} linux64'; fi
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_can_have_other_rules() {
        let profile = |syscalls| profile(&LowLevelSettings { syscalls, ..LowLevelSettings::default() }, true);
        let more = "keyctl errno 38\n".to_owned();
        let default = profile(Syscalls::default());
        assert!(
            default.starts_with("2\ndenylist\nreject_force_umount\n[all]\n") && default.ends_with("acct errno 1\n")
        );
        let all = Syscalls::Deny { includes_default_list: true, extra_rules: more.clone() };
        assert_eq!(profile(all), format!("{default}{more}"));
        assert_eq!(
            profile(Syscalls::Deny { includes_default_list: false, extra_rules: more }),
            "2\ndenylist\n[all]\nkeyctl errno 38\n"
        );
        assert_eq!(profile(Syscalls::Allow("read\n".into())), "2\nallowlist\n[all]\nread\n");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "only a shell can tell whether the lines work")]
    fn denying_compat_calls_selects_the_32_bit_personality() {
        let state = tempfile::tempdir().unwrap();
        let directory = Directory::for_instance(state.path(), "00000000-0000-4000-8000-000000000001".parse().unwrap());
        std::fs::create_dir(directory.path()).unwrap();
        // Returns the architecture that a command sees if the script starts it. `shell_prefix` wraps the script's
        // shell.
        let seen_architecture = |shell_prefix: &[&str]| {
            let script = format!("folder='{}'\n{}exec $as uname -m", directory.path().display(), personality_script());
            let shell = [shell_prefix, &["/bin/sh", "-c", &script]].concat();
            let output = std::process::Command::new(shell[0]).args(&shell[1..]).output().unwrap();
            String::from_utf8(output.stdout).unwrap().trim().to_owned()
        };
        for deny_compat in [false, true] {
            let rules =
                profile(&LowLevelSettings { denies_compat_syscalls: deny_compat, ..LowLevelSettings::default() }, true);
            std::fs::write(directory.file("seccomp"), rules).unwrap();
            let command = lxc_command(&directory, Path::new("/usr/bin/lxc-start")).argv();
            assert_eq!(command.first().is_some_and(|program| program == SETARCH), deny_compat, "{command:?}");
            assert_eq!(command.last().map(String::as_str), Some("/usr/bin/lxc-start"));
            if cfg!(target_arch = "x86_64") {
                let expected = if deny_compat { "i686" } else { "x86_64" };
                assert_eq!([seen_architecture(&[]), seen_architecture(&[SETARCH, "linux32"])], [expected, expected]);
            }
        }
    }
}
