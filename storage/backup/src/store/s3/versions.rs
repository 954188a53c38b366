//! Deletes objects with all their versions. In a versioned bucket, a delete request without a version id only adds a
//! delete marker, and frees no space.
//!
//! Where Object Lock or the permissions forbid deleting versions, the object is deleted without a version id, and its
//! versions are left to a lifecycle rule of the bucket.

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
    /// Deletes one object with all its versions.
    pub(super) async fn erase_object(&self, key: &str) -> Result<(), Error> {
        let versions = self.list_versions(key).await?.and_then(|mut versions_by_key| versions_by_key.remove(key));
        self.delete_all_versions(key, &versions.unwrap_or_default()).await
    }

    /// Deletes all objects below a prefix, with all their versions.
    pub(super) async fn erase_below(&self, prefix: &str) -> Result<(), Error> {
        let versions_by_key = match self.list_versions(prefix).await? {
            Some(versions_by_key) => versions_by_key,
            None => {
                let only_direct_children = false;
                let keys = self.list_keys(prefix, only_direct_children).await?;
                keys.into_iter().map(|key| (key, Vec::new())).collect()
            }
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
        let request_body = None;
        let sign_url = || request.sign(SIGNATURE_LIFETIME).to_string();
        match self.send_with_retries(Method::DELETE, sign_url, request_body).await {
            Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Lists the versions below a prefix. `None` if the store cannot list versions, or the credentials do not allow it.
    async fn list_versions(&self, prefix: &str) -> Result<Option<Versions>, Error> {
        let mut versions_by_key = Versions::new();
        let mut marker = None::<(String, String)>;
        loop {
            // `rusty_s3` has no ListObjectVersions request, so it is built from a GetObject request. The empty key
            // addresses the bucket itself.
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
