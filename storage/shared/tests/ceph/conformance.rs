//! The suite that every driver passes.

use basalt_facility::{ceph, require};
use basalt_storage::testing::{self, Subject};

use super::Bed;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn ports() {
    require!(ceph::missing_manager());
    let bed = Bed::with_manager();
    let store = bed.host(1).open().await;
    let image = testing::image(&bed.hosts.directory.path().join("images")).await.unwrap();
    testing::conformance(&Subject { store, image, unpacks_image_content: true, supports_quotas: true }).await;
    assert_eq!(bed.images(), 0, "{}", bed.ceph.run("rbd ls -l p"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn interrupted_builds() {
    require!(ceph::missing());
    let bed = Bed::start();
    let host = bed.host(1);
    testing::interrupted_builds(async || host.try_open().await).await;
    assert_eq!(bed.images(), 0, "{}", bed.ceph.run("rbd ls -l p"));
}
