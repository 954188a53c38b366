//! Snapshots of instances.

use basalt_types::instance::{Put, Rename, Snapshot, SnapshotPost};
use basalt_types::operation::Operation;
use http::Method;

use crate::client::{Client, Tagged};
use crate::error::Result;
use crate::path::Path;

fn snapshots_path(instance: &str) -> Path {
    Path::of_collection("instances").segment(instance).segment("snapshots")
}

impl Client {
    /// Snapshots of an instance, oldest first.
    pub async fn snapshots(&self, instance: &str) -> Result<Vec<Snapshot>> {
        self.get(snapshots_path(instance).with_query("recursion", "1")).await
    }

    /// One snapshot, with its `ETag`.
    pub async fn snapshot(&self, instance: &str, name: &str) -> Result<Tagged<Snapshot>> {
        self.get_tagged(snapshots_path(instance).segment(name)).await
    }

    /// Takes a snapshot. The server chooses a name if there is none.
    pub async fn create_snapshot(&self, instance: &str, request: &SnapshotPost) -> Result<Operation> {
        self.start_operation(Method::POST, snapshots_path(instance), Some(request)).await
    }

    /// Renames a snapshot.
    pub async fn rename_snapshot(&self, instance: &str, name: &str, new_name: &str) -> Result<()> {
        let request = Rename { name: new_name.to_owned(), ..Rename::default() };
        self.submit_and_wait(Method::POST, snapshots_path(instance).segment(name), Some(&request)).await
    }

    /// Restores the instance and its configuration. A running instance is stopped first and restarted afterwards. With
    /// `stateful`, a VM resumes from the memory in the snapshot.
    pub async fn restore_snapshot(&self, instance: &str, name: &str, stateful: bool) -> Result<Operation> {
        let request = Put { restore: Some(name.to_owned()), stateful: Some(stateful), ..Put::default() };
        self.start_operation(Method::PUT, Path::of_collection("instances").segment(instance), Some(&request)).await
    }
}
