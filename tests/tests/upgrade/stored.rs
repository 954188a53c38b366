//! What every stored state has: the responses of the API, and containers with snapshots.

use basalt_tests::api::Api;
use basalt_tests::{facility, require, wait};
use serde_json::{Value, json};

use super::files::{Links, has_files};
use super::sample::{Place, Sample, pool};
use super::{Release, SOON, release_file};

/// Checks that the whole state is there, and that it can be used.
pub(super) fn opens(release: &Release, place: Place, links: Links) {
    require!(facility::containers());
    let sample = Sample::open(release, place);
    let api = &sample.api;
    boot_and_stop(release, api);
    answers_as_before(release, api);
    for (name, directory) in release.containers {
        let instance = name.split_once('/').map_or(*name, |(_, snapshot)| {
            let source = json!({"type": "copy", "source": name});
            api.run("POST", "/1.0/instances", &json!({"name": snapshot, "source": source})).unwrap();
            snapshot
        });
        has_files(api, instance, &pool(&sample.reference).join(directory).join("rootfs"), links);
    }
    api.act("c2", "start", false).unwrap();
    assert_eq!(api.status("c2").unwrap(), "Running");
}

/// The agent sees a machine that has just booted, so it starts instances. Then everything is stopped, as when the state
/// was written.
fn boot_and_stop(release: &Release, api: &Api) {
    for name in release.autostart {
        wait::until_true(&format!("boot.autostart starts {name}"), SOON, || Ok(api.status(name)? == "Running"))
            .unwrap();
    }
    wait::until_true("all are stopped", SOON, || {
        let instances = api.instances()?;
        let mut running = instances.iter().filter(|instance| instance["status"] != "Stopped").peekable();
        let stopped = running.peek().is_none();
        running.try_for_each(|instance| api.act(instance["name"].as_str().unwrap(), "stop", true).map(drop))?;
        Ok(stopped)
    })
    .unwrap();
}

/// Whether `now` contains everything in `before`. It may have more fields, other times of last use, and the group
/// `default`, which later releases have for every member.
pub(super) fn still_says(before: &Value, now: &Value) -> bool {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => before
            .iter()
            .all(|(key, value)| key == "last_used_at" || now.get(key).is_some_and(|now| still_says(value, now))),
        (Value::Array(before), Value::Array(now)) => {
            let is_group = |item: &Value| *item == "default" || item["name"] == "default" && item["members"].is_array();
            let had_group = before.iter().any(is_group);
            let now: Vec<&Value> = now.iter().filter(|item| had_group || !is_group(item)).collect();
            before.len() == now.len() && before.iter().zip(now).all(|(before, now)| still_says(before, now))
        }
        _ => before == now,
    }
}

/// Removes the host's own interfaces from a list of networks, as they are not part of the state.
fn comparable(stem: &str, mut response: Value) -> Value {
    if stem == "networks" {
        response.as_array_mut().unwrap().retain(|network| network["managed"] == true);
    }
    response
}

/// Each file in `expected/` is the response to one GET.
fn answers_as_before(release: &Release, api: &Api) {
    for entry in std::fs::read_dir(release_file(release.revision, "expected")).unwrap() {
        let file = entry.unwrap().path();
        let stem = file.file_stem().unwrap().to_str().unwrap();
        let before = comparable(stem, serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap());
        let path = match stem {
            "audit" => "audit?limit=1000".to_owned(),
            "snapshots-c1" => "instances/c1/snapshots?recursion=1".to_owned(),
            "backups" => "backup-targets/nas/backups?recursion=1".to_owned(),
            "storage-pools-default-volumes" => "storage-pools/default/volumes?recursion=1&all-projects=true".to_owned(),
            name => match name.split_once('-') {
                Some((area @ ("auth" | "cluster"), list)) => format!("{area}/{list}?recursion=1"),
                Some(("network", network)) if !["acls", "zones"].contains(&network) => format!("networks/{network}"),
                _ => format!("{name}?recursion=1&all-projects=true"),
            },
        };
        // Health and the state of pools are known some moments after the start.
        let mut now = Value::Null;
        let same = wait::until_true(&path, SOON, || {
            now = comparable(stem, api.get(&format!("/1.0/{path}"))?);
            if stem == "audit" {
                // Newer records come first.
                let records = now["records"].as_array().unwrap();
                now = records[records.len().saturating_sub(before.as_array().unwrap().len())..].into();
            }
            Ok(still_says(&before, &now))
        });
        same.unwrap_or_else(|error| panic!("{error:#}: before {before:#}, now {now:#}"));
    }
}
