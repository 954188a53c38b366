//! The live table of instances, and past resource usage.

use basalt_types::history::History;
use basalt_types::watch::Message;

use crate::client::Client;
use crate::error::Result;
use crate::events::Events;
use crate::path::Path;

impl Client {
    /// Subscribes to the table of instances. The first message has all rows.
    pub async fn watch_instances(&self, all_projects: bool) -> Result<Events<Message>> {
        self.subscribe(Path::of_collection("instance-watch"), all_projects).await
    }

    /// Returns the past resource usage of an instance, member or storage pool. `collection` is `instances`,
    /// `cluster/members` or `storage-pools`, and `range` is `hour`, `day`, `month` or `year`.
    pub async fn history(&self, collection: &str, name: &str, range: &str) -> Result<History> {
        self.get(Path::of_collection(collection).segment(name).segment("history").with_query("range", range)).await
    }
}
