//! The routes, parameters and fields of the previous release still exist.

use std::collections::BTreeSet;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, host, release, require};
use serde_json::Value;

use super::{release_file, text};

/// Every route with its parameters, and every field in its requests (`>`) and responses (`<`).
fn offers(document: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, route) in methods.as_object().unwrap() {
            let route_name = format!("{method} {path}");
            for parameter in route["parameters"].as_array().into_iter().flatten() {
                found.insert(format!("{route_name} ?{}", parameter["name"].as_str().unwrap()));
            }
            let mut within = |sign: &str, content: &Value| {
                for (kind, body) in content.as_object().into_iter().flatten() {
                    let mut fields = Fields { document, found: &mut found, within: Vec::new() };
                    fields.add(&body["schema"], &format!("{route_name} {sign} {kind}: "));
                }
            };
            within(">", &route["requestBody"]["content"]);
            for answer in route["responses"].as_object().into_iter().flat_map(|answers| answers.values()) {
                within("<", &answer["content"]);
            }
            found.insert(route_name);
        }
    }
    found
}

struct Fields<'a> {
    document: &'a Value,
    found: &'a mut BTreeSet<String>,
    /// References that are being resolved, as some refer to themselves.
    within: Vec<String>,
}

impl Fields<'_> {
    fn add(&mut self, schema: &Value, prefix: &str) {
        if let Some(name) = schema["$ref"].as_str() {
            if !self.within.iter().any(|outer| outer == name) {
                self.within.push(name.to_owned());
                let document = self.document;
                self.add(document.pointer(name.trim_start_matches('#')).unwrap(), prefix);
                self.within.pop();
            }
            return;
        }
        for part in ["allOf", "anyOf", "oneOf"].iter().flat_map(|key| schema[*key].as_array().into_iter().flatten()) {
            self.add(part, prefix);
        }
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let path = format!("{prefix}{name}");
            self.add(field, &format!("{path}."));
            self.found.insert(path);
        }
        self.add_inner(&schema["items"], prefix);
        self.add_inner(&schema["additionalProperties"], &format!("{prefix}*."));
    }

    fn add_inner(&mut self, schema: &Value, prefix: &str) {
        if schema.is_object() {
            self.add(schema, prefix);
        }
    }
}

#[test]
fn every_route_and_field_is_still_there() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let now = bed.nodes[0].api().call("GET", "/1.0/openapi.json", &Value::Null).unwrap().json();
    let now = offers(&now);
    let before = host::run(&["zstd", "-dqc", text(&release_file(release::PREVIOUS, "openapi.json.zst"))]).unwrap();
    let before = offers(&serde_json::from_str(&before).unwrap());
    assert!(before.len() > 3000, "{}", before.len());
    let gone: Vec<&str> = before.difference(&now).map(String::as_str).collect();
    assert!(gone.is_empty(), "{} are gone:\n{}", gone.len(), gone.join("\n"));
}
