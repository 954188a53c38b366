//! Finds the processes of a container: `lxc-start`, the monitor (the LXC daemon that supervises the container), and the
//! init.

use std::io;
use std::path::Path;

use basalt_runtime::fs;

pub(crate) use basalt_driver::host::process::{PidFd, Process};

/// Name of the script, in the runtime directory, that runs `lxc-start` again after a guest has rebooted itself.
pub(crate) const REBOOT_SCRIPT: &str = "again";

/// The init of the container that `monitor` supervises.
pub(crate) fn init_of(monitor: Process) -> Option<Process> {
    let children = monitor.children().into_iter().filter_map(Process::find);
    children.into_iter().find(|child| child.pid_namespace_depth() > monitor.pid_namespace_depth())
}

/// LXC's processes for one container.
#[derive(Debug, Default)]
pub(crate) struct EngineProcesses {
    /// The `lxc-start` command that launches the monitor, or the reboot script that is about to execute that command.
    pub(crate) starter: Option<Process>,
    pub(crate) monitor: Option<Process>,
}

/// Finds LXC's processes for the container `name` under `lxc_path` by their command lines. This reads the command lines
/// of all host processes, so it is used only to recover from a crash.
pub(crate) fn find_lxc_processes(lxc_path: &Path, name: &str) -> io::Result<EngineProcesses> {
    let mut processes = EngineProcesses::default();
    // The monitor overwrites its command line with a single text, cut off at the length of the original.
    let title = format!("[lxc monitor] {} {name}", lxc_path.display());
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let Ok(command_line) = fs::read(format!("/proc/{pid}/cmdline")) else { continue };
        let command_line = String::from_utf8_lossy(&command_line).into_owned();
        if command_line.trim_end_matches('\0') == title {
            processes.monitor = Process::find(pid);
        } else if is_start_command(&command_line, lxc_path, name) {
            processes.starter = Process::find(pid);
        }
    }
    Ok(processes)
}

fn is_start_command(command_line: &str, lxc_path: &Path, name: &str) -> bool {
    let args: Vec<&str> = command_line.split('\0').collect();
    if args.get(1).is_some_and(|script| Path::new(script) == lxc_path.join(name).join(REBOOT_SCRIPT)) {
        return true;
    }
    let has_option = |flag: &str, value: &str| args.windows(2).any(|pair| pair == [flag, value]);
    // Some guests are started with `setarch ARCH lxc-start`. Until `setarch` has executed it, `lxc-start` is the third
    // word. See the module `seccomp`.
    args.iter().take(3).any(|program| program.ends_with("lxc-start"))
        && has_option("-P", &lxc_path.to_string_lossy())
        && has_option("-n", name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_commands_are_recognised_by_path_and_name() {
        let path = Path::new("/s/lxc");
        assert!(is_start_command("/usr/bin/lxc-start\0-P\0/s/lxc\0-n\0a\0-d\0", path, "a"));
        assert!(is_start_command("/usr/bin/setarch\0linux32\0/usr/bin/lxc-start\0-P\0/s/lxc\0-n\0a\0-d\0", path, "a"));
        assert!(is_start_command("/bin/sh\0/s/lxc/a/again\0wait\x0012\0", path, "a"));
        assert!(!is_start_command("/bin/sh\0/s/lxc/ab/again\0", path, "a"));
        assert!(!is_start_command("/usr/bin/lxc-start\0-P\0/s/lxc\0-n\0ab\0", path, "a"));
        assert!(!is_start_command("/usr/bin/lxc-start\0-P\0/t/lxc\0-n\0a\0", path, "a"));
        assert!(!is_start_command("vi\0-P\0/s/lxc\0-n\0a\0", path, "a"));
    }
}
