//! Creates, limits, freezes and removes the control groups of one instance, through the files of cgroup version 1 or 2.
//! The guest's processes are in `payload`, a subgroup of the instance's group.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basalt_runtime::{fs, ignore_missing};

use super::{Layout, Setting, Version};
use crate::host::process::Process;

/// Time limit for freezing or emptying a group.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for polling whether a group is frozen or empty. cgroup version 1 has no notification for these changes, and
/// they take microseconds to a few milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The cgroups of one instance, one in each hierarchy.
#[derive(Debug)]
pub struct Group<'a> {
    pub(super) layout: &'a Layout,
    /// The group's path below the mount point of each hierarchy: `<prefix>/<instance id>`.
    path: PathBuf,
}

impl<'a> Group<'a> {
    pub fn new(layout: &'a Layout, prefix: &str, name: &str) -> Self {
        Group { layout, path: Path::new(prefix).join(name) }
    }

    /// Creates the `payload` group, the subgroup that holds the guest's processes, in all hierarchies, for an engine
    /// that does not create it. Returns the `cgroup.procs` files through which a process enters the group.
    pub fn create(&self) -> io::Result<Vec<PathBuf>> {
        let unified_mount = self.layout.v2_hierarchy.as_ref().map(|(mount, _)| mount.as_path());
        let cpuset_mount = self.layout.v1_hierarchies.get("cpuset").map(PathBuf::as_path);
        let mut procs_files = Vec::new();
        for mount in self.layout.mounts() {
            let mut path = mount.to_owned();
            for part in self.path.join("payload").components() {
                if Some(mount) == unified_mount {
                    enable_controllers(&path)?;
                }
                let parent = path.clone();
                path.push(part);
                match fs::create_dir(&path) {
                    Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                    Ok(()) | Err(_) => {}
                }
                if Some(mount) == cpuset_mount {
                    inherit_cpuset(&parent, &path)?;
                }
            }
            procs_files.push(path.join("cgroup.procs"));
        }
        Ok(procs_files)
    }

    /// Path of a control file of the guest.
    pub(super) fn file(&self, controller: &str, file: &str) -> Option<PathBuf> {
        Some(self.layout.mount(controller)?.join(&self.path).join("payload").join(file))
    }

    /// Path of the control file that a setting is for.
    pub fn setting_path(&self, setting: &Setting) -> Option<PathBuf> {
        // The kernel compares the weights of sibling groups, so a weight is set on the instance's group, not on
        // `payload`.
        if setting.is_weight() {
            Some(self.layout.mount(setting.controller)?.join(&self.path).join(setting.file))
        } else {
            self.file(setting.controller, setting.file)
        }
    }

