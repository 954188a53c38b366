//! Storage volumes with the stock clients. Another suite tests whether guests see the files.

use super::{ok, refused};
use crate::world::World;

#[tokio::test(flavor = "multi_thread")]
async fn stock_clients_manage_volumes() {
    for program in ["lxc", "incus"] {
        if std::process::Command::new(program).arg("version").output().is_err() {
            basalt_facility::skip("api::stock", &format!("{program} is not installed"));
            continue;
        }
        let world = World::of(1).await;
        volumes(&world, program).await;
        snapshots(&world, program).await;
    }
}

async fn volumes(world: &World, program: &str) {
    let volume = async |line: &str| ok(world, program, &format!("storage volume {line}")).await;
    volume("create default data size=1GiB").await;
    volume("create default disk --type=block").await;
    let list = volume("list default type=custom --format csv").await;
    assert!(list.contains("custom,data,") && list.contains("custom,disk,"), "{list}");
    assert!(volume("show default data").await.contains("size: 1GiB"));
    volume("set default data user.a=b").await;
    assert_eq!(volume("get default data user.a").await.trim(), "b");
    volume("unset default data user.a").await;
    assert_eq!(volume("get default data user.a").await.trim(), "");

    ok(world, program, "init --empty c1").await;
    volume("attach default data c1 /mnt").await;
    assert!(volume("show default data").await.contains("/1.0/instances/c1"));
    let busy = refused(world, program, "storage volume delete default data").await;
    assert!(busy.contains("The storage volume is still in use"), "{busy}");
    volume("rename default data old").await;
    assert!(ok(world, program, "config device show c1").await.contains("source: old"));
    // The device keeps its name.
    let devices = ok(world, program, "config device list c1").await;
    volume(&format!("detach default old c1 {}", devices.trim())).await;
    volume("attach-profile default old default extra /srv").await;
    assert!(ok(world, program, "profile show default").await.contains("source: old"));
    volume("detach-profile default old default extra").await;

    ok(world, program, "storage create fast dir").await;
    volume("copy default/old fast/copy").await;
    volume("copy default/old fast/copy --refresh").await;
    volume("move fast/copy default/moved").await;
    volume("move default/moved default/data").await;
    ok(world, program, "project create other").await;
    volume("copy default/data default/data --target-project other").await;
    assert!(volume("list default --all-projects --format csv").await.contains("other"));
    volume("delete default disk").await;
}

async fn snapshots(world: &World, program: &str) {
    let volume = async |line: &str| ok(world, program, &format!("storage volume {line}")).await;
    // LXD has no group of commands for them.
    let lines = match program {
        "lxc" => [
            "snapshot default data s0",
            "snapshot default data s0 --reuse",
            "show default data/s0",
            "restore default data s0",
            "rename default data/s0 data/s1",
            "copy default/data/s1 default/again",
            "delete default data/s1",
        ],
        _ => [
            "snapshot create default data s0",
            "snapshot create default data s0 --reuse",
            "snapshot show default data/s0",
            "snapshot restore default data s0",
            "snapshot rename default data s0 s1",
            "copy default/data/s1 default/again",
            "snapshot delete default data s1",
        ],
    };
    for line in lines {
        volume(line).await;
    }
    if program == "incus" {
        volume("snapshot create default data").await;
        assert!(volume("snapshot list default data --format csv").await.contains("snap0"));
        let file = world.directory.path().join("installer.iso");
        std::fs::write(&file, "an image").unwrap();
        volume(&format!("import default {} installer --type=iso", file.display())).await;
        assert!(volume("show default installer").await.contains("content_type: iso"));
    }
}
