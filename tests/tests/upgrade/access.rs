//! The API token in a stored state.

use std::path::Path;

use basalt_tests::{facility, require, wait};
use serde_json::{Value, json};

use super::SOON;
use super::from_62dc527::RELEASE;
use super::sample::{Place, Sample};

#[test]
fn the_api_token_is_accepted_with_the_rights_of_its_group() {
    require!(facility::containers());
    let sample = Sample::open(&RELEASE, Place::Moved);
    let token = std::fs::read_to_string(sample.used.join("token")).unwrap();
    let get = |path: &str| -> anyhow::Result<Value> {
        let mut curl = sample.bed.nodes[0].inside(Path::new("curl"));
        curl.args(["--silent", "--insecure", "--noproxy", "*"]);
        curl.args(["--header", &format!("Authorization: Bearer {}", token.trim())]);
        Ok(serde_json::from_slice(&curl.arg(format!("https://127.0.0.1:8443{path}")).output()?.stdout)?)
    };
    wait::until_true("the token is accepted", SOON, || {
        Ok(get("/1.0/auth/identities/current")?["metadata"]["name"] == "ci")
    })
    .unwrap();
    assert_eq!(get("/1.0/instances?project=shop").unwrap()["metadata"], json!([]));
    assert_eq!(get("/1.0/instances/c1").unwrap()["error_code"], 404, "the group has no role in the default project");
}
