//! Disks at paths that lead through links of the guest.

use basalt_driver::{Disk, InstanceDriver, testing};

use crate::bed::{FORCE, RootKind, TestBed, launch, sh, text};
use crate::reboot::reboot;

/// Most distributions have links such as `/var/run` and `/bin`.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_can_be_behind_links_of_the_guest() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    let data = bed.directory.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("file"), "x").unwrap();
    let root = testing::container(&mut guest).root.path.clone();
    for (target, link) in [("/tmp", "absolute"), ("tmp", "relative"), ("/root", "itself")] {
        std::os::unix::fs::symlink(target, root.join(link)).unwrap();
    }
    launch(&driver, &guest).await;
    let disk = |path: &&str| Disk {
        device: path.replace('/', ""),
        source: data.clone(),
        path: Some((*path).to_owned()),
        ..Disk::default()
    };
    guest.disks = ["/absolute/one", "/relative/two", "/itself"].iter().map(disk).collect();
    let seen = "cat /tmp/one/file /tmp/two/file /root/file";
    driver.prepare(&guest).await.unwrap();
    assert_eq!(text(&sh(&driver, guest.id, seen).await), "xxx");
    reboot(&driver, guest.id).await;
    assert_eq!(text(&sh(&driver, guest.id, seen).await), "xxx");
    driver.stop(guest.id, FORCE).await.unwrap();
    guest.start_number = 2;
    launch(&driver, &guest).await;
    assert_eq!(text(&sh(&driver, guest.id, seen).await), "xxx");
    guest.disks.clear();
    driver.prepare(&guest).await.unwrap();
    assert_eq!(text(&sh(&driver, guest.id, "echo /tmp/* /root/*").await), "/tmp/* /root/*");
    driver.destroy(guest.id).await.unwrap();
}
