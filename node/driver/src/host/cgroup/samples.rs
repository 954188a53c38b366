//! Cgroup layouts of typical hosts, for tests. `Layout::parse` reads the format of `/proc/self/mountinfo`.

use super::Layout;

/// The unified hierarchy, as on Debian 12.
pub fn unified() -> Layout {
    let mut layout = Layout::parse("30 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate");
    if let Some((_, controllers)) = &mut layout.v2_hierarchy {
        controllers.extend(["cpuset", "cpu", "io", "memory", "pids"].map(str::to_owned));
    }
    layout
}

/// A host with all controllers in cgroup v1 hierarchies, and with a unified hierarchy that has no controllers.
pub fn hybrid() -> Layout {
    let mut text = String::new();
    for name in ["cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "pids"] {
        text += &format!("30 20 0:20 / /sys/fs/cgroup/{name} rw,relatime shared:1 - cgroup cgroup rw,{name}\n");
    }
    text += "30 20 0:20 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,release_agent=/x,name=systemd\n";
    text += "31 20 0:21 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";
    Layout::parse(&text)
}