    /// Applies limits to a running guest, each independently. Returns the settings of each limit that the kernel
    /// refuses, with its error.
    pub fn apply_each<'s>(&self, settings: &'s [Setting]) -> Vec<(&'s [Setting], io::Error)> {
        // In version 1, the CPU quota is one limit in two files (period and quota), so their settings stay together.
        let is_quota = |setting: &Setting| setting.file.starts_with("cpu.cfs_");
        let limits = settings.chunk_by(|a, b| is_quota(a) && is_quota(b));
        limits.filter_map(|limit| Some((limit, self.apply_all(limit).err()?))).collect()
    }

    /// Applies limits: all of them, or none.
    pub fn apply_all(&self, settings: &[Setting]) -> io::Result<()> {
        let mut old_settings = Vec::new();
        for setting in settings {
            match self.apply(setting) {
                Ok(old_setting) => old_settings.extend(old_setting),
                Err(error) => {
                    for old_setting in old_settings.iter().rev() {
                        if let Err(error) = self.apply(old_setting) {
                            tracing::warn!(group = %self.path.display(), %error, "cannot restore the previous limit");
                        }
                    }
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Writes one limit, unless it is already set. Returns the previous value.
    fn apply(&self, setting: &Setting) -> io::Result<Option<Setting>> {
        let Some(path) = self.setting_path(setting) else { return Ok(None) };
        let to_error = |error: io::Error| io::Error::new(error.kind(), setting.refusal_message(&error));
        let old_value = match fs::read_to_string(&path) {
            // A kernel without swap has no swap limit file, and some kernels have no I/O weights.
            Err(error) if error.kind() == io::ErrorKind::NotFound && setting.is_optional() => return Ok(None),
            result => result.map_err(to_error)?.trim().to_owned(),
        };
        // An empty CPU set removes the limit, but the kernel refuses it while the group has processes, so all CPUs are
        // written instead.
        let changes = if setting.empties_cpu_set() && !old_value.is_empty() {
            vec![self.all_cpus()]
        } else {
            setting.lines_to_write(&old_value)
        };
        for change in &changes {
            fs::write(&path, format!("{change}\n")).map_err(to_error)?;
        }
        Ok((!changes.is_empty()).then(|| Setting { value: old_value, ..setting.clone() }))
    }

    /// The CPUs available to a guest without a limit.
    pub fn all_cpus(&self) -> String {
        let file =
            if self.layout.version("cpuset") == Some(Version::V2) { "cpuset.cpus.effective" } else { "cpuset.cpus" };
        let root = self.layout.mount("cpuset").map(|mount| mount.join(file));
        root.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default().trim().to_owned()
    }

    /// Directory of the freezer's files: in a hierarchy of its own on version 1, in the unified one on version 2.
    fn freezer(&self) -> Option<(Version, PathBuf)> {
        if let Some(mount) = self.layout.v1_hierarchies.get("freezer") {
            return Some((Version::V1, mount.join(&self.path).join("payload")));
        }
        let (mount, _) = self.layout.v2_hierarchy.as_ref()?;
        Some((Version::V2, mount.join(&self.path).join("payload")))
    }

    /// Whether the guest is frozen or freezing.
    pub fn is_frozen(&self) -> bool {
        let Some((version, path)) = self.freezer() else { return false };
        let file = match version {
            Version::V1 => "freezer.state",
            Version::V2 => "cgroup.freeze",
        };
        let state = fs::read_to_string(path.join(file)).unwrap_or_default();
        matches!(state.trim(), "FROZEN" | "FREEZING" | "1")
    }

    /// Freezes or thaws the guest, and waits until that is done.
    pub async fn set_frozen(&self, should_freeze: bool) -> io::Result<()> {
        let (version, path) = self.freezer().ok_or_else(|| io::Error::other("this host has no freezer cgroup"))?;
        let (file, value) = match (version, should_freeze) {
            (Version::V1, true) => ("freezer.state", "FROZEN"),
            (Version::V1, false) => ("freezer.state", "THAWED"),
            (Version::V2, true) => ("cgroup.freeze", "1"),
            (Version::V2, false) => ("cgroup.freeze", "0"),
        };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // Version 1 may need the request again if processes forked meanwhile.
            fs::write(path.join(file), value)?;
            let is_done = match version {
                Version::V1 => fs::read_to_string(path.join(file))?.trim() == value,
                Version::V2 => keyed_value(&fs::read_to_string(path.join("cgroup.events"))?, "frozen")
                    .is_some_and(|frozen| (frozen == 1) == should_freeze),
            };
            if is_done {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("timed out waiting for {file} to become {value}"),
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The mount point of each hierarchy, with the instance's group in it.
    pub fn directories(&self) -> impl Iterator<Item = (&Path, PathBuf)> {
        self.layout.mounts().into_iter().map(move |mount| (mount, mount.join(&self.path)))
    }

    /// Whether any group of the instance exists.
    pub fn exists(&self) -> bool {
        self.layout.mounts().iter().any(|mount| fs::exists(mount.join(&self.path)))
    }

    /// Removes all groups of the instance, killing what is still inside. Call it only after the monitor has ended.
    pub async fn remove(&self) -> io::Result<()> {
        for mount in self.layout.mounts() {
            let instance_group = mount.join(&self.path);
            let deadline = Instant::now() + TIMEOUT;
            // Processes leave a group a moment after their end is reported.
            while let Err(error) = remove_tree(&instance_group) {
                if error.raw_os_error() != Some(nix::libc::EBUSY) || Instant::now() > deadline {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("remove cgroup {}: {error}", instance_group.display()),
                    ));
                }
                kill_tree(&instance_group)?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

/// The cgroup controllers that are needed to set limits and to measure resource usage.
const CONTROLLERS: [&str; 5] = ["cpu", "cpuset", "io", "memory", "pids"];

/// Value of a key in a file with lines of `key value`.
pub(super) fn keyed_value(text: &str, key: &str) -> Option<u64> {
    let parse_value = |line: &str| Some(line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok());
    text.lines().find_map(parse_value).flatten()
}

/// Enables the available controllers for the groups below `path`. If the kernel refuses one, setting a limit on it
/// fails later.
fn enable_controllers(path: &Path) -> io::Result<()> {
    let available_controllers = fs::read_to_string(path.join("cgroup.controllers"))?;
    let enabled_controllers = fs::read_to_string(path.join("cgroup.subtree_control"))?;
    let is_missing = |name: &&str| {
        CONTROLLERS.contains(name) && !enabled_controllers.split_whitespace().any(|enabled_name| enabled_name == *name)
    };
    for name in available_controllers.split_whitespace().filter(is_missing) {
        if let Err(error) = fs::write(path.join("cgroup.subtree_control"), format!("+{name}")) {
            tracing::warn!(group = %path.display(), controller = name, %error, "cannot enable a cgroup controller");
        }
    }
    Ok(())
}

/// Copies the parent's CPUs and memory nodes to a new version 1 group, which has none and accepts no process until it
/// has some.
fn inherit_cpuset(parent: &Path, path: &Path) -> io::Result<()> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        if fs::read_to_string(path.join(file))?.trim().is_empty() {
            fs::write(path.join(file), fs::read_to_string(parent.join(file))?)?;
        }
    }
    Ok(())
}

fn subgroups(path: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        result => result?,
    };
    let mut groups = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            groups.push(entry.path());
        }
    }
    Ok(groups)
}

fn remove_tree(path: &Path) -> io::Result<()> {
    for group in subgroups(path)? {
        remove_tree(&group)?;
    }
    ignore_missing(fs::remove_dir(path))
}

fn kill_tree(path: &Path) -> io::Result<()> {
    for group in subgroups(path)? {
        kill_tree(&group)?;
    }
    let pids = match fs::read_to_string(path.join("cgroup.procs")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result?,
    };
    for process in pids.lines().filter_map(|pid| Process::find(pid.parse().ok()?)) {
        process.kill()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::samples::unified;
    use super::super::start_settings;
    use super::*;
    use crate::Limits;

    #[test]
    fn weights_are_set_beside_those_of_other_instances() {
        let layout = unified();
        let limits = Limits { cpu_share_percent: Some(50), processes: Some(9), ..Limits::default() };
        let group = Group::new(&layout, "basalt/n1", "c1");
        let files: Vec<_> =
            start_settings(&limits, &layout).unwrap().iter().filter_map(|one| group.setting_path(one)).collect();
        let wanted = ["cpu.weight", "payload/pids.max"];
        assert_eq!(files, wanted.map(|file| Path::new("/sys/fs/cgroup/basalt/n1/c1").join(file)));
    }

    #[test]
    fn a_refused_limit_does_not_prevent_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let mut layout = unified();
        if let Some((mount, _)) = &mut layout.v2_hierarchy {
            directory.path().clone_into(mount);
        }
        let payload = directory.path().join("n1/c1/payload");
        // Nothing can be written to a directory.
        std::fs::create_dir_all(payload.join("cpu.max")).unwrap();
        for file in ["memory.max", "pids.max"] {
            std::fs::write(payload.join(file), "max\n").unwrap();
        }
        let limits = Limits {
            cpu_quota: Some((20_000, 100_000)),
            memory_bytes: Some(1 << 20),
            processes: Some(9),
            ..Limits::default()
        };
        let settings = start_settings(&limits, &layout).unwrap();
        let refused = Group::new(&layout, "n1", "c1").apply_each(&settings);
        let [(limit, why)] = &refused[..] else { panic!("{refused:?}") };
        assert_eq!((limit.len(), limit[0].file), (1, "cpu.max"));
        assert!(why.to_string().starts_with("cpu.max = 20000 100000: "), "{why}");
        let read = |file: &str| std::fs::read_to_string(payload.join(file)).unwrap();
        assert_eq!((read("memory.max"), read("pids.max")), ("1048576\n".into(), "9\n".into()));
    }

    #[test]
    fn values_are_found_by_their_whole_key() {
        let text = "low 0\noom 3\noom_kill 2\n";
        assert_eq!(keyed_value(text, "oom_kill"), Some(2));
        assert_eq!(keyed_value(text, "oom"), Some(3));
        assert_eq!(keyed_value(text, "max"), None);
    }
}
