//! Backup targets in S3 buckets. `rusty-s3` signs the URLs. The requests use Basalt's own HTTPS client, so the object
//! store's addresses pass the same checks against server-side request forgery as the addresses of image servers.

mod retry;
// Deletes objects with all their versions (`erase_object`, `erase_below`).
mod versions;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use basalt_model::Cluster;
use basalt_model::backup_target::BackupTarget;
use basalt_model::instance::Config;
use basalt_model::keys::{backup_target as keys, cluster};
use basalt_remote::error::Error;
use basalt_remote::fetch::{Fetcher, ServerAccess};
use basalt_remote::pool::ConnectionPool;
use basalt_remote::proxy::Proxies;
use basalt_remote::url::Url;
use basalt_runtime::{error_chain, spawn_blocking};
use basalt_storage::Error as StorageError;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, Request, StatusCode};
use md5::{Digest, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};

use crate::store::{MAX_OBJECT_SIZE, ObjectStore};
use retry::Retry;

/// How long a signed URL is valid. The time allows for a difference between the clocks of this host and the store.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
/// Time limit for one object, long enough for the slowest usable connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(900);
/// Number of entries on one page of a listing.
const PAGE_SIZE: u16 = 1000;
/// The header of the only checksum that all S3 stores verify. Buckets with Object Lock refuse uploads without a
/// checksum.
const CONTENT_MD5: &str = "content-md5";
/// Codes of client errors that a retry can fix.
const TRANSIENT_ERROR_CODES: [&str; 5] =
    ["BadDigest", "IncompleteBody", "OperationAborted", "RequestTimeout", "SlowDown"];

/// Access to S3 stores from this node.
#[derive(Debug, Clone)]
pub struct S3Client {
    cluster: Arc<dyn Cluster>,
    fetcher: Arc<Fetcher>,
}

/// A directory in a bucket.
#[derive(Debug)]
struct BucketStore {
    client: S3Client,
    bucket: Bucket,
    credentials: Credentials,
    /// The prefix of all object keys. It ends in a slash, unless it is empty.
    prefix: String,
    connections: ConnectionPool,
    retry: Retry,
}

/// The body of a request.
struct Upload {
    object: Bytes,
    /// The MD5 digest of `object`, in Base64.
    md5: String,
}

/// Login for a store, in the format of AWS's file `credentials`.
#[derive(Debug)]
pub(crate) struct Login(Credentials);

impl Login {
    /// Parses the text of a credentials file. The error names the missing line.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let find_value = |name: &str| {
            let mut lines = text.lines().filter_map(|line| line.split_once('='));
            lines.find_map(|(key, value)| key.trim().eq_ignore_ascii_case(name).then(|| value.trim().to_owned()))
        };
        let require_value =
            |name: &str| find_value(name).filter(|v| !v.is_empty()).ok_or_else(|| format!("has no line {name} = ..."));
        let key = require_value("aws_access_key_id")?;
        let secret = require_value("aws_secret_access_key")?;
        Ok(Login(match find_value("aws_session_token") {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        }))
    }
}

impl S3Client {
    /// Creates a client that trusts the same certificate authorities as the client for image servers.
    pub fn new(cluster: Arc<dyn Cluster>, ca_file: Option<PathBuf>) -> Self {
        S3Client { cluster, fetcher: Arc::new(Fetcher::new(ca_file)) }
    }

    /// Returns the store that a backup target's configuration describes, without sending any request.
    pub(crate) fn open_store(
        &self,
        backup_target: &BackupTarget,
        login: Login,
    ) -> Result<Arc<dyn ObjectStore>, StorageError> {
        let config = &backup_target.config;
        let bucket = configured_bucket(config)?;
        let prefix = key_prefix(config)?;
        let connections = ConnectionPool::default();
        let retry = Retry::default();
        Ok(Arc::new(BucketStore { client: self.clone(), bucket, credentials: login.0, prefix, connections, retry }))
    }

    /// Returns the TLS settings, allowed addresses and proxies for connections to a store.
    async fn server_access(&self) -> Result<ServerAccess, Error> {
        let view = self.cluster.view();
        let allowed_addresses = cluster::IMAGES_REMOTE_ALLOWED_ADDRESSES.of(&view.config).unwrap_or_default();
        Ok(ServerAccess {
            // The empty string pins no certificate, so any certificate of a trusted authority is accepted.
            tls: self.fetcher.tls_config("").await?,
            allowed_networks: allowed_addresses,
            proxies: Proxies::from_config(&view.config),
            // No project's restrictions on servers apply.
            policy: Default::default(),
        })
    }
}

impl BucketStore {
    /// Sends an idempotent request, with retries after temporary failures. Returns the body of the response.
    async fn send_with_retries(
        &self,
        method: Method,
        sign_url: impl Fn() -> String,
        upload: Option<&Upload>,
    ) -> Result<Bytes, StorageError> {
        self.retry.run(|| Box::pin(self.send_once(&method, sign_url(), upload))).await
    }

