//! Handles a reboot from inside the guest by starting a new LXC process from the current config.
//!
//! LXC itself would restart the guest from the config in its memory. By then LXC has lost the mount options of the root
//! file system, so all files would belong to the user `nobody`. That config also has the resource limits of the last
//! start, instead of those set since. So LXC's post-stop hook refuses the restart, and a shell that outlives LXC runs
//! `lxc-start` again. This works even while `basaltd` is not running.
//!
//! ```text
//!   guest's init ends --> hook: copies the start record to reboot.json, starts a waiting shell --> LXC exits
//!                                                          shell: removes the cgroups --> lxc-start
//! ```
//! The start record describes a start of the guest. It is in `starting.json` while the start is in progress, and in
//! `run.json` afterwards. The LXC driver in `basaltd` takes `reboot.json` as a start in progress that it did not begin:
//! it waits for that start and adopts the result (see the module `discover`).

use std::path::Path;

use crate::cgroup::Group;
use crate::seccomp::personality_script;

/// Runs the output of [`script`], which is stored beside LXC's config as `again` ([`crate::process::REBOOT_SCRIPT`]).
/// The final `#` comments out the arguments that LXC appends.
pub(crate) const POST_STOP_HOOK: &str = r#"/bin/sh -c 'exec /bin/sh "${LXC_CONFIG_FILE%/*}/again"' #"#;

/// The script of one guest, the same for each of its starts. It runs LXC's `command` with `path_variable` as `PATH`.
/// `group` is the guest's control group.
///
/// The script runs twice: first as the hook, and then in the background, with the arguments `wait` and the pid of the
/// LXC process that has to exit.
pub(crate) fn script(command: &[String], path_variable: &str, group: &Group<'_>) -> String {
    let command = command.iter().map(|word| shell_quote(word)).collect::<Vec<_>>().join(" ");
    let cgroup_lines: String =
        group.directories().map(|(mount, guest_cgroup)| leave_cgroup_lines(mount, &guest_cgroup)).collect();
    // These lines set `$as`, a command prefix that selects the personality(2) with which LXC runs.
    let personality_lines = personality_script();
    format!(
        r#"# Written by Basalt, and run when the guest ends: starts it again if it reboots.
PATH=/usr/sbin:/usr/bin:/sbin:/bin
folder=${{0%/*}}
if [ "$1" != wait ]; then
    [ "$LXC_TARGET" = reboot ] || exit 0
    # The first exists as long as the start that is now over has not been recorded.
    cp "$folder/starting.json" "$folder/reboot.next" 2> /dev/null || cp "$folder/run.json" "$folder/reboot.next" || exit 1
    mv "$folder/reboot.next" "$folder/reboot.json" || exit 1
    /bin/sh "$0" wait "$PPID" < /dev/null > /dev/null 2>&1 &
    exit 1
fi
{SHELL_FUNCTIONS}retry_until ended "$2"
{cgroup_lines}# Interfaces that the guest got while it ran, which LXC does not remove.
interfaces | while read -r link; do ip link delete "$link"; done
rm -f "$folder/monitor.pid" "$folder/lxc.log" "$folder/attach.log"
{personality_lines}PATH={path_variable}
export PATH
exec $as {command}
"#
    )
}

/// Functions of the script.
const SHELL_FUNCTIONS: &str = r#"# Tries for 15 seconds.
retry_until() {
    tries=750
    until "$@" || [ $tries = 0 ]; do
        sleep 0.02
        tries=$((tries - 1))
    done
}
# An ended process has no program any more, even before its parent has collected it.
ended() { [ ! -e "/proc/$1/exe" ]; }
removed() { find "$1" -depth -type d -delete; [ ! -e "$1" ]; }
# The lines after the comment are those of raw.lxc, which may name interfaces that are not ours.
interfaces() {
    for config in "$folder"/config*; do
        sed -n '/^# raw\.lxc$/q; s/^lxc\.net\..*\.veth\.pair = //p' "$config"
    done
}
"#;

/// The script's lines that leave the guest's cgroups, in which the hook runs, and remove them.
fn leave_cgroup_lines(mount: &Path, guest_cgroup: &Path) -> String {
    let mount = shell_quote(&mount.to_string_lossy());
    let guest_cgroup = shell_quote(&guest_cgroup.to_string_lossy());
    // If the root cgroup accepts no processes, the shell moves to the cgroup of the host's init instead.
    format!(
        "echo $$ > {mount}/cgroup.procs || echo $$ > {mount}/init.scope/cgroup.procs\nretry_until removed {guest_cgroup}\n"
    )
}

/// Quotes a word for a shell.
fn shell_quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RAW_LXC_MARKER;
    use basalt_driver::host::cgroup::samples::unified;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the quoting is for a shell, so a shell checks it")]
    fn paths_are_quoted_for_the_shell() {
        let path = "/s/a b'$(touch x)`;\"\\/lxc";
        let layout = unified();
        let command = ["/usr/bin/printf".to_owned(), "%s|".into(), path.into(), String::new(), "-d".into()];
        let group = Group::new(&layout, "basalt/n1", "none");
        let script = script(&command, "/sbin", &group);
        let last = script.lines().last().unwrap();
        let output = std::process::Command::new("/bin/sh").args(["-c", last]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{path}||-d|"));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "only a shell can tell whether the lines work")]
    fn the_groups_of_the_guest_are_left_and_removed() {
        let directory = tempfile::tempdir().unwrap();
        let guest_cgroup = directory.path().join("basalt/n1/c1");
        std::fs::create_dir_all(guest_cgroup.join("init.scope")).unwrap();
        let lines = format!("{SHELL_FUNCTIONS}{}", leave_cgroup_lines(directory.path(), &guest_cgroup));
        let output = std::process::Command::new("/bin/sh").args(["-c", &lines]).output().unwrap();
        assert_eq!(String::from_utf8(output.stderr).unwrap(), "");
        assert!(!guest_cgroup.exists() && directory.path().join("cgroup.procs").exists());
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "only a shell can tell whether the lines work")]
    fn interfaces_of_the_user_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        // `config.begun` is the new config during a change of devices. The interface `mine` is from the user's
        // `raw.lxc`.
        for (name, link) in [("config", "bst1"), ("config.begun", "bst2")] {
            let pair = |link: &str| format!("lxc.net.0.type = veth\nlxc.net.0.veth.pair = {link}\n");
            let config = format!("{}{RAW_LXC_MARKER}\n{}", pair(link), pair("mine"));
            std::fs::write(directory.path().join(name), config).unwrap();
        }
        let lines = format!("{SHELL_FUNCTIONS}folder={}\ninterfaces", shell_quote(&directory.path().to_string_lossy()));
        let output = std::process::Command::new("/bin/sh").args(["-c", &lines]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), "bst1\nbst2\n");
    }
}
