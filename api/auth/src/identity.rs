//! Identities of all kinds: listing them, changing their groups, disabling and deleting them.

// Shows the caller its own identity and permissions.
pub mod current;
pub mod tls;

use basalt_model::access::{AccessCommand, Credential, Identity, IdentityId, Method};
use basalt_model::identity::{Certificate, CertificateKind};
use basalt_model::{Command, StateView};
use basalt_port::clock;
use basalt_service::identity::{all_identity_ids, display_name, trusted_certificate};
use basalt_service::outcome::{self, ListResult, ObjectResult, Outcome};
use basalt_service::{Call, Error, etag};
use basalt_types::auth as wire;

// The module `reach` decides which identities and groups the caller may see, manage and grant.
use crate::reach;

pub fn url(id: &IdentityId) -> String {
    format!("/1.0/auth/identities/{id}")
}

/// Returns the type as LXD names it.
fn lxd_type_name(method: Method, certificate: Option<&Certificate>, record: Option<&Identity>) -> &'static str {
    match (method, certificate) {
        (Method::Tls, None) => "Client certificate (pending)",
        (Method::Tls, Some(certificate_record)) if certificate_record.kind == CertificateKind::Metrics => {
            "Metrics certificate"
        }
        (Method::Tls, Some(certificate_record)) if !certificate_record.restricted => {
            "Client certificate (unrestricted)"
        }
        (Method::Tls, Some(certificate_record)) if certificate_record.projects.is_empty() && record.is_some() => {
            "Client certificate"
        }
        (Method::Tls, Some(_)) => "Client certificate (restricted)",
        (Method::Oidc, _) => "OIDC client",
        (Method::Local, _) => "Local user",
        (Method::Bearer, _) => "Client token bearer",
        (Method::Unix, _) => "Unix socket",
    }
}

/// Converts an identity, without any secret.
pub fn to_wire(view: &StateView, id: &IdentityId) -> wire::Identity {
    let record = view.access.identities.get(id);
    let certificate = trusted_certificate(view, id);
    let mut wire_identity = wire::Identity {
        authentication_method: id.method.as_str().into(),
        kind: lxd_type_name(id.method, certificate, record).into(),
        id: id.id.clone(),
        name: display_name(view, id),
        tls_certificate: certificate.map(basalt_service::certificate::public_pem).unwrap_or_default(),
        ..wire::Identity::default()
    };
    let Some(record) = record else { return wire_identity };
    wire_identity.groups = record.groups.iter().map(ToString::to_string).collect();
    wire_identity.disabled = record.disabled;
    // The identity record of a certificate may have been created later than the certificate was trusted, so the
    // record's creation time would mislead, and is not shown.
    wire_identity.created_at = (id.method != Method::Tls).then(|| clock::to_rfc3339(record.created_at));
    match &record.credential {
        Credential::Tls => {}
        Credential::Oidc(user) => wire_identity.provider_groups = Some(user.provider_groups.iter().cloned().collect()),
        Credential::Local(user) => {
            wire_identity.has_password = Some(user.password_hash.is_some());
            wire_identity.has_totp = Some(user.totp_secret.is_some());
        }
        Credential::Bearer(token) => {
            wire_identity.expires_at = Some(clock::to_rfc3339(token.expires_at));
            wire_identity.subnets = Some(token.subnets.iter().map(ToString::to_string).collect());
            // The maker is the identity that created the token, and whose current rights limit it.
            wire_identity.maker = token.creator.as_ref().map(ToString::to_string);
            let is_refused = |creator: &IdentityId| view.access.rights(creator, &**view, clock::now()).is_none();
            // `awaits_login`: the token is refused only because the OpenID Connect user who created it, directly or
            // through other tokens, is not logged in.
            if view.access.awaits_login(id, &**view, clock::now()) {
                wire_identity.maker_logged_out = Some(true);
            } else if token.creator.as_ref().is_some_and(is_refused) {
                wire_identity.maker_disabled = Some(true);
            }
        }
    }
    wire_identity
}

fn compute_etag(wire_identity: &wire::Identity) -> String {
    etag::of(&(&wire_identity.groups, wire_identity.disabled))
}

pub async fn list(call: Call, method: Option<Method>) -> ListResult<wire::Identity> {
    let visible_ids = all_identity_ids(&call.view)
        .into_iter()
        .filter(|id| method.is_none_or(|m| m == id.method) && reach::may_see(&call, id));
    Ok(visible_ids.map(|id| (url(&id), to_wire(&call.view, &id))).collect())
}

pub async fn get(call: Call, method: Method, name: String) -> ObjectResult<wire::Identity> {
    let wire_identity =
        to_wire(&call.view, &reach::find_identity_where(&call, method, &name, |id| reach::may_see(&call, id))?);
    let tag = compute_etag(&wire_identity);
    outcome::with_etag(wire_identity, &tag)
}

/// Replaces the groups of an identity, or adds to them.
pub async fn update(
    call: Call,
    method: Method,
    name: String,
    body: wire::IdentityPut,
    replaces_groups: bool,
) -> Outcome {
    let id = reach::find_manageable_identity(&call, method, &name)?;
    let wire_identity = to_wire(&call.view, &id);
    call.check_etag(|| compute_etag(&wire_identity))?;
    if !body.tls_certificate.is_empty() && body.tls_certificate.trim() != wire_identity.tls_certificate.trim() {
        return Err(Error::invalid("tls_certificate", "is replaced with PATCH /1.0/certificates/FINGERPRINT"));
    }
    let record = call.view.access.identities.get(&id);
    let mut groups = reach::find_grantable_groups(&call, body.groups.as_deref().unwrap_or_default())?;
    if !replaces_groups || body.groups.is_none() {
        groups.extend(record.into_iter().flat_map(|record| record.groups.iter().cloned()));
    }
    if !groups.is_empty()
        && trusted_certificate(&call.view, &id)
            .is_some_and(|certificate_record| certificate_record.kind == CertificateKind::Metrics)
    {
        return Err(Error::invalid(
            "groups",
            "a metrics certificate has none: change its type with `basalt trust edit`",
        ));
    }
    let location = url(&id);
    let is_disabled = body.disabled.unwrap_or(wire_identity.disabled);
    let command = match record {
        // The caller's right to change the identity was checked against this generation of the record, so the command
        // must fail if the record has changed since.
        Some(record) => AccessCommand::UpdateIdentity {
            id,
            expected_generation: Some(record.generation),
            groups,
            disabled: is_disabled,
        },
        None => AccessCommand::AddIdentity(Box::new(Identity {
            disabled: is_disabled,
            ..tls::new_identity_record(id, wire_identity.name, groups)
        })),
    };
    call.propose(Command::Access(command)).await?;
    call.publish_event("identity-updated", location, None);
    outcome::done()
}

pub async fn delete(call: Call, method: Method, name: String) -> Outcome {
    let id = reach::find_identity_where(&call, method, &name, |id| {
        reach::may_manage(&call, id) || reach::is_own_token(&call, id)
    })?;
    let location = url(&id);
    let removal = if method == Method::Tls {
        tls::removal_command(&id)?
    } else {
        Command::Access(AccessCommand::RemoveIdentity(id))
    };
    call.propose(removal).await?;
    call.publish_event("identity-deleted", location, None);
    outcome::done()
}
