//! Finds the snapshot that a request names.

use basalt_model::SnapshotName;
use basalt_model::instance::Instance;
use basalt_model::snapshot::Snapshot;

use crate::call::Call;
use crate::error::Error;

/// Finds a snapshot by name.
pub fn find(call: &Call, instance: &Instance, name: &str) -> Result<Snapshot, Error> {
    let valid = SnapshotName::new(name).ok();
    let found = valid.and_then(|name| call.view.snapshot_named(instance.id, &name).cloned());
    found.ok_or_else(|| Error::NotFound(format!("Snapshot {name:?} of instance {:?}", instance.name.as_str())))
}
