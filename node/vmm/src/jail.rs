//! The jail, which is the monitor's sandbox: namespaces, an empty root directory, its own user, Landlock and seccomp.
//! The monitor enters it once it has opened its files. See `README.md` for the threat that each measure addresses.

mod seccomp;

use std::path::Path;

use anyhow::{Context, Result};
use landlock::{ABI, Access, AccessFs, PathBeneath, PathFd, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetStatus};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Gid, Uid, chdir, pivot_root, setgroups, setresgid, setresuid};

use crate::protocol::{Config, VSOCK_DIRECTORY};
use crate::sys;
pub(crate) use seccomp::{Role, restrict_thread};

/// The directory in the jail with the configuration files that the guest can read over 9P.
pub(crate) const SHARE_DIRECTORY: &str = "/share";
/// The only other directory in the jail. It holds the sockets of the guest's vsock device.
pub(crate) const SOCKET_DIRECTORY: &str = "/vsock";
/// Bytes of stack for each thread.
const THREAD_STACK_BYTES: usize = 1 << 20;
/// An omitted argument of mount(2).
const NO_ARGUMENT: Option<&str> = None;

/// Confines this process, which must have one thread.
pub(crate) fn enter(config: &Config) -> Result<()> {
    let namespaces =
        CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS;
    unshare(namespaces).context("make namespaces")?;
    change_root(config).context("change the root directory")?;
    sys::drop_bounding_set().context("drop capabilities")?;
    let user = Uid::from_raw(config.monitor_uid);
    let group = Gid::from_raw(config.monitor_uid);
    // A process loses all capabilities when none of its user IDs is root any more.
    let result =
        setgroups(&[]).and_then(|()| setresgid(group, group, group)).and_then(|()| setresuid(user, user, user));
    result.context("change the user")?;
    let ruleset = Ruleset::default().handle_access(AccessFs::from_all(ABI::V3))?.create()?;
    let share = PathBeneath::new(PathFd::new(SHARE_DIRECTORY)?, AccessFs::ReadFile | AccessFs::ReadDir);
    if ruleset.add_rule(share)?.restrict_self()?.ruleset == RulesetStatus::NotEnforced {
        eprintln!("this kernel has no Landlock; the rest of the jail is in effect");
    }
    // The signal handler prints the number of the system call that seccomp has refused, and ends the process.
    Ok(vmm_sys_util::signal::register_signal_handler(nix::libc::SIGSYS, sys::handle_refused_syscall)?)
}

fn change_root(config: &Config) -> Result<()> {
    let root = config.runtime_directory.join("jail");
    std::fs::create_dir_all(&root)?;
    let restrictions = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let remount_read_only = |path: &Path| {
        mount(
            NO_ARGUMENT,
            path,
            NO_ARGUMENT,
            restrictions | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY,
            NO_ARGUMENT,
        )
    };
    mount(NO_ARGUMENT, "/", NO_ARGUMENT, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NO_ARGUMENT)?;
    mount(Some("jail"), &root, Some("tmpfs"), restrictions, Some("mode=0755,size=4k"))?;
    for (source, path_in_jail) in [
        (config.shared_directory.clone(), SHARE_DIRECTORY),
        (config.runtime_directory.join(VSOCK_DIRECTORY), SOCKET_DIRECTORY),
    ] {
        let target = root.join(&path_in_jail[1..]);
        std::fs::create_dir(&target)?;
        mount(Some(&source), &target, NO_ARGUMENT, MsFlags::MS_BIND, NO_ARGUMENT)
            .with_context(|| source.display().to_string())?;
        remount_read_only(&target)?;
    }
    remount_read_only(&root)?;
    chdir(&root)?;
    // This stacks the old root on top of the new one, from where it is then unmounted: see pivot_root(2).
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    Ok(chdir("/")?)
}

/// Starts a thread that is restricted by seccomp. `role` selects the system calls that it may make.
pub(crate) fn spawn(
    name: String,
    role: Role,
    work: impl FnOnce() + Send + 'static,
) -> Result<std::thread::JoinHandle<()>> {
    let run_restricted = move || match restrict_thread(role) {
        Ok(()) => work(),
        Err(error) => sys::exit_with_error(format_args!("{error:#}")),
    };
    std::thread::Builder::new()
        .name(name)
        .stack_size(THREAD_STACK_BYTES)
        .spawn(run_restricted)
        .context("start a thread")
}

#[cfg(test)]
mod tests;
