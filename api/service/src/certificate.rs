//! Trusted certificates, and the tokens for adding one.

mod usable;

use std::collections::BTreeSet;

use basalt_model::access::Need;
use basalt_model::command::IdentityCommand;
use basalt_model::identity::{Certificate, CertificateKind, Grant, Token};
use basalt_model::{Command, Fingerprint, ProjectName, TokenId, keys};
use basalt_port::clock;
use basalt_port::secret::random_secret;
use basalt_types::certificate as wire;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::call::Call;
use crate::error::Error;
use crate::identity::{self, PeerCertificate, check_certificate};
use crate::operation::new_id;
use crate::outcome::{self, Listed, Outcome, Shown};
use crate::token_operation::{self, kind_word};
use crate::{etag, token};

fn show(certificate: &Certificate) -> wire::Certificate {
    wire::Certificate {
        fingerprint: certificate.fingerprint.to_string(),
        certificate: shown_pem(certificate),
        name: certificate.name.clone(),
        kind: kind_word(certificate.kind).into(),
        restricted: certificate.restricted,
        projects: certificate.projects.iter().map(ToString::to_string).collect(),
        description: certificate.description.clone(),
    }
}

/// Finds a certificate by its fingerprint or an unambiguous prefix of it, which must be the caller's own unless the
/// caller has `need` on the server.
fn find(call: &Call, text: &str, need: Need) -> Result<Certificate, Error> {
    let own = call.who.id().and_then(|id| identity::certificate(&call.view, &id));
    let seen = |c: &&Certificate| call.who.rights.on_server(need) || own == Some(*c);
    let mut fits = call.view.certificates.values().filter(seen).filter(|c| c.fingerprint.as_str().starts_with(text));
    match (fits.next(), fits.next()) {
        (Some(only), None) if !text.is_empty() => Ok(only.clone()),
        (Some(_), Some(_)) => Err(Error::invalid("fingerprint", format!("{text:?} matches more than one certificate"))),
        (Some(_) | None, _) => Err(Error::NotFound("Certificate".into())),
    }
}

fn kind(text: &str) -> Result<CertificateKind, Error> {
    match text {
        "" | "client" => Ok(CertificateKind::Client),
        "metrics" => Ok(CertificateKind::Metrics),
        other => Err(Error::invalid("type", format!("{other:?} is neither client nor metrics"))),
    }
}

fn projects(call: &Call, given: &[String]) -> Result<BTreeSet<ProjectName>, Error> {
    let known = |text: &String| {
        let name = ProjectName::new(text.as_str()).map_err(|e| Error::invalid("projects", e))?;
        if call.view.projects.contains_key(&name) {
            Ok(name)
        } else {
            Err(Error::invalid("projects", format!("there is no project {text:?}")))
        }
    };
    given.iter().map(known).collect()
}

