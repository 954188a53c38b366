//! Confines the monitor once it has opened its files. See `README.md` for the threat that each measure addresses.

mod seccomp;

use std::path::Path;

use anyhow::{Context, Result};
use landlock::{ABI, Access, AccessFs, PathBeneath, PathFd, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetStatus};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Gid, Uid, chdir, pivot_root, setgroups, setresgid, setresuid};

use crate::protocol::{Config, VSOCK_DIRECTORY};
use crate::sys;
pub(crate) use seccomp::{Role, restrict};

/// All directories in the jail.
pub(crate) const SHARE: &str = "/share";
pub(crate) const SOCKETS: &str = "/vsock";
/// Bytes of stack for each thread.
const STACK: usize = 1 << 20;
const NOTHING: Option<&str> = None;

/// Confines this process, which must have one thread.
pub(crate) fn enter(config: &Config) -> Result<()> {
    let own = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS;
    unshare(own).context("make namespaces")?;
    change_root(config).context("change the root directory")?;
    sys::drop_bounding_set().context("drop capabilities")?;
    let user = Uid::from_raw(config.user);
    let group = Gid::from_raw(config.user);
    // A process loses all capabilities when none of its user IDs is root any more.
    let changed =
        setgroups(&[]).and_then(|()| setresgid(group, group, group)).and_then(|()| setresuid(user, user, user));
    changed.context("change the user")?;
    let ruleset = Ruleset::default().handle_access(AccessFs::from_all(ABI::V3))?.create()?;
    let share = PathBeneath::new(PathFd::new(SHARE)?, AccessFs::ReadFile | AccessFs::ReadDir);
    if ruleset.add_rule(share)?.restrict_self()?.ruleset == RulesetStatus::NotEnforced {
        eprintln!("this kernel has no Landlock; the rest of the jail is in effect");
    }
    Ok(vmm_sys_util::signal::register_signal_handler(nix::libc::SIGSYS, sys::refused)?)
}

fn change_root(config: &Config) -> Result<()> {
    let root = config.directory.join("jail");
    std::fs::create_dir_all(&root)?;
    let plain = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let seal = |path: &Path| {
        mount(NOTHING, path, NOTHING, plain | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY, NOTHING)
    };
    mount(NOTHING, "/", NOTHING, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NOTHING)?;
    mount(Some("jail"), &root, Some("tmpfs"), plain, Some("mode=0755,size=4k"))?;
    for (source, inside) in [(config.share.clone(), SHARE), (config.directory.join(VSOCK_DIRECTORY), SOCKETS)] {
        let target = root.join(&inside[1..]);
        std::fs::create_dir(&target)?;
        mount(Some(&source), &target, NOTHING, MsFlags::MS_BIND, NOTHING)
            .with_context(|| source.display().to_string())?;
        seal(&target)?;
    }
    seal(&root)?;
    chdir(&root)?;
    // That puts the old root on top of the new one, from where it is taken off: see pivot_root(2).
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    Ok(chdir("/")?)
}

/// Starts a thread that can make only the system calls of its role.
pub(crate) fn spawn(
    name: String,
    role: Role,
    work: impl FnOnce() + Send + 'static,
) -> Result<std::thread::JoinHandle<()>> {
    let restricted = move || match restrict(role) {
        Ok(()) => work(),
        Err(error) => sys::fail(format_args!("{error:#}")),
    };
    std::thread::Builder::new().name(name).stack_size(STACK).spawn(restricted).context("start a thread")
}

#[cfg(test)]
mod tests;
