//! Removes a testbed. This needs only its record, so the same code cleans up after killed and finished runs. Every step
//! can be repeated, and looks for its work on the host, not in memory.
//!
//! Order: thaw (a frozen process cannot be killed), processes, zpools, mounts, cgroups, namespaces, files, record.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::slot::{self, Record};
use crate::{host, wait};

/// Removes the testbeds whose process has ended.
///
/// # Errors
/// If something cannot be removed.
pub fn leftovers() -> Result<()> {
    for (record, _lock) in slot::orphans()? {
        remove(&record)?;
    }
    Ok(())
}

/// Removes a testbed.
///
/// # Errors
/// If something cannot be removed.
pub fn remove(record: &Record) -> Result<()> {
    super::disk::thaw_all(&record.dir);
    let namespaces = namespaces(&record.prefix);
    let ids = instance_ids(&record.dir);
    cgroups(&record.dir).iter().for_each(|cgroup| thaw(cgroup));
    // An export that is the last process in its mount namespace would unmount its own file system, and wait for itself.
    let open = |pid| File::open(format!("/proc/{pid}/ns/mnt")).ok();
    let mounts: BTreeMap<u64, File> =
        inhabitants(&namespaces).into_iter().filter_map(|pid| Some((ns_inode(pid, "mnt"), open(pid)?))).collect();
    wait::until_true("processes end", Duration::from_secs(60), || {
        let left = processes(record, &namespaces, &ids);
        for pid in &left {
            let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        Ok(left.is_empty())
    })?;
    drop(mounts);
    zpools(&record.dir)?;
    for mount in host::mounts_under(&record.dir) {
        host::run(&["umount", "-l", &mount])?;
    }
    // The directory itself is a mount, unless the start failed before.
    if record.dir.exists() {
        host::try_run(&["umount", "-l", super::path(&record.dir)]);
    }
    // The kernel releases a group some moments after its last process has ended.
    wait::until_true("cgroups are empty", Duration::from_secs(60), || {
        cgroups(&record.dir).iter().for_each(|directory| remove_cgroup(directory));
        Ok(cgroups(&record.dir).is_empty())
    })?;
    // The common parent of the cgroups stays: a guest of another testbed may be about to start below it.
    for netns in &namespaces {
        host::run(&["ip", "netns", "del", netns])?;
    }
    host::try_run(&["ip", "link", "del", &format!("{}-host", record.prefix)]);
    if record.dir.exists() && std::fs::remove_dir_all(&record.dir).is_err() {
        // A test that has failed may leave immutable files.
        host::try_run(&["chattr", "-R", "-f", "-i", "-a", super::path(&record.dir)]);
        std::fs::remove_dir_all(&record.dir).with_context(|| format!("remove {}", record.dir.display()))?;
    }
    record.forget()
}

/// Network namespaces of the testbed.
fn namespaces(prefix: &str) -> Vec<String> {
    let wanted = format!("{prefix}-");
    let Ok(entries) = std::fs::read_dir("/run/netns") else { return Vec::new() };
    entries.flatten().filter_map(|e| e.file_name().into_string().ok()).filter(|n| n.starts_with(&wanted)).collect()
}

/// Instances with a runtime directory in the nodes' state directories.
pub fn instance_ids(dir: &Path) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for node in directories(dir) {
        ids.extend(directories(&node.join("lxc")).iter().filter_map(|f| Some(f.file_name()?.to_str()?.to_owned())));
    }
    ids
}

fn directories(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    entries.flatten().map(|e| e.path()).filter(|p| p.is_dir()).collect()
}

/// Processes of the testbed: those in its namespaces, their descendants (guests), and those whose root is in its directory
/// or pools (guests whose monitor died first).
fn processes(record: &Record, namespaces: &[String], ids: &BTreeSet<String>) -> Vec<i32> {
    let mut found = inhabitants(namespaces);
    let marker = format!("{}/", record.dir.display());
    found.extend(host::pids().into_iter().filter(|p| {
        root_mount(*p).is_some_and(|line| line.contains(&marker) || ids.iter().any(|id| line.contains(id.as_str())))
    }));
    let me = i32::try_from(std::process::id()).unwrap_or(0);
    found.into_iter().filter(|p| *p != me && *p > 1 && host::alive(*p)).collect()
}

