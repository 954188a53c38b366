//! The process that keeps a node's namespaces alive.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// Runs in the new mount namespace. A sysfs shows the links of the network namespace in which it was mounted. Without
/// securityfs, no container starts on a host with AppArmor.
const SCRIPT: &str = "\
set -e
stage=$(mktemp -d)
mount -t tmpfs none $stage
mkdir $stage/sys
mount -t sysfs sysfs $stage/sys
mount --rbind /sys/fs/cgroup $stage/sys/fs/cgroup
[ ! -d /sys/kernel/security ] || mount --rbind /sys/kernel/security $stage/sys/kernel/security
mount --rbind $stage/sys /sys
umount -l $stage
rmdir $stage
echo ready
exec >&- 2>&-
exec sleep infinity
";

/// Starts the holder of a node, and returns its process id. It ends with the testbed's processes.
pub(super) fn start(netns: &str) -> Result<i32> {
    // Each program in this chain replaces itself with the next, so the process id stays the same.
    let mut child = Command::new("nsenter")
        .arg(format!("--net=/run/netns/{netns}"))
        .args(["unshare", "--mount", "--propagation", "slave", "sh", "-c", SCRIPT])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .process_group(0)
        .spawn()
        .context("start the holder of a node")?;
    let mut line = String::new();
    let output = child.stdout.take().context("the holder's output")?;
    BufReader::new(output).read_line(&mut line).context("read from the holder")?;
    if line.trim() != "ready" {
        bail!("the namespaces of {netns} could not be created: {:?}", child.wait());
    }
    i32::try_from(child.id()).context("a process id")
}
