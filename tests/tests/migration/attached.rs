//! A storage volume that moves with an instance that counts. The counter writes each line to it first, into the sector of that
//! number: so the volume has to have every line of the root disk.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use basalt_model::instance::Kind;
use basalt_tests::testbed::Node;
use basalt_tests::{census, wait};

use crate::migration::SECOND;

const SECTOR: usize = 512;

/// Makes the volume `data` with a snapshot, and gives it to an instance of this member.
pub(super) fn attach(owner: &Node, name: &str, kind: Kind) -> Result<()> {
    let (options, path): (&[&str], &[&str]) = match kind {
        Kind::Container => (&[], &["path=/data"]),
        Kind::VirtualMachine => (&["--type", "block", "size=32MiB"], &[]),
    };
    owner.basalt(&[&["storage", "volume", "create", "default", "data"], options].concat())?;
    owner.basalt(&["storage", "volume", "snapshot", "create", "default", "data", "empty"])?;
    owner
        .basalt(&[&["config", "device", "add", name, "data", "disk", "pool=default", "source=data"], path].concat())?;
    Ok(())
}

/// The command with which the counter writes a line to the volume.
pub(super) fn write(kind: Kind) -> String {
    let file = match kind {
        Kind::Container => "/data/count",
        // By serial number: the guest probes its disks in parallel, so their names can change at every boot.
        Kind::VirtualMachine => "/dev/${disk:=$(grep -l incus_data /sys/block/sd*/device/vpd_pg80 | cut -d/ -f4)}",
    };
    format!("file={file}; echo $n $run | dd of=$file bs={SECTOR} seek=$n conv=sync,notrunc,fsync 2> /dev/null || exit")
}

/// The file with these lines on a member; `None` if the instance with this id has no such volume.
fn file(owner: &Node, id: &str, kind: Kind) -> Result<Option<PathBuf>> {
    let name = match kind {
        Kind::Container => "rootfs/count",
        Kind::VirtualMachine => "root.img",
    };
    let others = census::of(owner)?.volumes.into_iter().filter(|volume| volume != id);
    let files = others.map(|volume| owner.dir.join("storage-pools/default/instances").join(volume).join(name));
    // A VM also has an ISO image.
    Ok(files.filter(|file| file.exists()).max_by_key(|file| file.metadata().map_or(0, |found| found.len())))
}

/// Checks that the volume is on its instance's owner, with its snapshot, and has everything that the counter has
/// `written` to the root disk. It is read on the host: a guest may cache data that is not on its disk.
pub(super) fn check(owner: &Node, (id, kind): (&str, Kind), written: &str) -> Result<()> {
    let found = owner.api().get("/1.0/storage-pools/default/volumes/custom/data")?;
    ensure!(found["location"] == owner.name.as_str(), "the volume is not on {}: {found}", owner.name);
    let sectors = std::fs::read(file(owner, id, kind)?.with_context(|| format!("{} lacks the volume", owner.name))?)?;
    for (line, sector) in written.split_inclusive('\n').zip(1..) {
        let has = sectors.get(sector * SECTOR..).is_some_and(|rest| rest.starts_with(line.as_bytes()));
        ensure!(has, "the volume lacks {line:?}");
    }
    // Only a snapshot that has come along can be copied.
    patiently(owner, &["storage", "volume", "copy", "default/data/empty", "default/then"])?;
    patiently(owner, &["storage", "volume", "delete", "default", "then"])
}

/// Runs a command once the cluster has a leader: after a fault, it may be electing one.
fn patiently(node: &Node, line: &[&str]) -> Result<()> {
    wait::until("the cluster has a leader", 60 * SECOND, || match node.basalt(line) {
        Err(error) if error.to_string().contains("no quorum") => Err(error),
        answered => Ok(Some(answered.map(drop))),
    })?
}
