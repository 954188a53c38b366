//! Recovery of volumes that exist in storage pools, but not in the cluster state. A member accepts these requests only
//! on its unix socket.

use std::time::Duration;

use basalt_types::recover::{Findings, Post};
use http::Method;

use crate::client::{Client, encode_json};
use crate::error::Result;
use crate::path::Path;

/// Timeout of the scan, in which each member may have to mount every volume.
const SCAN_TIMEOUT: Duration = Duration::from_secs(20 * 60);
const IMPORT_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

impl Client {
    /// Scans the pools of all members for unknown volumes, without importing them.
    pub async fn find_unknown_volumes(&self, request: &Post) -> Result<Findings> {
        self.send_recovery_request("/internal/recover/validate", request, SCAN_TIMEOUT).await
    }

    /// Imports the unknown volumes, and returns the result of the scan.
    pub async fn recover(&self, request: &Post) -> Result<Findings> {
        self.send_recovery_request("/internal/recover/import", request, IMPORT_TIMEOUT).await
    }

    async fn send_recovery_request(&self, path: &str, request: &Post, timeout: Duration) -> Result<Findings> {
        let call = self.new_call(Method::POST, Path::raw(path)).json(encode_json(request)?).with_timeout(timeout);
        self.send(call).await?.metadata()
    }
}