    async fn send_once(&self, method: &Method, url: String, upload: Option<&Upload>) -> Result<Bytes, StorageError> {
        let to_storage_error = |error: Error| match error {
            Error::Unreachable { .. } | Error::InvalidResponse { .. } => self.transient_error(error_chain(&error)),
            error => self.invalid_error(error_chain(&error)),
        };
        let url = Url::parse(&url).map_err(to_storage_error)?;
        let access = self.client.server_access().await.map_err(to_storage_error)?;
        let request = Request::builder().method(method.clone()).uri("/");
        let request = match upload {
            // Basalt's HTTPS client does not apply its own response timeout to a request with a content type, so only
            // `REQUEST_TIMEOUT` limits the upload.
            Some(Upload { object, md5 }) => request
                .header(CONTENT_TYPE, "application/octet-stream")
                .header(CONTENT_MD5, md5)
                .body(Body::from(object.clone())),
            None => request.body(Body::empty()),
        };
        let request = request.map_err(|error| to_storage_error(Error::refused(&url, error)))?;
        let response =
            tokio::time::timeout(REQUEST_TIMEOUT, self.connections.exchange(&access, &url, request, MAX_OBJECT_SIZE))
                .await;
        let (status, body) =
            response.map_err(|_| self.transient_error("no answer in time"))?.map_err(to_storage_error)?;
        if status.is_success() { Ok(body) } else { Err(self.response_error(status, &String::from_utf8_lossy(&body))) }
    }

    /// Returns an error after which the request is retried. `Retry` repeats only errors of the kind `Host`.
    fn transient_error(&self, reason: impl Into<String>) -> StorageError {
        let location = format!("bucket {}", self.bucket.name());
        StorageError::Host { location, step: "ask the store".into(), source: reason.into().into() }
    }

    fn invalid_error(&self, reason: String) -> StorageError {
        StorageError::Invalid { object: format!("bucket {}", self.bucket.name()), why: reason }
    }

    /// Converts an error response of the store, whose body is XML.
    fn response_error(&self, status: StatusCode, text: &str) -> StorageError {
        let xml_element = |name: &str| {
            let (_, rest) = text.split_once(&format!("<{name}>"))?;
            Some(rest.split_once('<')?.0.chars().take(300).collect::<String>())
        };
        let code = xml_element("Code").unwrap_or_default();
        let message = [code.clone(), xml_element("Message").unwrap_or_default()].join(" ");
        let subject = format!("bucket {}", self.bucket.name());
        let reason = format!("the object store returned {status}: {message}");
        match status {
            StatusCode::NOT_FOUND if code != "NoSuchBucket" => StorageError::NotFound { object: subject },
            _ if status == StatusCode::INSUFFICIENT_STORAGE || code.ends_with("QuotaExceeded") => {
                StorageError::NoSpace { location: subject, step: "store backup".into(), source: reason.into() }
            }
            StatusCode::NOT_IMPLEMENTED => self.invalid_error(reason),
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => self.transient_error(reason),
            _ if status.is_server_error() || TRANSIENT_ERROR_CODES.contains(&code.as_str()) => {
                self.transient_error(reason)
            }
            _ => self.invalid_error(reason),
        }
    }

    /// Lists the keys of all objects below `prefix`. With `is_flat`, lists only the objects and directories that are
    /// directly below `prefix`.
    async fn list_keys(&self, prefix: &str, is_flat: bool) -> Result<Vec<String>, StorageError> {
        let mut names: Vec<String> = Vec::new();
        let mut token: Option<String> = None;
        loop {
            let sign_url = || {
                let mut list = self.bucket.list_objects_v2(Some(&self.credentials));
                list.with_prefix(prefix);
                list.query_mut().insert("max-keys", PAGE_SIZE.to_string());
                if is_flat {
                    list.with_delimiter("/");
                }
                if let Some(token) = &token {
                    list.with_continuation_token(token.as_str());
                }
                list.sign(SIGNATURE_LIFETIME).to_string()
            };
            let page = self.send_with_retries(Method::GET, sign_url, None).await?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&page));
            let page = page.map_err(|error| {
                self.transient_error(format!("it returned a listing that cannot be parsed: {error}"))
            })?;
            names.extend(page.contents.into_iter().map(|object| object.key));
            names.extend(page.common_prefixes.into_iter().map(|directory| directory.prefix));
            token = page.next_continuation_token;
            if token.is_none() {
                names.retain(|name| is_below(name, prefix));
                return Ok(names);
            }
        }
    }

    /// Returns the key prefix of the objects in a directory.
    fn directory_prefix(&self, directory: &str) -> String {
        let slash = if directory.is_empty() { "" } else { "/" };
        format!("{}{directory}{slash}", self.prefix)
    }
}

/// Whether a listed name is below the prefix. The store's listings are not trusted: a name outside the prefix, or with
/// a `..` component, could make a removal delete unrelated objects, or even the bucket.
fn is_below(name: &str, prefix: &str) -> bool {
    name.starts_with(prefix) && !name.split('/').any(|part| part == "..")
}

