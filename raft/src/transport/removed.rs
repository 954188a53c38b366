//! The gRPC error that tells a calling member that it has been removed from the cluster.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

const HEADER: &str = "x-basalt-removed";

pub(crate) fn removal_error(message: String) -> Status {
    let mut status = Status::permission_denied(message);
    status.metadata_mut().insert(HEADER, MetadataValue::from_static("1"));
    status
}

pub(crate) fn is_removal_error(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.metadata().contains_key(HEADER)
}
