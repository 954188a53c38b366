//! Finds images on a Simplestreams server. Its `streams/v1/index.json` names product files, a product has versions, and
//! a version has files with hashes.
//!
//! The product file has the hash of each file and the *combined* hash of the metadata followed by the root file system,
//! which is the image's fingerprint. An `Offer` has the files, fingerprint and properties of one image.

use std::collections::BTreeMap;

use basalt_model::instance::Kind;
use basalt_model::{Fingerprint, Timestamp};
use basalt_port::remote::{ListedImage, Offer, OfferedFile};
use http::HeaderMap;
use serde::Deserialize;
use serde_json::Value;

use crate::error::Error;
use crate::fetch::{Fetcher, ServerAccess};
use crate::url::Url;

/// Maximum size of the index and of each product file, in bytes. The files of the large public servers are a tenth of
/// this size.
const MAX_CATALOG_SIZE: usize = 64 << 20;
/// Maximum number of product files read from one index.
const MAX_PRODUCT_FILES: usize = 16;
/// Minimum length of a name that is treated as the prefix of a fingerprint.
const SHORTEST_PREFIX: usize = 8;

/// Search criteria for an image.
#[derive(Debug, Clone, Copy)]
pub(super) struct Query<'a> {
    /// An alias such as `alpine/edge` or `alpine/edge/arm64`, or a fingerprint or its prefix.
    pub(super) name: &'a str,
    pub(super) kind: Kind,
    /// Architectures by their kernel names; the first is preferred.
    pub(super) architectures: &'a [String],
    /// Whether this host can read a squashfs root file system.
    pub(super) can_read_squashfs: bool,
}

/// Downloads the catalog of a server.
pub(super) async fn fetch_products(
    fetcher: &Fetcher,
    access: &ServerAccess,
    base_url: &Url,
) -> Result<Vec<Product>, Error> {
    let index: Index = fetch_json(fetcher, access, &base_url.join_below("streams/v1/index.json")?).await?;
    let product_entries = index.index.into_values().filter(|entry| entry.datatype == "image-downloads");
    let mut products = Vec::new();
    for entry in product_entries.take(MAX_PRODUCT_FILES) {
        let file: Products = fetch_json(fetcher, access, &base_url.join_below(&entry.path)?).await?;
        products.extend(file.products.into_values());
    }
    Ok(products)
}

/// Returns the newest usable build of each product, for each kind of instance.
pub(super) fn list(
    products: &[Product],
    base_url: &Url,
    architectures: &[String],
    can_read_squashfs: bool,
) -> Vec<ListedImage> {
    let mut images = Vec::new();
    for product in products {
        let architecture = kernel_architecture_name(&product.arch).to_owned();
        if !architectures.contains(&architecture) {
            continue;
        }
        let aliases = product.aliases.split(',').map(str::trim).filter(|alias| !alias.is_empty());
        let aliases: Vec<String> = aliases.map(str::to_owned).collect();
        for kind in [Kind::Container, Kind::VirtualMachine] {
            let query = Query { name: "", kind, architectures, can_read_squashfs };
            let newest_image = product.versions.iter().rev().find_map(|(serial, version)| {
                let build = version.builds(&query).into_iter().next()?;
                let offer = product.offer(base_url, serial, version, &build).ok()?;
                let built_at = build_date(serial).unwrap_or(Timestamp::NEVER);
                Some(ListedImage {
                    offer,
                    aliases: aliases.clone(),
                    kind,
                    architecture: architecture.clone(),
                    built_at,
                })
            });
            images.extend(newest_image);
        }
    }
    images
}

/// Parses the date at the start of a serial such as `20260202_13:00`.
fn build_date(serial: &str) -> Option<Timestamp> {
    Some(parse_date(&format!("{}-{}-{}", serial.get(..4)?, serial.get(4..6)?, serial.get(6..8)?)))
}