/// Processes in network namespaces, and their descendants.
pub(super) fn inhabitants(namespaces: &[String]) -> BTreeSet<i32> {
    let inodes: BTreeSet<u64> =
        namespaces.iter().filter_map(|n| Some(std::fs::metadata(format!("/run/netns/{n}")).ok()?.ino())).collect();
    let pids = host::pids();
    let mut found: BTreeSet<i32> = pids.iter().copied().filter(|p| inodes.contains(&ns_inode(*p, "net"))).collect();
    let parents: BTreeMap<i32, i32> =
        pids.iter().filter_map(|p| Some((*p, i32::try_from(host::status_field(*p, "PPid:")?).ok()?))).collect();
    loop {
        let more: Vec<i32> =
            parents.iter().filter(|(p, up)| found.contains(*up) && !found.contains(*p)).map(|(p, _)| *p).collect();
        if more.is_empty() {
            return found;
        }
        found.extend(more);
    }
}

/// The line of a process's mount table for `/`.
fn root_mount(pid: i32) -> Option<String> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/mountinfo")).ok()?;
    text.lines().find(|line| line.split(' ').nth(4) == Some("/")).map(str::to_owned)
}

fn ns_inode(pid: i32, kind: &str) -> u64 {
    std::fs::metadata(format!("/proc/{pid}/ns/{kind}")).map(|m| m.ino()).unwrap_or(0)
}

/// Destroys the pools whose loop files are in the directory. Other pools of the same zfs-fuse stay.
fn zpools(dir: &Path) -> Result<()> {
    let Some(names) = host::try_run(&["zpool", "list", "-H", "-o", "name"]) else { return Ok(()) };
    let marker = format!("{}/", dir.display());
    for name in names.lines() {
        let status = host::try_run(&["zpool", "status", name]).unwrap_or_default();
        if status.contains(&marker) {
            wait::until_true(&format!("destroy zpool {name}"), Duration::from_secs(60), || {
                let destroyed = host::run(&["zpool", "destroy", "-f", name]);
                if destroyed.is_err() {
                    wake_zfs_fuse(name, dir);
                }
                destroyed.map(|_| true)
            })?;
        }
    }
    Ok(())
}

/// Mounts a new dataset for a moment. Without that, zfs-fuse may hold a file system for ever that was unmounted, and the
/// pool is busy although nothing is mounted.
pub fn wake_zfs_fuse(pool: &str, dir: &Path) {
    let name = format!("{pool}/wake-{}", uuid::Uuid::new_v4());
    let mount = format!("mountpoint={}", dir.join("wake").display());
    // The lock is that of the agents: zfs-fuse cannot handle two mounts at the same time.
    host::try_run(&["flock", "/run/basalt-zfs-fuse.lock", "zfs", "create", "-o", &mount, &name]);
    host::try_run(&["zfs", "destroy", "-f", &name]);
}

/// The nodes' own part of each cgroup hierarchy: `basalt/<member>`.
fn cgroups(dir: &Path) -> Vec<PathBuf> {
    let members: Vec<PathBuf> =
        directories(dir).iter().filter_map(|f| Some(Path::new("basalt").join(f.file_name()?))).collect();
    let root = PathBuf::from("/sys/fs/cgroup");
    let hierarchies = std::iter::once(root.clone()).chain(directories(&root));
    hierarchies
        .flat_map(|h| members.iter().map(move |m| h.join(m)).collect::<Vec<_>>())
        .filter(|f| f.is_dir())
        .collect()
}

/// Removes the cgroups of guests that have no processes, and returns whether none is left.
pub fn remove_guest_cgroups(dir: &Path) -> bool {
    let guests = || cgroups(dir).into_iter().flat_map(|member| directories(&member));
    guests().for_each(|guest| remove_cgroup(&guest));
    guests().next().is_none()
}

fn remove_cgroup(directory: &Path) {
    for child in directories(directory) {
        remove_cgroup(&child);
    }
    // Either busy, and tried again later, or gone.
    let _ = std::fs::remove_dir(directory);
}

/// Thaws frozen cgroups, whose processes cannot be killed. A process that was stopped by a signal can.
pub(super) fn thaw(cgroup: &Path) {
    // Only one of these files exists, depending on the cgroup version.
    for (file, word) in [("freezer.state", "THAWED"), ("cgroup.freeze", "0")] {
        if cgroup.join(file).exists() {
            let _ = std::fs::write(cgroup.join(file), word);
        }
    }
    directories(cgroup).iter().for_each(|child| thaw(child));
}
