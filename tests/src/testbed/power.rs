//! Nodes that lose power.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Node, sweep};
use crate::{host, wait};

impl Node {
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
