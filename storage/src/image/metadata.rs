//! Parses `metadata.yaml`, the file in an image that states its architecture, dates and descriptive properties.

use std::collections::BTreeMap;
use std::io::Read;

use basalt_model::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Error;

/// Maximum size of the file. Reading stops at this limit, and a larger file is refused without being parsed.
const MAX_BYTES: u64 = 1 << 20;
const MAX_PROPERTIES: usize = 256;

/// Description of an image, from its metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImageMetadata {
    /// The kernel's name for the architecture, such as `x86_64`.
    pub architecture: String,
    /// When the image was created.
    pub creation_date: Timestamp,
    /// When the image expires; never if zero.
    pub expiry: Timestamp,
    /// `os`, `release`, `description` and the like.
    pub properties: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct RawMetadata {
    architecture: String,
    #[serde(default)]
    creation_date: i64,
    #[serde(default)]
    expiry_date: i64,
    properties: Option<Properties>,
}

/// The `properties` map of `metadata.yaml`. Unquoted values keep their text: the release `22.10` is not read as the
/// number 22.1. `None` stands for a key without a value.
pub(super) type Properties = BTreeMap<String, Option<String>>;

/// Reads and parses `metadata.yaml` from a stream.
pub(super) fn read(stream: &mut dyn Read) -> Result<ImageMetadata, Error> {
    let mut text = Vec::new();
    let count = stream
        .take(MAX_BYTES + 1)
        .read_to_end(&mut text)
        .map_err(|error| Error::invalid("image metadata.yaml", error.to_string()))?;
    if count as u64 > MAX_BYTES {
        return Err(Error::invalid("image metadata.yaml", format!("is larger than {MAX_BYTES} bytes")));
    }
    let text =
        basalt_runtime::fs::decode_text(&text).map_err(|_| Error::invalid("image metadata.yaml", "is not UTF-8"))?;
    parse(&text)
}

/// Deserializes `metadata.yaml` into `T`. Quoted numbers and booleans are accepted, as some images have them.
pub(super) fn from_yaml<T: DeserializeOwned>(text: &str) -> Result<T, serde_saphyr::Error> {
    serde_saphyr::from_str_with_options(text, serde_saphyr::options! { coerce_quoted_scalars: true })
}

/// Parses `metadata.yaml`. Unknown keys are ignored.
fn parse(text: &str) -> Result<ImageMetadata, Error> {
    let invalid_error = |reason: String| Error::invalid("image metadata.yaml", reason);
    let raw: RawMetadata = from_yaml(text).map_err(|error| invalid_error(error.to_string()))?;
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if raw.architecture.is_empty() || raw.architecture.len() > 32 || !raw.architecture.chars().all(is_allowed_char) {
        return Err(invalid_error(format!("architecture {:?} is invalid", raw.architecture)));
    }
    let properties = raw.properties.unwrap_or_default();
    if properties.len() > MAX_PROPERTIES {
        return Err(invalid_error(format!("has more than {MAX_PROPERTIES} properties")));
    }
    Ok(ImageMetadata {
        architecture: kernel_name(raw.architecture),
        creation_date: timestamp_from_seconds(raw.creation_date),
        expiry: timestamp_from_seconds(raw.expiry_date),
        properties: properties.into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect(),
    })
}

/// Translates Debian's architecture names, which are common in images, to the kernel's names.
fn kernel_name(architecture: String) -> String {
    let translated_name = match architecture.as_str() {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        "armhf" => "armv7l",
        "i386" => "i686",
        "ppc64el" => "ppc64le",
        _ => return architecture,
    };
    translated_name.to_owned()
}

/// Converts seconds since 1970 to a `Timestamp`, which counts microseconds. A negative value becomes 0.
fn timestamp_from_seconds(value: i64) -> Timestamp {
    Timestamp(u64::try_from(value).unwrap_or(0).saturating_mul(1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_hand_written_yaml() {
        let text = "architecture: amd64\ncreation_date: 1700000000\nproperties:\n  os: Debian\n  release: 22.10\n  \
                    serial: 0420\n  date: '20231114'\n  nested: yes\n  empty:\ntemplates:\n  /etc/hostname:\n    \
                    when: [create]\n";
        let found = parse(text).unwrap();
        assert_eq!(found.architecture, "x86_64");
        assert_eq!(found.creation_date, Timestamp(1_700_000_000_000_000));
        assert_eq!(found.expiry, Timestamp::NEVER);
        let expect = [
            ("date", "20231114"),
            ("empty", ""),
            ("nested", "yes"),
            ("os", "Debian"),
            ("release", "22.10"),
            ("serial", "0420"),
        ];
        let found: Vec<_> = found.properties.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        assert_eq!(found, expect);
        assert!(parse("architecture: x86_64\nproperties:\n").unwrap().properties.is_empty());
        let quoted = parse("architecture: x86_64\ncreation_date: '1700000000'\n").unwrap();
        assert_eq!(quoted.creation_date, Timestamp(1_700_000_000_000_000));
    }

    #[test]
    fn refuses_nonsense() {
        let bomb = "a: &a [x,x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b]\n\
                    d: &d [*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d]\nf: &f [*e,*e,*e,*e,*e,*e,*e]\n\
                    g: [*f,*f,*f,*f,*f,*f,*f,*f]\narchitecture: x86_64\n";
        for bad in ["", "x", "[]", "architecture: [a]", "architecture: ../x", "creation_date: 3", bomb] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn refuses_a_huge_file_unread() {
        assert!(read(&mut std::io::repeat(b'#')).is_err());
    }
}