fn pem(der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> = text.as_bytes().chunks(64).filter_map(|l| std::str::from_utf8(l).ok()).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

/// Returns the PEM of a trusted certificate. Release 0.1.0 has stored a key that followed it as part of the same block.
pub fn shown_pem(certificate: &Certificate) -> String {
    let der = token::pem_der(&certificate.certificate).unwrap_or_default();
    match x509_parser::parse_x509_certificate(&der) {
        Ok((rest, _)) if !rest.is_empty() => pem(&der[..der.len() - rest.len()]),
        Ok(_) | Err(_) => certificate.certificate.clone(),
    }
}

pub async fn list(call: Call) -> Listed<wire::Certificate> {
    Ok(call.view.certificates.values().map(|c| (format!("/1.0/certificates/{}", c.fingerprint), show(c))).collect())
}

pub async fn get(call: Call, text: String) -> Shown<wire::Certificate> {
    let shown = show(&find(&call, &text, Need::Inspect)?);
    let etag = etag::of(&shown);
    outcome::tagged(shown, &etag)
}

pub async fn create(call: Call, body: wire::Post) -> Outcome {
    if body.token {
        return create_trust_token(call, body).await;
    }
    let secret = [&body.trust_token, &body.password].into_iter().find(|t| !t.is_empty());
    if !call.who.has_full_access() && secret.is_none() {
        return Err(Error::NotTrusted);
    }
    let certificate = parse(&call, &body)?;
    let location = format!("/1.0/certificates/{}", certificate.fingerprint);
    let command = match secret {
        Some(text) if !call.who.has_full_access() => redeem(text, certificate)?,
        // A caller with full access needs no token to trust another certificate.
        Some(_) | None => IdentityCommand::AddCertificate(certificate),
    };
    call.propose(Command::Identity(command)).await?;
    call.publish_event("certificate-created", location.clone(), None);
    outcome::created(&location)
}

/// Builds the certificate record from a request.
pub fn parse(call: &Call, body: &wire::Post) -> Result<Certificate, Error> {
    let shown = certificate_to_trust(call, body)?;
    Ok(Certificate {
        fingerprint: shown.fingerprint.clone(),
        name: if body.name.is_empty() { call.who.seen.address.clone() } else { body.name.clone() },
        kind: kind(&body.kind)?,
        certificate: pem(&shown.der),
        restricted: body.restricted,
        projects: projects(call, &body.projects)?,
        description: body.description.clone(),
    })
}

/// Returns the certificate to trust: the one in the body, or else the one of the connection.
fn certificate_to_trust(call: &Call, body: &wire::Post) -> Result<PeerCertificate, Error> {
    let shown = if !body.certificate.is_empty() {
        return given(&body.certificate);
    } else if call.who.trusted() {
        return Err(Error::Refused("Client is already trusted".into()));
    } else {
        let shown = call.who.certificate.as_ref();
        shown
            .ok_or_else(|| Error::invalid("certificate", "is missing, and the client presented none over TLS"))?
            .as_ref()
            .clone()
    };
    validate_certificate(shown)
}

/// Parses a certificate from a request. Some clients send a whole PEM file, which may also have the key and a chain;
/// others send only the base64 between the markers.
fn given(text: &str) -> Result<PeerCertificate, Error> {
    let der = token::pem_der(&basalt_model::pem::certificates(text)).or_else(|| token::decode_base64(text));
    let der = der.ok_or_else(|| Error::invalid("certificate", "is not base64, and has no PEM certificate"))?;
    validate_certificate(PeerCertificate::new(&der))
}

fn validate_certificate(shown: PeerCertificate) -> Result<PeerCertificate, Error> {
    usable::check(&shown.der).map_err(|why| Error::invalid("certificate", why))?;
    check_certificate(&shown.der).map_err(|why| Error::invalid("certificate", why))?;
    Ok(shown)
}

fn redeem(text: &str, certificate: Certificate) -> Result<IdentityCommand, Error> {
    let bad = || Error::NotTrusted;
    let given: wire::AddToken = token::decode(text).ok_or_else(bad)?;
    let (id, secret) = token::split_secret(&given.secret).ok_or_else(bad)?;
    Ok(IdentityCommand::RedeemTrust {
        token: id,
        secret_hash: token::hash_secret(secret),
        certificate: Box::new(certificate),
        at: clock::now(),
    })
}

/// Creates a token for adding a certificate.
async fn create_trust_token(call: Call, body: wire::Post) -> Outcome {
    if !call.who.has_full_access() {
        return Err(Error::NotTrusted);
    }
    if body.name.is_empty() {
        return Err(Error::invalid("name", "is missing"));
    }
    let kind = kind(&body.kind)?;
    let projects = projects(&call, &body.projects)?;
    let grant = Grant::Trust { name: body.name, kind, restricted: body.restricted, projects };
    let (made, secret) = add_token(&call, grant).await?;
    outcome::started(&token_operation::token_operation(&call, &made, Some(&secret)))
}

/// Stores a token for adding a certificate, and returns it with its secret.
pub async fn add_token(call: &Call, grant: Grant) -> Result<(Token, String), Error> {
    let created_at = clock::now();
    let expires_at = created_at.plus_secs(keys::cluster::CORE_REMOTE_TOKEN_EXPIRY.of(&call.view.config));
    let secret = random_secret();
    let made = Token {
        id: TokenId(new_id(call.me())),
        secret_hash: token::hash_secret(&secret),
        grant,
        created_at,
        expires_at,
    };
    call.propose(Command::Identity(IdentityCommand::AddToken(made.clone()))).await?;
    Ok((made, secret))
}

/// Whether the request changes nothing but the certificate itself. Clients send the other fields back as they are.
fn keeps_rights(body: &wire::Put, present: &wire::Certificate) -> bool {
    fn same<T: PartialEq>(given: &Option<T>, present: &T) -> bool {
        given.as_ref().is_none_or(|given| given == present)
    }
    same(&body.name, &present.name)
        && same(&body.kind, &present.kind)
        && same(&body.restricted, &present.restricted)
        && same(&body.projects, &present.projects)
        && same(&body.description, &present.description)
}

pub async fn update(call: Call, text: String, body: wire::Put) -> Outcome {
    let present = find(&call, &text, Need::Cluster)?;
    call.check_tag(|| etag::of(&show(&present)))?;
    if !call.who.has_full_access() && !keeps_rights(&body, &show(&present)) {
        return Err(Error::Forbidden("only the certificate itself can be changed by its owner".into()));
    }
    // A login expires, and does not prove possession of the key.
    if !call.who.has_full_access() && call.who.seen.login.is_some() {
        return Err(Error::Forbidden("a login cannot change its certificate: connect with the certificate".into()));
    }
    let renewed = body.certificate.as_ref().filter(|c| !c.is_empty() && **c != present.certificate);
    let renewed = renewed.map(|text| given(text)).transpose()?.filter(|new| new.fingerprint != present.fingerprint);
    let before = present.clone();
    let changed = Certificate {
        name: body.name.unwrap_or_else(|| present.name.clone()),
        kind: body.kind.as_deref().map_or(Ok(present.kind), kind)?,
        restricted: body.restricted.unwrap_or(present.restricted),
        projects: match body.projects {
            Some(given) => projects(&call, &given)?,
            None => present.projects.clone(),
        },
        description: body.description.unwrap_or_else(|| present.description.clone()),
        ..present
    };
    if changed != before {
        call.propose(Command::Identity(IdentityCommand::UpdateCertificate(changed))).await?;
    }
    let mut fingerprint = before.fingerprint;
    if let Some(new) = renewed {
        let command = IdentityCommand::ReplaceCertificate {
            old: fingerprint,
            new: new.fingerprint.clone(),
            certificate: pem(&new.der),
        };
        call.propose(Command::Identity(command)).await?;
        fingerprint = new.fingerprint;
    }
    call.publish_event("certificate-updated", format!("/1.0/certificates/{fingerprint}"), None);
    outcome::done()
}

pub async fn delete(call: Call, text: String) -> Outcome {
    let fingerprint: Fingerprint = find(&call, &text, Need::Cluster)?.fingerprint;
    let location = format!("/1.0/certificates/{fingerprint}");
    call.propose(Command::Identity(IdentityCommand::RemoveCertificate(fingerprint))).await?;
    call.publish_event("certificate-deleted", location, None);
    outcome::done()
}
