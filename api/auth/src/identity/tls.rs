//! Creates TLS identities: client certificates whose rights come only from groups. Each is stored as a restricted
//! certificate without a project, so a request that is interrupted before the groups are stored grants nothing.

use std::collections::BTreeSet;

use basalt_model::access::{AccessCommand, AuthGroupName, Credential, Identity, IdentityId, Method};
use basalt_model::command::IdentityCommand;
use basalt_model::identity::{CertificateKind, Grant};
use basalt_model::{Command, Fingerprint, Generation};
use basalt_port::clock;
use basalt_service::identity::{all_identity_ids, display_name};
use basalt_service::outcome::{self, AcceptedChange};
use basalt_service::{Call, Error, certificate, token};
use basalt_types::auth::TlsPost;
use basalt_types::certificate::{AddToken, Post};

use super::url;
// `reach` decides which groups a caller may grant.
use crate::reach;

/// Result of [`create`].
#[derive(Debug)]
pub enum CreatedIdentity {
    /// The client's certificate is trusted now.
    Trusted(AcceptedChange),
    /// The identity waits for a client to present this token.
    Pending(AddToken),
}

pub(super) fn new_identity_record(id: IdentityId, name: String, groups: BTreeSet<AuthGroupName>) -> Identity {
    let created_at = clock::now();
    let generation = Generation(1);
    Identity { id, name, groups, disabled: false, created_at, generation, credential: Credential::Tls }
}

/// Returns the command that removes the certificate of a TLS identity or, if the identity is pending, revokes its trust
/// token. Either also removes the identity record.
pub(super) fn removal_command(id: &IdentityId) -> Result<Command, Error> {
    Ok(Command::Identity(match Fingerprint::new(id.id.as_str()) {
        Ok(fingerprint) => IdentityCommand::RemoveCertificate(fingerprint),
        Err(error) => IdentityCommand::RevokeToken(id.id.parse().map_err(|_| Error::invalid("id", error))?),
    }))
}

/// Creates an identity from a certificate or, with `body.token`, a pending identity with a trust token. A caller that
/// is not trusted yet can only redeem such a token.
pub async fn create(call: Call, body: TlsPost) -> Result<CreatedIdentity, Error> {
    if !call.caller.is_trusted() {
        return certificate::create(call, Post { trust_token: body.trust_token, ..Post::default() })
            .await
            .map(CreatedIdentity::Trusted);
    }
    check_request(&call, &body)?;
    let groups = reach::find_grantable_groups(&call, &body.groups)?;
    let (id, token) = if body.token {
        let name = body.name.clone();
        let kind = CertificateKind::Client;
        let (stored_token, secret) =
            certificate::add_token(&call, Grant::Trust { name, kind, restricted: true, projects: BTreeSet::new() })
                .await?;
        let token = AddToken {
            client_name: body.name.clone(),
            fingerprint: token::pem_fingerprint(&call.view.secrets.api_certificate)
                .map(String::from)
                .unwrap_or_default(),
            addresses: token::member_addresses(&call.view),
            secret: token::format_id_and_secret(stored_token.id, &secret),
            expires_at: clock::to_rfc3339(stored_token.expires_at),
        };
        (IdentityId::new(Method::Tls, stored_token.id), Some(token))
    } else {
        let post = Post { name: body.name.clone(), certificate: body.certificate, restricted: true, ..Post::default() };
        let certificate_record = certificate::record_from_request(&call, &post)?;
        let id = IdentityId::new(Method::Tls, &certificate_record.fingerprint);
        call.propose(Command::Identity(IdentityCommand::AddCertificate(certificate_record))).await?;
        (id, None)
    };
    let command = AccessCommand::AddIdentity(Box::new(new_identity_record(id.clone(), body.name, groups)));
    if let Err(error) = call.propose(Command::Access(command)).await {
        // If the removal fails too, the remaining certificate or token has no rights, and can be removed with `basalt
        // trust`.
        let _ = call.propose(removal_command(&id)?).await;
        return Err(error);
    }
    call.publish_event("identity-created", url(&id), None);
    token.map_or_else(
        || outcome::created(&url(&id)).map(CreatedIdentity::Trusted),
        |token| Ok(CreatedIdentity::Pending(token)),
    )
}

fn check_request(call: &Call, body: &TlsPost) -> Result<(), Error> {
    if !body.trust_token.is_empty() {
        return Err(Error::Refused("Client is already trusted".into()));
    }
    if body.name.is_empty() || body.name.len() > 255 || body.name.chars().any(char::is_control) {
        return Err(Error::invalid("name", "must be 1 to 255 bytes long, without control characters"));
    }
    if body.token != body.certificate.is_empty() {
        return Err(Error::invalid(
            "certificate",
            "send either a certificate, or `token: true` for a pending identity",
        ));
    }
    if all_identity_ids(&call.view)
        .iter()
        .any(|id| id.method == Method::Tls && display_name(&call.view, id) == body.name)
    {
        return Err(Error::AlreadyExists(format!("Identity \"tls/{}\" already exists", body.name)));
    }
    Ok(())
}