/// Returns the configured prefix of all object keys. The components `.` and `..` are refused: they would be resolved in
/// the URL of an object but not in the prefix of a listing, so listings would not find the stored objects.
fn key_prefix(config: &Config) -> Result<String, StorageError> {
    match keys::S3_PREFIX.of(config).unwrap_or_default().trim_matches('/') {
        "" => Ok(String::new()),
        path if path.split('/').any(|part| matches!(part, "." | "..")) => {
            Err(StorageError::invalid(keys::S3_PREFIX.name(), "must not have `.` or `..` as a path component"))
        }
        path => Ok(format!("{path}/")),
    }
}

/// Returns the bucket that a configuration names.
fn configured_bucket(config: &Config) -> Result<Bucket, StorageError> {
    let invalid_error = |reason: String| StorageError::Invalid { object: keys::S3_ENDPOINT.name().into(), why: reason };
    let endpoint = keys::S3_ENDPOINT.of(config);
    let name = keys::S3_BUCKET.of(config);
    let endpoint = endpoint.unwrap_or_default();
    let name = name.unwrap_or_default();
    Url::parse(&endpoint).map_err(|error| invalid_error(error.to_string()))?;
    let style = if keys::S3_PATH_STYLE.of(config) { UrlStyle::Path } else { UrlStyle::VirtualHost };
    let endpoint_url = endpoint.parse().map_err(|_| invalid_error(format!("{endpoint:?} is not a URL")))?;
    Bucket::new(endpoint_url, style, name, keys::S3_REGION.of(config)).map_err(|_| {
        let key = keys::S3_PATH_STYLE.name();
        invalid_error(format!("is incompatible with the bucket name: set {key}=true"))
    })
}

#[async_trait]
impl ObjectStore for BucketStore {
    async fn put(&self, name: &str, object: Bytes) -> Result<(), StorageError> {
        let key = format!("{}{name}", self.prefix);
        let add_checksum = move || Upload { md5: BASE64_STANDARD.encode(Md5::digest(&object)), object };
        let upload = spawn_blocking("checksum backup", add_checksum).await?;
        let mut request = self.bucket.put_object(Some(&self.credentials), &key);
        request.headers_mut().insert(CONTENT_MD5, upload.md5.as_str());
        self.send_with_retries(Method::PUT, || request.sign(SIGNATURE_LIFETIME).to_string(), Some(&upload))
            .await
            .map(drop)
    }

    async fn get(&self, name: &str) -> Result<Bytes, StorageError> {
        let key = format!("{}{name}", self.prefix);
        let sign_url = || self.bucket.get_object(Some(&self.credentials), &key).sign(SIGNATURE_LIFETIME).to_string();
        self.send_with_retries(Method::GET, sign_url, None).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, StorageError> {
        let prefix = self.directory_prefix(directory);
        let names = self.list_keys(&prefix, true).await?;
        let names = names.iter().filter_map(|name| Some(name.strip_prefix(&prefix)?.trim_end_matches('/').to_owned()));
        Ok(names.filter(|name| !name.is_empty()).collect())
    }

    async fn remove(&self, name: &str) -> Result<(), StorageError> {
        self.erase_object(&format!("{}{name}", self.prefix)).await
    }

    async fn clear(&self, directory: &str) -> Result<(), StorageError> {
        self.erase_below(&self.directory_prefix(directory)).await
    }

    fn begin_transfer(&self) {
        self.retry.begin_transfer();
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn the_bucket_is_in_the_path_or_in_the_host_name() {
        let config = [("s3.endpoint", "https://s3.example.org:9000"), ("s3.bucket", "safe")];
        let url = |config: &[(&str, &str)]| configured_bucket(&map(config)).unwrap().object_url("a/b").to_string();
        assert_eq!(url(&config), "https://s3.example.org:9000/safe/a/b");
        assert_eq!(url(&[config[0], config[1], ("s3.path_style", "false")]), "https://safe.s3.example.org:9000/a/b");
        assert!(
            configured_bucket(&map(&[("s3.endpoint", "http://s3.example.org"), config[1]])).is_err(),
            "it is not encrypted"
        );
    }

    #[test]
    fn a_prefix_has_no_dot_segments() {
        let prefix_for = |text: &str| key_prefix(&map(&[("s3.prefix", text)]));
        assert_eq!(["/", "/a/", "a//.b"].map(|text| prefix_for(text).unwrap()), ["", "a/", "a//.b/"]);
        for bad in [".", "./a", "a/../b", "../bucket"] {
            assert!(prefix_for(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_login_is_read_from_an_aws_credentials_file() {
        let login = Login::parse("[default]\naws_access_key_id = AKID\n# x\naws_secret_access_key=a/b=c\n").unwrap().0;
        assert_eq!((login.key(), login.secret(), login.token()), ("AKID", "a/b=c", None));
        let login = Login::parse("aws_access_key_id=a\naws_secret_access_key=b\naws_session_token=t").unwrap().0;
        assert_eq!(login.token(), Some("t"));
        assert!(Login::parse("aws_access_key_id = AKID").unwrap_err().contains("aws_secret_access_key"));
    }
}
