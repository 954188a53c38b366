//! The audit log: who did what, and when.

use serde::{Deserialize, Serialize};

/// The name that tenants see in place of the identities of the hosting provider's staff.
pub const PROVIDER: &str = "provider";
/// Maximum number of records in one page.
pub const MAX_LIMIT: usize = 1000;

/// What a record is about: a request, a login, the end of an operation, or an action of the cluster itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AuditKind"))]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    #[default]
    Request,
    Login,
    Operation,
    Cluster,
}

// The caller is staff of the hosting provider, a tenant of the project, or an outsider without access to it.
/// Relation of a caller to the project of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AuditRole"))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Provider,
    Tenant,
    Outsider,
}

/// A request, a login, the end of an operation, or something that the cluster did by itself. Empty fields are omitted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AuditRecord"))]
#[serde(default)]
pub struct Record {
    /// The member's number, and a sequence number that increases and never repeats.
    pub id: String,
    pub time: String,
    /// The member that wrote the record.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub member: String,
    pub kind: Kind,
    /// `METHOD/ID`, such as `unix/root` or `local/alice`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub identity: String,
    /// The name that the identity had at the time.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// How the caller was authenticated.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub method: String,
    /// The credential in words, such as `API token of alice`. It is not stored, but derived from the other fields.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub credential: String,
    /// For an API token, the identity that it belongs to.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub owner: String,
    /// The name that the owner of the API token had at the time.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub owner_name: String,
    /// Absent if there was no caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The caller's IP address.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// The HTTP method, such as `PUT`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub verb: String,
    /// The path as in the OpenAPI document.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub route: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// Distinguishes projects that had the same name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project_created_at: String,
    /// API path of the object, without percent-encoding.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub object: String,
    /// The description of the operation, or what the cluster did, such as `instance-failover`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub action: String,
    /// What was done, in words. It is not stored, but derived from the other fields.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Names of the changed configuration keys and fields, and `devices.NAME` for each changed device.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// The program of an exec, without its arguments.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub program: String,
    /// The HTTP status, or the status code of the operation. Absent if the client left before the response.
    #[serde(skip_serializing_if = "is_zero")]
    pub status: u16,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// The key of the project limit that caused the error, such as `limits.instances`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub limit: String,
    /// Id of the operation.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub operation: String,
    /// More about what the cluster did.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Usually 1. In a record that sums up a flood of requests, or reports records that could not be written, their
    /// number.
    pub count: u64,
}

fn is_zero(status: &u16) -> bool {
    *status == 0
}

/// A member whose records are missing from a page.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AuditMissing"))]
#[serde(default)]
pub struct Missing {
    /// The member's name; empty if the caller is a tenant.
    pub member: String,
    pub reason: String,
}

/// Records of all members, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AuditPage"))]
#[serde(default)]
pub struct Page {
    pub records: Vec<Record>,
    /// The `cursor` parameter that requests the next page; empty after the last page. A page with a cursor may be
    /// short, or even empty.
    pub cursor: String,
    pub missing: Vec<Missing>,
}
