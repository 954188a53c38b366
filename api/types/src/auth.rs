//! Identities, groups and permissions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A role on the server or on a project.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Permission {
    /// `server` or `project`.
    pub entity_type: String,
    /// `/1.0` or `/1.0/projects/NAME`.
    pub url: String,
    /// On the server: `admin`, `project_manager`, `viewer` or `can_view_metrics`. On a project: `operator`, `customer`,
    /// `can_operate_instances` or `viewer`.
    pub entitlement: String,
}

impl Permission {
    /// Returns the permission that grants `role` on `project`, or on the whole server if `project` is `None`.
    pub fn new(project: Option<&str>, role: &str) -> Self {
        let (entity_type, url) = match project {
            Some(project) => ("project", format!("/1.0/projects/{project}")),
            None => ("server", "/1.0".to_owned()),
        };
        Permission { entity_type: entity_type.into(), url, entitlement: role.into() }
    }

    /// Returns the name of the project in the URL.
    pub fn project(&self) -> Option<&str> {
        self.url.strip_prefix("/1.0/projects/")
    }
}

/// A permission that can be granted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PermissionInfo {
    #[serde(flatten)]
    pub permission: Permission,
    /// Groups that have this permission.
    #[serde(default)]
    pub groups: Vec<String>,
}

/// A group of identities.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AuthGroup"))]
#[serde(default)]
pub struct Group {
    pub name: String,
    pub description: String,
    pub permissions: Vec<Permission>,
    /// Ids of the identities in the group, by authentication method. Ignored in requests.
    pub identities: BTreeMap<String, Vec<String>>,
    /// Groups of the identity provider that are mapped to this one. Ignored in requests.
    pub identity_provider_groups: Vec<String>,
}

/// `PUT` of a group. `PATCH` adds the permissions, and keeps the description if none is given.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AuthGroupPut"))]
#[serde(default)]
pub struct GroupPut {
    pub description: String,
    pub permissions: Vec<Permission>,
}

/// A group of the identity provider, and the groups in Basalt that it is mapped to.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "IdentityProviderGroup"))]
#[serde(default)]
pub struct ProviderGroup {
    /// Ignored by `PUT` and `PATCH`.
    pub name: String,
    pub groups: Vec<String>,
}

/// A certificate, a user of the identity provider, a local user or an API token.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Identity {
    /// `tls`, `oidc`, `local`, `bearer`, or `unix` for a caller on the unix socket.
    pub authentication_method: String,
    /// Description of the kind, such as `Client certificate (pending)`.
    #[serde(rename = "type")]
    pub kind: String,
    pub id: String,
    pub name: String,
    pub groups: Vec<String>,
    pub disabled: bool,
    /// PEM; empty unless this is a certificate.
    pub tls_certificate: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_at: Option<String>,
    /// Groups that the identity provider reported when it last authenticated the user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider_groups: Option<Vec<String>>,
    /// Whether a local user has chosen a password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_password: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_totp: Option<bool>,
    /// Expiry of an API token; `0001-01-01T00:00:00Z` if the token never expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Source addresses that may use an API token; empty for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subnets: Option<Vec<String>>,
    /// `METHOD/ID` of the identity that created an API token, whose rights the token cannot exceed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maker: Option<String>,
    /// True if an API token is refused because its maker is disabled or has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maker_disabled: Option<bool>,
    /// True if an API token is refused until its maker logs in again at the identity provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maker_logged_out: Option<bool>,
}

/// `PUT` of an identity; `PATCH` adds the groups. Missing fields are unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct IdentityPut {
    pub groups: Option<Vec<String>>,
    pub disabled: Option<bool>,
    /// Empty, or the current certificate. To replace a certificate, use `/1.0/certificates`.
    pub tls_certificate: String,
}

/// Body of `POST /1.0/auth/identities/tls`. Set one of `certificate`, `token` and `trust_token`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "IdentityTlsPost"))]
#[serde(default)]
pub struct TlsPost {
    pub name: String,
    pub groups: Vec<String>,
    /// PEM, or base64 of the DER form.
    pub certificate: String,
    /// Create a pending identity, and return the token with which a client adds its certificate.
    pub token: bool,
    /// The token of a pending identity, which a client sends to add its own certificate.
    pub trust_token: String,
}

/// The caller and its rights.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "IdentityInfo"))]
pub struct Current {
    #[serde(flatten)]
    pub identity: Identity,
    /// The caller's own groups, and the groups to which its groups at the identity provider are mapped.
    pub effective_groups: Vec<String>,
    pub effective_permissions: Vec<Permission>,
    /// Whether the caller's rights come only from groups.
    pub fine_grained: bool,
    pub needs: Needs,
}

/// The permissions that a caller has, named as in the `x-need` field of each operation in the OpenAPI document.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "IdentityNeeds"))]
#[serde(default)]
pub struct Needs {
    /// The permissions on the whole server. Includes `tenancy`, the right to manage restricted projects, if the caller
    /// has that right for any project.
    pub server: Vec<String>,
    /// The permissions in each project that the caller may view, by project name.
    pub projects: BTreeMap<String, Vec<String>>,
}
