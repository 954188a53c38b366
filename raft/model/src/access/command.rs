//! Commands that change groups, identities and logins. A provider group maps a group of the OpenID Connect identity
//! provider to groups of the cluster. A field `expect` says whether the object must exist, and with which generation.

use std::collections::BTreeSet;

use crate::rejected::{Outcome, not_found};
use basalt_schema::generation::{Expect, Generation, Timestamp};
use serde::{Deserialize, Serialize};

use crate::access::identity::Oidc;
use crate::access::login::LoginCommand;
use crate::access::{Access, AuthGroupName, ClusterFacts, Identity, IdentityId, Method, Permission};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    PutGroup {
        name: AuthGroupName,
        expect: Expect,
        description: String,
        permissions: BTreeSet<Permission>,
    },
    RenameGroup {
        name: AuthGroupName,
        to: AuthGroupName,
    },
    RemoveGroup(AuthGroupName),
    PutProviderGroup {
        name: String,
        expect: Expect,
        groups: BTreeSet<AuthGroupName>,
    },
    RenameProviderGroup {
        name: String,
        to: String,
    },
    RemoveProviderGroup(String),
    AddIdentity(Box<Identity>),
    /// Disabling an identity also ends its logins.
    UpdateIdentity {
        id: IdentityId,
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
        groups: BTreeSet<AuthGroupName>,
        disabled: bool,
    },
    /// Removes an identity with its logins and tokens. Refused for the identity of a TLS certificate, which is removed
    /// by removing the certificate from the trust store.
    RemoveIdentity(IdentityId),
    /// Records that a user of the identity provider was authenticated: adds the user without any group, or updates the
    /// user's name and provider groups.
    #[serde(rename = "SeenAtProvider")]
    RecordOidcUser {
        id: String,
        name: String,
        oidc: Oidc,
        at: Timestamp,
    },
    Login(LoginCommand),
}

impl AccessCommand {
    /// Applies the command. A refused command changes nothing. `facts` answers queries about the rest of the cluster
    /// state.
    pub fn apply(&self, access: &mut Access, facts: &dyn ClusterFacts) -> Outcome {
        match self {
            AccessCommand::PutGroup { name, expect, description, permissions } => {
                access.put_group(name, *expect, description, permissions, facts)
            }
            AccessCommand::RenameGroup { name, to } => access.rename_or_remove_group(name, Some(to)),
            AccessCommand::RemoveGroup(name) => access.rename_or_remove_group(name, None),
            AccessCommand::PutProviderGroup { name, expect, groups } => {
                access.put_provider_group(name, *expect, groups)
            }
            AccessCommand::RenameProviderGroup { name, to } => access.rename_provider_group(name, to),
            AccessCommand::RemoveProviderGroup(name) => access.remove_provider_group(name),
            AccessCommand::AddIdentity(identity) => access.add_identity(identity, facts),
            AccessCommand::UpdateIdentity { id, expected_generation, groups, disabled } => {
                access.update_identity(id, *expected_generation, groups, *disabled)
            }
            AccessCommand::RemoveIdentity(id) if id.method != Method::Tls && access.identities.contains_key(id) => {
                access.remove_identity(id);
                Ok(())
            }
            AccessCommand::RemoveIdentity(id) => Err(not_found("identity", id)),
            AccessCommand::RecordOidcUser { id, name, oidc, at } => access.record_oidc_user(id, name, oidc, *at),
            AccessCommand::Login(command) => command.apply(access, facts),
        }
    }

    /// Whether the command is accepted on a full disk, where it must remain possible to revoke access.
    pub fn is_allowed_on_full_disk(&self) -> bool {
        match self {
            AccessCommand::RemoveGroup(_)
            | AccessCommand::RemoveProviderGroup(_)
            | AccessCommand::RemoveIdentity(_) => true,
            AccessCommand::UpdateIdentity { disabled, .. } => *disabled,
            AccessCommand::Login(command) => command.is_allowed_on_full_disk(),
            AccessCommand::PutGroup { .. }
            | AccessCommand::RenameGroup { .. }
            | AccessCommand::PutProviderGroup { .. }
            | AccessCommand::RenameProviderGroup { .. }
            | AccessCommand::AddIdentity(_)
            | AccessCommand::RecordOidcUser { .. } => false,
        }
    }
}
