//! Metadata of the image that an instance was created from (`metadata.yaml`).

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::{Map, or_default};

/// `GET` and `PUT …/metadata` of an instance, and `metadata.yaml`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ImageMetadata {
    pub architecture: String,
    /// Seconds since 1970.
    pub creation_date: i64,
    /// Seconds since 1970; 0 for never.
    pub expiry_date: i64,
    #[serde(deserialize_with = "scalars_as_text")]
    #[cfg_attr(feature = "schema", schemars(with = "Map"))]
    pub properties: Map,
    /// Templates, by the path of the file in the guest that each generates.
    #[serde(deserialize_with = "or_default")]
    #[cfg_attr(feature = "schema", schemars(with = "BTreeMap<String, ImageTemplate>"))]
    pub templates: BTreeMap<String, ImageTemplate>,
}

/// A template that generates a file in the guest.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ImageTemplate {
    /// Events that generate the file: `create`, `copy`, `start`.
    #[serde(deserialize_with = "or_default")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>"))]
    pub when: Vec<String>,
    /// Only when the file does not exist yet.
    pub create_only: bool,
    /// Name of the template.
    pub template: String,
    /// Variables of the template, in addition to those of the instance.
    #[serde(deserialize_with = "scalars_as_text")]
    #[cfg_attr(feature = "schema", schemars(with = "Map"))]
    pub properties: Map,
}

/// `metadata.yaml` as it is parsed from an image. Unlike `ImageMetadata`, it reads unquoted property values directly as
/// text, so that the release `22.10` does not become the number 22.1.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct MetadataYaml {
    architecture: String,
    creation_date: i64,
    expiry_date: i64,
    properties: YamlProperties,
    templates: Option<BTreeMap<String, TemplateYaml>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TemplateYaml {
    when: Option<Vec<String>>,
    create_only: bool,
    template: String,
    properties: YamlProperties,
}

type YamlProperties = Option<BTreeMap<String, Option<String>>>;

impl From<MetadataYaml> for ImageMetadata {
    fn from(yaml: MetadataYaml) -> Self {
        let to_map = |properties: YamlProperties| -> Map {
            properties.unwrap_or_default().into_iter().map(|(key, text)| (key, text.unwrap_or_default())).collect()
        };
        let to_template = |(path, yaml): (String, TemplateYaml)| {
            let TemplateYaml { when, create_only, template, properties } = yaml;
            (
                path,
                ImageTemplate { when: when.unwrap_or_default(), create_only, template, properties: to_map(properties) },
            )
        };
        ImageMetadata {
            architecture: yaml.architecture,
            creation_date: yaml.creation_date,
            expiry_date: yaml.expiry_date,
            properties: to_map(yaml.properties),
            templates: yaml.templates.unwrap_or_default().into_iter().map(to_template).collect(),
        }
    }
}

/// Deserializes a map, and converts its scalar values to text: clients send `"release": 12`.
fn scalars_as_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Map, D::Error> {
    let values: BTreeMap<String, Value> = or_default(deserializer)?;
    let to_text = |value: Value| match value {
        Value::String(text) => Ok(text),
        Value::Null => Ok(String::new()),
        Value::Bool(value) => Ok(value.to_string()),
        Value::Number(value) => Ok(value.to_string()),
        Value::Array(_) | Value::Object(_) => {
            Err(serde::de::Error::custom("every value in properties must be a string"))
        }
    };
    values.into_iter().map(|(key, value)| Ok((key, to_text(value)?))).collect()
}

/// Body of a `PATCH` request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Patch {
    pub architecture: Option<String>,
    pub creation_date: Option<i64>,
    pub expiry_date: Option<i64>,
    pub properties: Map,
    pub templates: BTreeMap<String, ImageTemplate>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lenient_metadata_is_accepted() {
        let text = r#"{"architecture": "x86_64", "properties": {"release": 12, "os": null}, "templates":
            {"/etc/hostname": {"when": ["create", "copy"], "template": "hostname.tpl", "properties": null}}}"#;
        let read: ImageMetadata = serde_json::from_str(text).unwrap();
        assert_eq!(read.properties["release"], "12");
        assert_eq!(read.templates["/etc/hostname"].when, ["create", "copy"]);
        assert_eq!(serde_json::from_str::<ImageMetadata>(r#"{"templates": null}"#).unwrap(), ImageMetadata::default());
        assert!(serde_json::from_str::<ImageMetadata>(r#"{"properties": {"a": []}}"#).is_err());
    }

    #[test]
    fn yaml_and_json_have_the_same_fields() {
        let text = r#"{"architecture": "x86_64", "creation_date": 1, "expiry_date": 2, "properties": {"a": "22.10", "b": null},
            "templates": {"/x": {"when": ["copy"], "create_only": true, "template": "t", "properties": {"c": "1.0"}}}}"#;
        let yaml: MetadataYaml = serde_json::from_str(text).unwrap();
        assert_eq!(ImageMetadata::from(yaml), serde_json::from_str(text).unwrap());
    }
}
