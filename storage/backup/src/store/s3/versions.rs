//! Deletes objects with all their versions: in a versioned bucket, deleting a name frees no space.
//!
//! Where Object Lock or the permissions forbid that, the name is deleted, and the versions are left to a lifecycle rule.

use std::collections::BTreeMap;

use basalt_storage::{Error, ErrorKind};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use instant_xml::FromXml;
use rusty_s3::S3Action;

use super::{BucketStore, PAGE_SIZE, SIGNATURE_LIFETIME, is_below};

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
/// Number of objects that are removed at once.
const CONCURRENT_REMOVALS: usize = 16;
/// The version of an object that was stored without versioning.
const UNVERSIONED: &str = "null";

#[derive(FromXml)]
#[xml(rename = "ListVersionsResult", ns(NAMESPACE))]
struct VersionPage {
    #[xml(rename = "IsTruncated")]
    is_truncated: bool,
    #[xml(rename = "NextKeyMarker")]
    next_key: Option<String>,
    #[xml(rename = "NextVersionIdMarker")]
    next_version: Option<String>,
    versions: Vec<Version>,
}

#[derive(FromXml)]
#[xml(ns(NAMESPACE))]
struct Version {
    #[xml(rename = "Key")]
    key: String,
    #[xml(rename = "VersionId")]
    id: String,
}

/// The ids of the versions of each key, newest first.
type Versions = BTreeMap<String, Vec<String>>;

impl BucketStore {
    pub(super) async fn erase_object(&self, key: &str) -> Result<(), Error> {
        let versions = self.list_versions(key).await?.and_then(|mut versions_by_key| versions_by_key.remove(key));
        self.delete_all_versions(key, &versions.unwrap_or_default()).await
    }

    pub(super) async fn erase_below(&self, prefix: &str) -> Result<(), Error> {
        let versions_by_key = match self.list_versions(prefix).await? {
            Some(versions_by_key) => versions_by_key,
            None => self.list_keys(prefix, false).await?.into_iter().map(|key| (key, Vec::new())).collect(),
        };
        let removals = stream::iter(versions_by_key)
            .map(|(key, versions)| async move { self.delete_all_versions(&key, &versions).await });
        removals.buffer_unordered(CONCURRENT_REMOVALS).try_collect().await
    }

    async fn delete_all_versions(&self, key: &str, versions: &[String]) -> Result<(), Error> {
        if versions.iter().all(|id| id == UNVERSIONED) {
            return self.delete(key, None).await;
        }
        // Oldest first, so that an interruption never makes an old version the current one.
        for id in versions.iter().rev() {
            match self.delete(key, Some(id)).await {
                // The store refuses to delete the version, as under Object Lock.
                Err(error) if error.kind() == ErrorKind::Invalid => return self.delete(key, None).await,
                result => result?,
            }
        }
        Ok(())
    }

    async fn delete(&self, key: &str, version: Option<&str>) -> Result<(), Error> {
        let mut request = self.bucket.delete_object(Some(&self.credentials), key);
        if let Some(id) = version {
            request.query_mut().insert("versionId", id);
        }
        match self.send_with_retries(Method::DELETE, || request.sign(SIGNATURE_LIFETIME).to_string(), None).await {
            Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Lists the versions below a prefix. `None` if the store does not support that, or denies it to these credentials.
    async fn list_versions(&self, prefix: &str) -> Result<Option<Versions>, Error> {
        let mut versions_by_key = Versions::new();
        let mut marker = None::<(String, String)>;
        loop {
            // The library has no such action; an empty key addresses the bucket.
            let mut request = self.bucket.get_object(Some(&self.credentials), "");
            let query = request.query_mut();
            query.insert("versions", "");
            query.insert("prefix", prefix);
            query.insert("max-keys", PAGE_SIZE.to_string());
            if let Some((key, version)) = marker {
                query.insert("key-marker", key);
                query.insert("version-id-marker", version);
            }
            let text = match self
                .send_with_retries(Method::GET, || request.sign(SIGNATURE_LIFETIME).to_string(), None)
                .await
            {
                // `ErrorKind::Host` is a temporary failure. Any other error means that the store refuses the listing.
                Err(error) if error.kind() != ErrorKind::Host => return Ok(None),
                text => text?,
            };
            let Ok(page) = instant_xml::from_str::<VersionPage>(&String::from_utf8_lossy(&text)) else {
                return Ok(None);
            };
            for version in page.versions.into_iter().filter(|version| is_below(&version.key, prefix)) {
                versions_by_key.entry(version.key).or_default().push(version.id);
            }
            if !page.is_truncated {
                return Ok(Some(versions_by_key));
            }
            marker = page.next_key.zip(page.next_version).filter(|(key, _)| !key.is_empty());
            if marker.is_none() {
                return Ok(None);
            }
        }
    }
}
