//! Recovery of volumes that the cluster does not know. Only over the unix socket of a member.

use std::time::Duration;

use basalt_types::recover::{Findings, Post};
use http::Method;

use crate::client::{Client, encode};
use crate::error::Result;
use crate::path::Path;

/// Each volume may have to be mounted, on each member.
const SEARCH: Duration = Duration::from_secs(20 * 60);
const IMPORT: Duration = Duration::from_secs(3 * 3600);

impl Client {
    /// Looks for such volumes in the pools of all members. Brings nothing back.
    pub async fn find_lost(&self, wanted: &Post) -> Result<Findings> {
        self.recovery("/internal/recover/validate", wanted, SEARCH).await
    }

    /// Brings them back, and returns what it has found.
    pub async fn recover(&self, wanted: &Post) -> Result<Findings> {
        self.recovery("/internal/recover/import", wanted, IMPORT).await
    }

    async fn recovery(&self, path: &str, wanted: &Post, deadline: Duration) -> Result<Findings> {
        let call = self.call(Method::POST, Path::raw(path)).json(encode(wanted)?).deadline(deadline);
        self.reply(call).await?.metadata()
    }
}
