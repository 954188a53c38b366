//! Only certificates are stored as certificates, and only those with which a client can connect are trusted.

#![allow(clippy::disallowed_methods)] // runs openssl as a user would

use std::process::Command;

use basalt_model::command::ClusterCommand;
use serde_json::json;

use crate::world::World;

#[tokio::test]
async fn a_key_in_a_certificate_file_is_neither_stored_nor_shown() {
    let world = World::of(1).await;
    let client = world.client();
    let made = rcgen::generate_simple_self_signed(vec!["new".to_owned()]).unwrap();
    let certificate = made.cert.pem();
    let key = made.signing_key.serialize_pem();
    for both in [format!("{key}{certificate}"), format!("{certificate}{key}")] {
        let pair = json!({"cluster_certificate": both, "cluster_certificate_key": both});
        client.put("/1.0/cluster/certificate", pair).await.ok();
        client.put("/1.0/cluster/web-certificate", json!({"certificate": both, "key": both})).await.ok();
        client.patch("/1.0", json!({"config": {"network.ovn.client_cert": both}})).await.ok();
        client.post("/1.0/certificates", json!({"name": "ci", "certificate": both})).await.ok();
        let state = world.state();
        let trusted = state.certificates.values().next().unwrap();
        let web = state.secrets.web_certificate.as_ref().unwrap();
        let ovn = &state.config["network.ovn.client_cert"];
        assert_eq!([&state.secrets.api_certificate, &web.certificate, ovn, &trusted.certificate], [&certificate; 4]);
        client.delete(&format!("/1.0/certificates/{}", trusted.fingerprint)).await.ok();
    }
    let refusal = client.patch("/1.0", json!({"config": {"network.ovn.ca_cert": key}})).await.error(400);
    assert!(refusal.starts_with("config.network.ovn.ca_cert"), "{refusal}");

    // As a member of release 0.1.0 stores it.
    let stored = ClusterCommand::SetApiCertificate { certificate: format!("{key}{certificate}"), key };
    world.propose(basalt_model::Command::Cluster(stored)).await;
    assert_eq!(client.get("/1.0").await.ok()["environment"]["certificate"], certificate);
}

#[tokio::test]
async fn a_certificate_that_could_not_log_in_is_refused() {
    let world = World::of(1).await;
    let curve = |name: &str| format!("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:{name} -nodes -keyout key");
    for (command, refusal) in [
        (curve("P-384"), None),
        ("req -x509 -newkey ed25519 -nodes -keyout key".to_owned(), None),
        ("req -x509 -newkey rsa:2048 -nodes -keyout key".to_owned(), None),
        (curve("P-521"), Some("has a key that is not P-256")),
        (curve("secp256k1"), Some("has a key that is not P-256")),
        (curve("P-256") + " -addext 1.2.3.4=critical,ASN1:NULL", Some("cannot be used for TLS")),
    ] {
        let mut openssl = Command::new("openssl");
        openssl.args(command.split(' ')).args(["-subj", "/CN=client"]).current_dir(world.directory.path());
        let certificate = String::from_utf8(openssl.output().unwrap().stdout).unwrap();
        let answer = world.client().post("/1.0/certificates", json!({"certificate": certificate})).await;
        match refusal {
            None => drop(answer.ok()),
            Some(refusal) => assert!(answer.error(400).contains(refusal), "{command}"),
        }
    }
    let version_1 = json!({"certificate": include_str!("pem/version-1.crt")});
    assert!(world.client().post("/1.0/certificates", version_1).await.error(400).contains("version 3"));
}
