//! Backup files with the stock clients. Another suite tests what is in them.

use super::ok;
use crate::world::{World, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn stock_clients_export_and_import() {
    for program in ["lxc", "incus"] {
        if std::process::Command::new(program).arg("version").output().is_err() {
            basalt_facility::skip("api::stock", &format!("{program} is not installed"));
            continue;
        }
        let world = World::of(1).await;
        let file = world.directory.path().join("backup").display().to_string();
        ok(&world, program, "init --empty c1").await;
        ok(&world, program, &format!("export c1 {file}")).await;
        ok(&world, program, &format!("import {file} c2")).await;
        ok(&world, program, "delete c1").await;
        ok(&world, program, &format!("import {file}")).await;
        let list = ok(&world, program, "list --format csv -c n").await;
        assert_eq!(list, "c1\nc2\n");

        ok(&world, program, "storage volume create default data").await;
        ok(&world, program, &format!("storage volume export default data {file} --volume-only")).await;
        ok(&world, program, &format!("storage volume import default {file} more")).await;
        assert!(ok(&world, program, "storage volume show default more").await.contains("name: more"));
        eventually("the clients tidy up", async || world.state().backups.is_empty()).await;
    }
}
