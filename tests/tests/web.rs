//! The web console in Chromium, on three real members. The steps are in `api/web/tests`.

#![allow(clippy::unwrap_used)] // fails by panicking

use basalt_tests::imageserver::Authority;
use basalt_tests::provider::Provider;
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, image, migration, require, web};
use serde_json::json;

/// Its VM runs only until the firmware has drawn text, so it does not wait for the tests that boot one.
#[test]
fn walk_through_the_console() {
    walk(&[]);
}

#[test]
#[ignore = "make deep"]
fn every_tab_is_accessible() {
    walk(&[("BASALT_ALL_TABS", "1")]);
}

fn walk(variables: &[(&str, &str)]) {
    require!(facility::containers().or_else(facility::machines).or_else(facility::browser));
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new(directory.path()).unwrap();
    let arguments = vec!["--image-ca-file".to_owned(), authority.file.display().to_string()];
    let bed = Testbed::cluster(&Options { host_link: true, arguments, ..Options::real(3) }).unwrap();
    let url = bed.nodes[0].url();
    let fabric = &bed.fabric;
    let redirect = format!("{url}/oidc/callback");
    let provider = Provider::start(&authority, &fabric.netns(), fabric.gateway().into(), &redirect).unwrap();
    let config = json!({
        "core.web_url": url, "oidc.issuer": provider.issuer, "oidc.client.id": "basalt", "oidc.groups.claim": "groups"
    });
    bed.nodes[0].api().run("PATCH", "/1.0", &json!({"config": config})).unwrap();
    migration::import_busybox(&bed).unwrap();
    let file = bed.dir().join("tiny.tar.gz");
    image::machine(&file).unwrap();
    bed.nodes[0].basalt(&["image", "import", file.to_str().unwrap(), "--alias", "tiny"]).unwrap();
    web::run("walk", &bed, variables).unwrap();
}

#[test]
fn each_command_sends_what_its_action_sends() {
    require!(facility::testbed().or_else(facility::browser));
    web::run("commands", &Testbed::cluster(&Options::fake(1)).unwrap(), &[]).unwrap();
}

#[test]
fn the_overview_has_one_true_finding_for_each_cause() {
    require!(facility::testbed().or_else(facility::browser));
    web::run("findings", &Testbed::cluster(&Options::fake(1)).unwrap(), &[]).unwrap();
}

#[test]
fn the_manual_is_served_and_each_link_to_it_works() {
    require!(facility::testbed().or_else(facility::browser));
    let bed = Testbed::cluster(&Options { host_link: true, ..Options::fake(1) }).unwrap();
    web::run("manual", &bed, &[]).unwrap();
}

/// The console adds up the space of each `disk` once.
#[test]
fn pools_on_one_file_system_report_one_disk() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let node = &bed.nodes[0];
    node.basalt(&["storage", "create", "second", "dir"]).unwrap();
    let state = node.api().get(&format!("/1.0/cluster/members/{}/state", node.name)).unwrap();
    let pools = &state["storage_pools"];
    assert!(pools["default"]["disk"].is_string(), "{pools}");
    assert_eq!(pools["default"]["disk"], pools["second"]["disk"]);
}
