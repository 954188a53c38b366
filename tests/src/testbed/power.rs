//! Nodes that lose power.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Node, sweep};
use crate::{host, wait};

impl Node {
    /// Gives the node's programs a new ID of the host's boot. Call this while the agent is down.
    ///
    /// # Errors
    /// If the host refuses.
    pub fn change_boot_id(&self) -> Result<()> {
        // These mounts stay in the node's namespace. Containers can mount their own `/proc` only while one is uncovered.
        const SCRIPT: &str = "id=$(mktemp $0/id.XXXXXX)
            mountpoint -q $0/proc || mount -t proc proc $0/proc
            cat /proc/sys/kernel/random/uuid > $id
            chmod 444 $id
            mount --bind $id /proc/sys/kernel/random/boot_id";
        let directory = self.dir.with_extension("boot");
        std::fs::create_dir_all(directory.join("proc"))?;
        let output = self.inside(Path::new("sh")).args(["-ec", SCRIPT]).arg(directory).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Kills the agent, all that it has started, and the guests. The node's namespaces and files stay.
    ///
    /// # Errors
    /// If the agent does not run, or something does not end.
    pub fn lose_power(&self) -> Result<()> {
        // It must not see the others end.
        self.freeze()?;
        let kill_all = || -> BTreeSet<i32> {
            let mut found = sweep::inhabitants(std::slice::from_ref(&self.netns));
            found.remove(&self.holder());
            found.retain(|pid| host::alive(*pid));
            for pid in &found {
                let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
            }
            // With cgroup v1, a paused guest ends only when it is thawed. Standby copies pause guests briefly.
            sweep::thaw(&Path::new("/sys/fs/cgroup/freezer/basalt").join(&self.name));
            found
        };
        // A guest is not found any more once its monitor has ended.
        let all = kill_all();
        self.kill();
        wait::until_true("everything on the node ends", Duration::from_secs(10), || {
            Ok(kill_all().is_empty() && !all.iter().any(|pid| host::alive(*pid)))
        })
    }
}
