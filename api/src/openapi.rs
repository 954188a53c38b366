//! OpenAPI document of `/1.0`, generated from the code and checked in as `api/openapi.json`, which every member serves.
//!
//! ```text
//!   routes::all --> document (schemas of `basalt_types`) --> must equal openapi.json; WRITE_GOLDEN=1 rewrites it
//! ```
//! A new wire type needs `#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]`. If a type in another module
//! has the same name, add `schemars(rename = "ThingPut")`.
//! Then run `WRITE_GOLDEN=1 cargo nextest run --workspace --lib openapi::`.
//!
//! This module is compiled only for tests, so that the program contains neither the schemas nor their library.

mod document;
// The parts of the document that the wire types do not express.
mod refine;

mod tests {
    use std::path::Path;

    use super::*;
    use crate::routes::server::openapi::DOCUMENT;

    #[test]
    fn the_checked_in_document_is_what_the_code_says() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("openapi.json");
        let mut generated_text = serde_json::to_string_pretty(&document::document()).unwrap();
        generated_text.push('\n');
        if std::env::var_os("WRITE_GOLDEN").is_some() {
            std::fs::write(path, generated_text).unwrap();
        } else {
            assert!(
                generated_text == DOCUMENT,
                "api/openapi.json is out of date: run with WRITE_GOLDEN=1 and review the diff"
            );
        }
    }

    #[test]
    fn no_two_types_share_a_name() {
        let document = document::document();
        let names = document["components"]["schemas"].as_object().unwrap().keys();
        // If two types have the same name, `schemars` appends a number to the name of one of them.
        let numbered_names: Vec<_> = names.filter(|n| n.ends_with(|c: char| c.is_ascii_digit())).collect();
        assert!(numbered_names.is_empty(), "give these a #[schemars(rename)]: {numbered_names:?}");
    }

    #[test]
    fn every_reference_leads_somewhere() {
        fn walk(value: &serde_json::Value, references: &mut Vec<String>) {
            match value {
                serde_json::Value::Object(fields) => {
                    references.extend(fields.get("$ref").and_then(|r| r.as_str()).map(str::to_owned));
                    fields.values().for_each(|v| walk(v, references));
                }
                serde_json::Value::Array(items) => items.iter().for_each(|v| walk(v, references)),
                _ => {}
            }
        }
        let document = document::document();
        let mut found = Vec::new();
        walk(&document, &mut found);
        assert!(found.len() > 100);
        for reference in found {
            assert!(document.pointer(&reference[1..]).is_some(), "{reference}");
        }
    }
}
