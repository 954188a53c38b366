//! Backups of a stopped container in a Btrfs pool, compared with restic. Both read the same files, compress and encrypt them
//! into a directory on the same disk, and restore them into the same pool.

use std::time::Duration;

use anyhow::{Context, Result};
use basalt_tests::host;
use basalt_tests::testbed::{Options, Testbed};

use super::{ROUNDS, filled_container, synced};
use crate::{Report, Sample, Target};

/// Overwrites 2 MiB of the large file and 20 small ones in the directory `$0`.
const CHANGE: &str = "cd \"$0\" && dd if=/dev/urandom of=data bs=1M seek=4 count=2 conv=notrunc && \
                      for i in $(seq 20); do date +%N > small/$i; done";
/// After a backup, the agent caches checksums in the background, which must not slow the next step down.
const SETTLE: Duration = Duration::from_secs(2);

pub(super) fn measure(report: &mut Report) -> Result<()> {
    host::try_run(&["modprobe", "btrfs"]);
    if !std::fs::read_to_string("/proc/filesystems")?.contains("btrfs") {
        report.skip("backups against restic", "the kernel has no btrfs");
        return Ok(());
    }
    println!("backups: one node, a `btrfs` pool");
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path().to_str().context("a plain path")?;
    let arguments = vec!["--backup-keys".to_owned(), dir.to_owned()];
    let bed = Testbed::cluster(&Options { arguments, storage: "btrfs".into(), ..Options::real(1) })?;
    let root = format!("{}/rootfs", filled_container(&bed)?);
    let copy = format!("{}/storage-pools/default/restic", bed.nodes[0].dir.display());
    let [key, ours, theirs, cache] = ["nas.key", "basalt", "restic", "cache"].map(|name| format!("{dir}/{name}"));
    let basalt = |words: &[&str]| bed.nodes[0].basalt(words).map(drop);
    let holder = bed.nodes[0].holder().to_string();
    let inside = |words: &[&str]| host::run(&[&["nsenter", "--target", &holder, "--mount"], words].concat()).map(drop);
    let restic = |words: &[&str]| {
        inside(&[&["restic", "--repo", &theirs, "--password-file", &key, "--cache-dir", &cache], words].concat())
    };
    basalt(&["backup", "key", &key])?;
    let mut times: [(Vec<f64>, Vec<f64>); 3] = Default::default();
    for _ in 0..ROUNDS {
        std::fs::create_dir(&ours)?;
        basalt(&["backup", "target", "create", "nas", "dir", &format!("path={ours}")])?;
        restic(&["init"])?;
        // A first backup has no cached checksums.
        inside(&["rm", "-f", &format!("{root}/../checksums.bin")])?;
        let [first, incremental, restore] = &mut times;
        for backup in [first, incremental] {
            inside(&["sh", "-c", CHANGE, &root])?;
            backup.1.extend(synced(&|| restic(&["backup", &root]))?);
            backup.0.extend(synced(&|| basalt(&["backup", "run", "nas", "b"]))?);
            std::thread::sleep(SETTLE);
        }
        restore.0.extend(synced(&|| basalt(&["backup", "restore", "nas", "b", "again"]))?);
        basalt(&["delete", "again"])?;
        restore.1.extend(synced(&|| {
            restic(&["restore", "latest", "--target", &copy])?;
            inside(&["sync", "-f", &copy])
        })?);
        basalt(&["backup", "target", "delete", "nas"])?;
        inside(&["rm", "-r", &ours, &theirs, &copy])?;
    }
    let rows = [
        ("first backup of 200 MiB, btrfs", "restic"),
        ("incremental backup of 200 MiB, 1% changed, btrfs", "restic"),
        ("restore of 200 MiB, btrfs", "restic and sync"),
    ];
    for ((name, peer), (ours, theirs)) in rows.into_iter().zip(times) {
        report.ratio((name, "ms"), &Sample(ours), (peer, &Sample(theirs)), Target::AtMost(1.0));
    }
    Ok(())
}