async fn fetch_json<T: serde::de::DeserializeOwned>(
    fetcher: &Fetcher,
    access: &ServerAccess,
    url: &Url,
) -> Result<T, Error> {
    match fetcher.get(access, url, &HeaderMap::new()).await {
        Ok(response) => response.json(MAX_CATALOG_SIZE).await,
        Err(Error::Missing(url)) => {
            Err(Error::InvalidResponse { url, why: "is missing: this is not a simplestreams server".into() })
        }
        Err(other) => Err(other),
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Index {
    index: BTreeMap<String, Entry>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Entry {
    datatype: String,
    path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Products {
    products: BTreeMap<String, Product>,
}

/// One product: an operating system's release for one architecture.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Product {
    aliases: String,
    arch: String,
    os: String,
    release: String,
    release_title: String,
    variant: String,
    version: String,
    label: String,
    support_eol: String,
    requirements: Requirements,
    /// The same as `requirements`: some servers prefix the key with the name of their client.
    incus_requirements: Requirements,
    lxd_requirements: Requirements,
    /// The versions by serial, such as `20260202_13:00`.
    versions: BTreeMap<String, Version>,
}

/// What an image needs of its host, such as `cgroup: v1`. Some servers write `false` without quotes.
type Requirements = Option<BTreeMap<String, Value>>;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Version {
    label: String,
    items: BTreeMap<String, Item>,
}

/// One file of a version. A metadata file has one `combined_*` hash for each type of root file that it can be used
/// with.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Item {
    /// The file's type, such as `squashfs` or `incus.tar.xz`.
    ftype: String,
    path: String,
    size: u64,
    sha256: String,
    requirements: Requirements,
    combined_sha256: String,
    combined_rootxz_sha256: String,
    combined_squashfs_sha256: String,
    #[serde(rename = "combined_disk-kvm-img_sha256")]
    combined_disk_kvm_sha256: String,
    combined_disk1_img_sha256: String,
    #[serde(rename = "combined_disk1-img_sha256")]
    combined_disk1_sha256: String,
    combined_uefi1_img_sha256: String,
    #[serde(rename = "combined_uefi1-img_sha256")]
    combined_uefi1_sha256: String,
}

/// One usable combination of a version's files, with their common fingerprint.
struct Build<'a> {
    metadata: &'a Item,
    /// The root file system or disk. `None` for a unified image, whose `metadata` file also contains the root.
    root: Option<&'a Item>,
    fingerprint: Fingerprint,
}

/// Returns the image in `products` that matches `query`.
///
/// # Errors
/// No image matches, or the matching ones cannot be used here.
pub(super) fn find(products: &[Product], base_url: &Url, query: &Query<'_>) -> Result<Offer, Error> {
    let mut has_alias_match = false;
    for architecture in query.architectures {
        for product in products.iter().filter(|p| kernel_architecture_name(&p.arch) == *architecture) {
            if !product.has_alias(query.name) {
                continue;
            }
            has_alias_match = true;
            for (serial, version) in product.versions.iter().rev() {
                if let Some(build) = version.builds(query).into_iter().next() {
                    return product.offer(base_url, serial, version, &build);
                }
            }
        }
    }
    if let Some(offer) = find_by_fingerprint(products, base_url, query) {
        return offer;
    }
    Err(Error::Missing(if has_alias_match {
        format!("Image {:?} on {base_url} with a usable {} build", query.name, query.kind.as_str())
    } else {
        format!("Image {:?} for {} on {base_url}", query.name, query.architectures.join(" or "))
    }))
}

fn find_by_fingerprint(products: &[Product], base_url: &Url, query: &Query<'_>) -> Option<Result<Offer, Error>> {
    if query.name.len() < SHORTEST_PREFIX || !query.name.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    // A fingerprint identifies exactly one build, so both kinds are searched, whatever `query.kind` is.
    for kind in [Kind::Container, Kind::VirtualMachine] {
        let kind_query = Query { kind, ..*query };
        for product in products {
            for (serial, version) in &product.versions {
                let has_prefix = |build: &Build<'_>| build.fingerprint.as_str().starts_with(query.name);
                if let Some(build) = version.builds(&kind_query).into_iter().find(has_prefix) {
                    return Some(product.offer(base_url, serial, version, &build));
                }
            }
        }
    }
    None
}

impl Product {
    /// Whether `name` is one of the product's aliases, with or without the architecture appended.
    fn has_alias(&self, name: &str) -> bool {
        let name_without_architecture = [&self.arch, kernel_architecture_name(&self.arch)]
            .iter()
            .find_map(|arch| name.strip_suffix(*arch)?.strip_suffix('/'));
        self.aliases
            .split(',')
            .map(str::trim)
            .any(|alias| !alias.is_empty() && (alias == name || Some(alias) == name_without_architecture))
    }

    fn offer(&self, base_url: &Url, serial: &str, version: &Version, build: &Build<'_>) -> Result<Offer, Error> {
        let offered_file = |item: &Item| {
            let sha256 = Fingerprint::new(item.sha256.as_str());
            let sha256 = sha256
                .map_err(|_| Error::invalid_response(base_url, format!("provides no sha256 for {}", item.path)))?;
            let size = Some(item.size).filter(|size| *size > 0);
            Ok(OfferedFile { url: url_with_query(&base_url.join_below(&item.path)?), sha256: Some(sha256), size })
        };
        let mut files = vec![offered_file(build.metadata)?];
        if let Some(root) = build.root {
            files.push(offered_file(root)?);
        }
        Ok(Offer {
            fingerprint: Some(build.fingerprint.clone()),
            files,
            properties: self.properties(serial, version, build),
            filename: build.metadata.path.rsplit('/').next().unwrap_or_default().to_owned(),
            // The server offers the image to everyone, so it may be public here too.
            public: true,
            expires_at: parse_date(&self.support_eol),
        })
    }

    fn properties(&self, serial: &str, version: &Version, build: &Build<'_>) -> BTreeMap<String, String> {
        let title = if self.release_title.is_empty() { &self.release } else { &self.release_title };
        let label = if version.label.is_empty() { &self.label } else { &version.label };
        let mut description = format!("{} {title} {}", self.os, self.arch);
        if !label.is_empty() {
            description.push_str(&format!(" ({label})"));
        }
        description.push_str(&format!(" ({serial})"));
        let kind = build.root.map_or(build.metadata.ftype.as_str(), |root| root.ftype.as_str());
        let pairs = [
            ("architecture", self.arch.as_str()),
            ("description", &description),
            ("label", label),
            ("os", &self.os),
            ("release", &self.release),
            ("serial", serial),
            ("type", kind),
            ("variant", &self.variant),
            ("version", &self.version),
        ];
        let pairs = pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        // The most specific requirements come last, and override the others.
        let item_requirements = build.root.into_iter().chain([build.metadata]).map(|item| &item.requirements);
        let requirements =
            [&self.lxd_requirements, &self.incus_requirements, &self.requirements].into_iter().chain(item_requirements);
        let requirements = requirements.flatten().flatten().filter_map(|(name, value)| {
            let text = match value {
                Value::String(text) => text.clone(),
                Value::Bool(_) | Value::Number(_) => value.to_string(),
                Value::Null | Value::Array(_) | Value::Object(_) => return None,
            };
            Some((format!("requirements.{name}"), text))
        });
        let is_valid_text = |text: &str| !text.is_empty() && text.len() < 1024 && !text.chars().any(char::is_control);
        pairs.chain(requirements).filter(|(key, value)| is_valid_text(key) && is_valid_text(value)).collect()
    }
}

impl Version {
    /// Returns the usable builds, the best first.
    fn builds(&self, query: &Query<'_>) -> Vec<Build<'_>> {
        let items_of_type =
            |ftype: &str| self.items.values().filter(move |item| item.ftype == ftype).collect::<Vec<_>>();
        let root_types: &[&str] = match (query.kind, query.can_read_squashfs) {
            (Kind::Container, true) => &["squashfs", "root.tar.xz"],
            (Kind::Container, false) => &["root.tar.xz"],
            (Kind::VirtualMachine, _) => &["disk-kvm.img", "disk1.img", "uefi1.img"],
        };
        let mut builds = Vec::new();
        for metadata in ["incus.tar.xz", "lxd.tar.xz"].into_iter().flat_map(items_of_type) {
            for root in root_types.iter().flat_map(|ftype| items_of_type(ftype)) {
                let hashes = metadata.combined_hashes(&root.ftype);
                if let Some(fingerprint) = hashes.iter().find_map(|hash| Fingerprint::new(*hash).ok()) {
                    builds.push(Build { metadata, root: Some(root), fingerprint });
                }
            }
        }
        if query.kind == Kind::Container {
            for unified_image in ["incus_combined.tar.gz", "lxd_combined.tar.gz"].into_iter().flat_map(items_of_type) {
                if let Ok(fingerprint) = Fingerprint::new(unified_image.sha256.as_str()) {
                    builds.push(Build { metadata: unified_image, root: None, fingerprint });
                }
            }
        }
        builds
    }
}

impl Item {
    /// Returns the fields that may contain the combined hash with a root file of type `root_type`.
    fn combined_hashes(&self, root_type: &str) -> [&str; 2] {
        match root_type {
            "squashfs" => [&self.combined_squashfs_sha256, ""],
            "root.tar.xz" => [&self.combined_rootxz_sha256, &self.combined_sha256],
            "disk-kvm.img" => [&self.combined_disk_kvm_sha256, ""],
            "disk1.img" => [&self.combined_disk1_sha256, &self.combined_disk1_img_sha256],
            "uefi1.img" => [&self.combined_uefi1_sha256, &self.combined_uefi1_img_sha256],
            _ => ["", ""],
        }
    }
}

/// Formats the URL with its query, which `path` includes and `Display` omits.
fn url_with_query(url: &Url) -> String {
    format!("https://{}{}", url.authority(), url.path())
}

/// Converts Debian's architecture names, which image servers use, to the kernel's.
fn kernel_architecture_name(architecture: &str) -> &str {
    match architecture {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        "armhf" => "armv7l",
        "i386" => "i686",
        "ppc64el" => "ppc64le",
        other => other,
    }
}

/// Parses a date such as `2029-05-31`; anything else means never.
fn parse_date(text: &str) -> Timestamp {
    basalt_port::clock::parse(&format!("{text}T00:00:00Z")).unwrap_or(Timestamp::NEVER)
}

#[cfg(test)]
mod tests;
