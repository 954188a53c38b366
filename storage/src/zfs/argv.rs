//! Builds the `zfs` and `zpool` command lines of the ZFS driver, without running them. A golden-file test lists them
//! all.

use std::path::Path;
use std::time::Duration;

use basalt_runtime::{Invocation, fs};

use super::names::{Dataset, path_text};

const QUICK_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline for `zpool` commands, which scan devices, write labels and replay logs.
const POOL_DEADLINE: Duration = Duration::from_secs(180);
/// Deadline for commands that free blocks while other writers are active.
const DESTROY_DEADLINE: Duration = Duration::from_secs(300);
/// Deadline for sending a whole volume over a slow connection.
const STREAM_DEADLINE: Duration = Duration::from_secs(7 * 24 * 3600);

/// A property and its value.
pub(super) type Property<'a> = (&'a str, &'a str);

fn zfs(verb: &str) -> Invocation {
    Invocation::new("zfs").arg(verb).time_limit(QUICK_DEADLINE)
}

fn zpool(verb: &str) -> Invocation {
    Invocation::new("zpool").arg(verb).time_limit(POOL_DEADLINE)
}

fn with_properties(invocation: Invocation, flag: &str, properties: &[Property<'_>]) -> Invocation {
    properties.iter().fold(invocation, |command, (name, value)| command.arg(flag).arg(format!("{name}={value}")))
}

/// Whether the command may mount or remove a dataset. zfs-fuse cannot safely do that concurrently with other commands.
pub(super) fn must_run_alone(command: &Invocation) -> bool {
    let verb = command.args.first().map(String::as_str);
    // zfs-fuse mounts a new clone even with `canmount=noauto`.
    matches!(verb, Some("mount" | "clone" | "set" | "inherit" | "rename" | "rollback" | "import" | "destroy"))
}

/// Tests whether ZFS answers.
pub(super) fn ping() -> Invocation {
    Invocation::new("zpool").args(["list", "-H", "-o", "name"]).time_limit(Duration::from_secs(20))
}

pub(super) fn health(pool: &str) -> Invocation {
    Invocation::new("zpool").args(["list", "-H", "-o", "health", pool]).time_limit(QUICK_DEADLINE)
}

/// Creates a zpool. `stamps` are the user properties that mark it as belonging to this member and pool.
pub(super) fn create_pool(flavour: Flavour, pool: &str, vdev: &Path, stamps: &[Property<'_>]) -> Invocation {
    let mut command = zpool("create").args(["-o", "cachefile=none"]);
    let common_properties = [("canmount", "off"), ("mountpoint", "none"), ("devices", "off"), ("atime", "off")];
    let flavour_properties: &[Property<'_>] = match flavour {
        Flavour::Kernel => {
            command = command.args(["-o", "ashift=12", "-o", "autotrim=on"]);
            &[("xattr", "sa"), ("acltype", "posixacl"), ("compression", "on")]
        }
        Flavour::Fuse => &[("xattr", "on")],
    };
    for properties in [&common_properties[..], flavour_properties, stamps] {
        command = with_properties(command, "-O", properties);
    }
    command.arg(pool).arg(path_text(vdev))
}

/// Imports a zpool. `directory` holds the pool's file or device, or a link to it. Without `force`, ZFS refuses a zpool
/// that was last used by a host with another host ID and was not exported there.
pub(super) fn import_pool(flavour: Flavour, pool: &str, directory: &Path, force: bool) -> Invocation {
    let command =
        zpool("import").args(force.then_some("-f")).args(["-o", "cachefile=none", "-d"]).arg(path_text(directory));
    match flavour {
        Flavour::Kernel => command.args(["-N", pool]),
        // zfs-fuse has no `-N`, but it mounts no dataset of this driver automatically, because all are `noauto`.
        Flavour::Fuse => command.arg(pool),
    }
}

pub(super) fn export_pool(pool: &str) -> Invocation {
    zpool("export").arg(pool)
}

pub(super) fn destroy_pool(pool: &str) -> Invocation {
    zpool("destroy").arg(pool)
}

/// Lets a pool use all of a file that was enlarged.
pub(super) fn expand_pool(pool: &str, vdev: &Path) -> Invocation {
    zpool("online").args(["-e", pool]).arg(path_text(vdev))
}

/// Datasets whose properties are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only the named dataset.
    One,
    /// The dataset and its children, without their snapshots, of which there may be thousands.
    Children,
    /// The dataset and all its descendants and snapshots.
    All,
}

/// Reads properties of datasets and snapshots.
pub(super) fn get(dataset: &str, scope: Scope, properties: &[&str]) -> Invocation {
    let command = zfs("get").args(["-H", "-p"]);
    let command = match scope {
        Scope::One => command,
        Scope::Children => command.args(["-d", "1"]),
        Scope::All => command.arg("-r"),
    };
    command.args(["-o", "name,property,value,source"]).arg(properties.join(",")).arg(dataset)
}

/// Creates a dataset that is never mounted, and only serves as the parent of other datasets.
pub(super) fn create_parent_dataset(dataset: &str, properties: &[Property<'_>]) -> Invocation {
    with_properties(zfs("create").args(["-o", "canmount=off", "-o", "mountpoint=none"]), "-o", properties).arg(dataset)
}

pub(super) fn create(dataset: &Dataset, properties: &[Property<'_>]) -> Invocation {
    with_mount_point(zfs("create"), dataset, properties).arg(&dataset.name)
}

pub(super) fn clone(snapshot: &str, dataset: &Dataset, properties: &[Property<'_>]) -> Invocation {
    with_mount_point(zfs("clone"), dataset, properties).arg(snapshot).arg(&dataset.name)
}

/// Creates a clone without a mount point.
pub(super) fn clone_unmounted(snapshot: &str, dataset: &str, properties: &[Property<'_>]) -> Invocation {
    let command = zfs("clone").args(["-o", "canmount=noauto", "-o", "mountpoint=none"]);
    with_properties(command, "-o", properties).args([snapshot, dataset])
}

/// Creates a sparse zvol. `volmode=dev` hides the guest's partitions from the host.
pub(super) fn create_disk(name: &str, size: u64, block_size: Option<u64>) -> Invocation {
    let command = zfs("create").args(["-s", "-V"]).arg(size.to_string()).args(["-o", "volmode=dev"]);
    let command = match block_size {
        Some(block_size) => command.arg("-o").arg(format!("volblocksize={block_size}")),
        None => command,
    };
    command.arg(name)
}

pub(super) fn clone_disk(snapshot: &str, name: &str) -> Invocation {
    zfs("clone").args(["-o", "volmode=dev", snapshot, name])
}

fn with_mount_point(command: Invocation, dataset: &Dataset, properties: &[Property<'_>]) -> Invocation {
    let mount_point = path_text(&dataset.mount_point);
    let command = with_properties(command, "-o", &[("canmount", "noauto"), ("mountpoint", &mount_point)]);
    with_properties(command, "-o", properties)
}

pub(super) fn set(dataset: &str, property: Property<'_>) -> Invocation {
    zfs("set").arg(format!("{}={}", property.0, property.1)).arg(dataset)
}

pub(super) fn inherit(dataset: &str, property: &str) -> Invocation {
    zfs("inherit").args([property, dataset])
}

/// Atomically takes a snapshot of a dataset, and of its zvol if it has one.
pub(super) fn snapshot(snapshot: &str) -> Invocation {
    zfs("snapshot").args(["-r", snapshot])
}

/// Like [`snapshot`], and sets `property` on the new snapshot.
pub(super) fn snapshot_with_property(snapshot: &str, property: Property<'_>) -> Invocation {
    with_properties(zfs("snapshot").arg("-r"), "-o", &[property]).arg(snapshot)
}

/// Rolls the dataset back to its newest snapshot.
pub(super) fn rollback(snapshot: &str) -> Invocation {
    zfs("rollback").arg(snapshot).time_limit(DESTROY_DEADLINE)
}

/// Renames a dataset with its descendants, or a snapshot together with the zvol's snapshot of the same name.
pub(super) fn rename(from: &str, to: &str) -> Invocation {
    let command = if from.contains('@') { zfs("rename").arg("-r") } else { zfs("rename") };
    command.args([from, to])
}

pub(super) fn mount(dataset: &str) -> Invocation {
    zfs("mount").arg(dataset)
}

pub(super) fn unmount(dataset: &str) -> Invocation {
    zfs("unmount").arg(dataset)
}

/// Destroys the dataset with its snapshots and descendants. Clones of the snapshots are never destroyed.
pub(super) fn destroy(dataset: &str) -> Invocation {
    zfs("destroy").args(["-r", dataset]).time_limit(DESTROY_DEADLINE)
}

/// Sends a snapshot, or the changes since the snapshot `base`. Data stays compressed. An encrypted dataset is sent
/// decrypted, because the receiver has another key.
pub(super) fn send(base: Option<&str>, snapshot: &str) -> Invocation {
    let command = zfs("send").arg("-c").time_limit(STREAM_DEADLINE);
    match base {
        Some(base) => command.args(["-i", base, snapshot]),
        None => command.arg(snapshot),
    }
}

/// Sends the changes since the snapshot `base` without optional stream features, so that the stream has the fewest
/// record types.
pub(super) fn send_plain(base: &str, snapshot: &str) -> Invocation {
    zfs("send").args(["-i", base, snapshot]).time_limit(STREAM_DEADLINE)
}

/// Sends the rest of a stream that was cut off.
pub(super) fn resume_send(token: &str) -> Invocation {
    zfs("send").args(["-t", token]).time_limit(STREAM_DEADLINE)
}

/// Prints the contents of a resume token.
pub(super) fn describe_token(token: &str) -> Invocation {
    zfs("send").args(["-n", "-v", "-t", token])
}

/// Receives a stream as this snapshot, and keeps the partial state if the stream is cut off. With an origin, the
/// dataset is created as a clone of it. The properties in `excluded` are not taken from the stream.
pub(super) fn receive(
    snapshot: &str,
    origin: Option<&str>,
    properties: &[Property<'_>],
    excluded: &[&str],
) -> Invocation {
    let command = with_properties(zfs("receive").args(["-s", "-u"]), "-o", properties).time_limit(STREAM_DEADLINE);
    let command = excluded.iter().fold(command, |command, property| command.args(["-x", property]));
    match origin {
        Some(origin) => command.arg("-o").arg(format!("origin={origin}")),
        None => command,
    }
    .arg(snapshot)
}

/// Discards the partial state of an interrupted receive.
pub(super) fn abort_receive(dataset: &str) -> Invocation {
    zfs("receive").args(["-A", dataset])
}

/// An implementation of ZFS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flavour {
    /// OpenZFS in the kernel.
    Kernel,
    /// The zfs-fuse daemon.
    Fuse,
}

impl Flavour {
    /// Selects the kernel implementation if its control device exists.
    pub(super) fn detect() -> Self {
        if fs::exists("/dev/zfs") { Flavour::Kernel } else { Flavour::Fuse }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the commands with the golden file, which has one per line. `BASALT_BLESS=1` rewrites the file.
    #[test]
    fn golden() {
        let volume = Dataset { name: "p/instances/i".into(), mount_point: "/s/instances/i".into() };
        let stamps = [("basalt:member", "n1"), ("basalt:pool", "default")];
        let image = Path::new("/s/disks/default.img");
        let all = [
            ping(),
            health("p"),
            create_pool(Flavour::Kernel, "p", image, &stamps),
            create_pool(Flavour::Fuse, "p", image, &stamps),
            import_pool(Flavour::Kernel, "p", Path::new("/s/disks"), false),
            import_pool(Flavour::Fuse, "p", Path::new("/s/disks"), true),
            export_pool("p"),
            destroy_pool("p"),
            expand_pool("p", image),
            get("p/instances/i", Scope::One, &["mounted", "basalt:epoch"]),
            get("p/instances", Scope::Children, &["used"]),
            get("p", Scope::All, &["used"]),
            create_parent_dataset("p/images", &[("volmode", "dev")]),
            create(&volume, &[("refquota", "1024")]),
            clone("p/images/f@readonly", &volume, &[("basalt:epoch", "3")]),
            clone_unmounted("p/instances/i@snap-s", "p/branches/i.next", &[("basalt:epoch", "3")]),
            create_disk("p/instances/i/disk", 1 << 20, None),
            create_disk("p/instances/i/disk", 1 << 20, Some(65536)),
            clone_disk("p/images/f/disk@readonly", "p/instances/i/disk"),
            set("p/instances/i", ("refquota", "none")),
            inherit("p", "basalt:pool"),
            snapshot("p/images/f@readonly"),
            snapshot_with_property("p/views/v@snap-s", ("basalt:guid", "g")),
            rollback("p/instances/i@snap-s"),
            rename("p/images/f", "p/deleted/f"),
            rename("p/instances/i@snap-s", "p/instances/i@kept-k"),
            mount("p/instances/i"),
            unmount("p/instances/i"),
            destroy("p/instances/i"),
            send(None, "p/instances/i@snap-s"),
            send(Some("p/instances/i@snap-s"), "p/instances/i@snap-t"),
            send_plain("p/instances/i@kept-k", "p/instances/i@snap-t"),
            resume_send("1-a"),
            describe_token("1-a"),
            receive("p/views/v@snap-s", None, &[("canmount", "noauto")], &["sharenfs"]),
            receive("p/views/v@snap-t", Some("p/instances/i@snap-s"), &[], &[]),
            abort_receive("p/instances/i"),
        ];
        let found: String = all.iter().map(|command| format!("{} {:?}\n", command, command.time_limit)).collect();
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/zfs/argv.golden");
        if std::env::var_os("BASALT_BLESS").is_some() {
            std::fs::write(path, &found).unwrap();
        }
        assert_eq!(found, std::fs::read_to_string(path).unwrap());
    }

    #[test]
    fn clones_wait_for_other_mounts() {
        let view = Dataset { name: "p/views/v".into(), mount_point: "/pool/views/v".into() };
        assert!(must_run_alone(&clone("p/instances/i@snap-s", &view, &[])) && must_run_alone(&destroy(&view.name)));
    }
}
