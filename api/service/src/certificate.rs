//! Requests about trusted client certificates, and about trust tokens: one-time secrets with which an untrusted client
//! adds its own certificate. A caller has "full access" if it has the right that the request needs on the whole server.

// Refuses client certificates with which the TLS handshake would fail.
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
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::token_operation::{self, certificate_kind_name};
use crate::{etag, token};

fn to_wire(certificate: &Certificate) -> wire::Certificate {
    wire::Certificate {
        fingerprint: certificate.fingerprint.to_string(),
        certificate: public_pem(certificate),
        name: certificate.name.clone(),
        kind: certificate_kind_name(certificate.kind).into(),
        restricted: certificate.restricted,
        projects: certificate.projects.iter().map(ToString::to_string).collect(),
        description: certificate.description.clone(),
    }
}

/// Finds a certificate by its fingerprint or an unambiguous prefix of it. A caller that lacks the right `need` on the
/// whole server finds only its own certificate.
fn find(call: &Call, fingerprint: &str, need: Need) -> Result<Certificate, Error> {
    let caller_certificate = call.caller.id().and_then(|id| identity::trusted_certificate(&call.view, &id));
    let is_visible = |c: &&Certificate| call.caller.rights.has_on_server(need) || caller_certificate == Some(*c);
    let mut matches =
        call.view.certificates.values().filter(is_visible).filter(|c| c.fingerprint.as_str().starts_with(fingerprint));
    match (matches.next(), matches.next()) {
        (Some(certificate), None) if !fingerprint.is_empty() => Ok(certificate.clone()),
        (Some(_), Some(_)) => {
            Err(Error::invalid("fingerprint", format!("{fingerprint:?} matches more than one certificate")))
        }
        (Some(_) | None, _) => Err(Error::NotFound("Certificate".into())),
    }
}

fn parse_kind(text: &str) -> Result<CertificateKind, Error> {
    match text {
        "" | "client" => Ok(CertificateKind::Client),
        "metrics" => Ok(CertificateKind::Metrics),
        other => Err(Error::invalid("type", format!("{other:?} is neither client nor metrics"))),
    }
}

fn parse_projects(call: &Call, names: &[String]) -> Result<BTreeSet<ProjectName>, Error> {
    let parse_existing = |text: &String| {
        let name = ProjectName::new(text.as_str()).map_err(|e| Error::invalid("projects", e))?;
        if call.view.projects.contains_key(&name) {
            Ok(name)
        } else {
            Err(Error::invalid("projects", format!("there is no project {text:?}")))
        }
    };
    names.iter().map(parse_existing).collect()
}

fn encode_pem(der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> = text.as_bytes().chunks(64).filter_map(|l| std::str::from_utf8(l).ok()).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

/// Returns the PEM of a trusted certificate, without trailing data: release 0.1.0 stored a private key that followed
/// the certificate as part of the same PEM block.
pub fn public_pem(certificate: &Certificate) -> String {
    let der = token::pem_to_der(&certificate.certificate).unwrap_or_default();
    match x509_parser::parse_x509_certificate(&der) {
        Ok((trailing_data, _)) if !trailing_data.is_empty() => encode_pem(&der[..der.len() - trailing_data.len()]),
        Ok(_) | Err(_) => certificate.certificate.clone(),
    }
}

pub async fn list(call: Call) -> ListResult<wire::Certificate> {
    Ok(call.view.certificates.values().map(|c| (format!("/1.0/certificates/{}", c.fingerprint), to_wire(c))).collect())
}

pub async fn get(call: Call, fingerprint: String) -> ObjectResult<wire::Certificate> {
    let wire_certificate = to_wire(&find(&call, &fingerprint, Need::ViewCluster)?);
    let etag = etag::of(&wire_certificate);
    outcome::with_etag(wire_certificate, &etag)
}

pub async fn create(call: Call, body: wire::Post) -> Outcome {
    if body.token {
        return create_trust_token(call, body).await;
    }
    let secret = [&body.trust_token, &body.password].into_iter().find(|t| !t.is_empty());
    if !call.caller.has_full_access() && secret.is_none() {
        return Err(Error::NotTrusted);
    }
    let certificate = record_from_request(&call, &body)?;
    let location = format!("/1.0/certificates/{}", certificate.fingerprint);
    let command = match secret {
        Some(text) if !call.caller.has_full_access() => redeem_command(text, certificate)?,
        // A caller with full access needs no token to trust another certificate.
        Some(_) | None => IdentityCommand::AddCertificate(certificate),
    };
    call.propose(Command::Identity(command)).await?;
    call.publish_event("certificate-created", location.clone(), None);
    outcome::created(&location)
}

/// Builds the certificate record from a request.
pub fn record_from_request(call: &Call, body: &wire::Post) -> Result<Certificate, Error> {
    let peer_certificate = certificate_to_trust(call, body)?;
    Ok(Certificate {
        fingerprint: peer_certificate.fingerprint.clone(),
        name: if body.name.is_empty() { call.caller.principal.address.clone() } else { body.name.clone() },
        kind: parse_kind(&body.kind)?,
        certificate: encode_pem(&peer_certificate.der),
        restricted: body.restricted,
        projects: parse_projects(call, &body.projects)?,
        description: body.description.clone(),
    })
}

/// Returns the certificate to trust: the one in the body, or else the one that the client presented over TLS.
fn certificate_to_trust(call: &Call, body: &wire::Post) -> Result<PeerCertificate, Error> {
    let peer_certificate = if !body.certificate.is_empty() {
        return parse_peer_certificate(&body.certificate);
    } else if call.caller.is_trusted() {
        return Err(Error::Refused("Client is already trusted".into()));
    } else {
        let peer_certificate = call.caller.certificate.as_ref();
        peer_certificate
            .ok_or_else(|| Error::invalid("certificate", "is missing, and the client presented none over TLS"))?
            .as_ref()
            .clone()
    };
    validate_certificate(peer_certificate)
}

/// Parses a certificate from a request. Some clients send a whole PEM file, which may also have the key and a chain;
/// others send only the base64 between the markers.
fn parse_peer_certificate(text: &str) -> Result<PeerCertificate, Error> {
    let der = token::pem_to_der(&basalt_model::pem::certificates(text)).or_else(|| token::decode_base64(text));
    let der = der.ok_or_else(|| Error::invalid("certificate", "is not base64, and has no PEM certificate"))?;
    validate_certificate(PeerCertificate::new(&der))
}

fn validate_certificate(certificate: PeerCertificate) -> Result<PeerCertificate, Error> {
    usable::check(&certificate.der).map_err(|why| Error::invalid("certificate", why))?;
    // Refuses a certificate that is outside its validity period, or has a short RSA key.
    check_certificate(&certificate.der).map_err(|why| Error::invalid("certificate", why))?;
    Ok(certificate)
}

/// Returns the command that redeems a trust token for `certificate`.
fn redeem_command(token_text: &str, certificate: Certificate) -> Result<IdentityCommand, Error> {
    let not_trusted = || Error::NotTrusted;
    let decoded_token: wire::AddToken = token::decode(token_text).ok_or_else(not_trusted)?;
    let (id, secret) = token::split_id_and_secret(&decoded_token.secret).ok_or_else(not_trusted)?;
    Ok(IdentityCommand::RedeemTrust {
        token: id,
        secret_hash: token::hash_secret(secret),
        certificate: Box::new(certificate),
        at: clock::now(),
    })
}

/// Creates a token for adding a certificate.
async fn create_trust_token(call: Call, body: wire::Post) -> Outcome {
    if !call.caller.has_full_access() {
        return Err(Error::NotTrusted);
    }
    if body.name.is_empty() {
        return Err(Error::invalid("name", "is missing"));
    }
    let kind = parse_kind(&body.kind)?;
    let projects = parse_projects(&call, &body.projects)?;
    let grant = Grant::Trust { name: body.name, kind, restricted: body.restricted, projects };
    let (stored_token, secret) = add_token(&call, grant).await?;
    // As in the LXD API, the response has the form of an operation, whose metadata contains the token.
    outcome::started(&token_operation::token_operation(&call, &stored_token, Some(&secret)))
}

/// Stores a token for adding a certificate, and returns it with its secret.
pub async fn add_token(call: &Call, grant: Grant) -> Result<(Token, String), Error> {
    let created_at = clock::now();
    let expires_at = created_at.plus_secs(keys::cluster::CORE_REMOTE_TOKEN_EXPIRY.of(&call.view.config));
    let secret = random_secret();
    let stored_token = Token {
        id: TokenId(new_id(call.local_member_id())),
        secret_hash: token::hash_secret(&secret),
        grant,
        created_at,
        expires_at,
    };
    call.propose(Command::Identity(IdentityCommand::AddToken(stored_token.clone()))).await?;
    Ok((stored_token, secret))
}

/// Whether the request changes nothing but the certificate itself. The other fields may be present, because clients
/// send them back with their current values.
fn changes_only_certificate(body: &wire::Put, current: &wire::Certificate) -> bool {
    fn is_unchanged<T: PartialEq>(new_value: &Option<T>, current_value: &T) -> bool {
        new_value.as_ref().is_none_or(|value| value == current_value)
    }
    is_unchanged(&body.name, &current.name)
        && is_unchanged(&body.kind, &current.kind)
        && is_unchanged(&body.restricted, &current.restricted)
        && is_unchanged(&body.projects, &current.projects)
        && is_unchanged(&body.description, &current.description)
}

pub async fn update(call: Call, fingerprint_prefix: String, body: wire::Put) -> Outcome {
    let current_record = find(&call, &fingerprint_prefix, Need::EditCluster)?;
    call.check_etag(|| etag::of(&to_wire(&current_record)))?;
    if !call.caller.has_full_access() && !changes_only_certificate(&body, &to_wire(&current_record)) {
        return Err(Error::Forbidden("only the certificate itself can be changed by its owner".into()));
    }
    // A caller that uses a login session must not replace its certificate: the session is only temporary, and does not
    // prove possession of the certificate's private key.
    if !call.caller.has_full_access() && call.caller.principal.login.is_some() {
        return Err(Error::Forbidden("a login cannot change its certificate: connect with the certificate".into()));
    }
    let replacement = body.certificate.as_ref().filter(|c| !c.is_empty() && **c != current_record.certificate);
    let replacement = replacement
        .map(|certificate_text| parse_peer_certificate(certificate_text))
        .transpose()?
        .filter(|new_certificate| new_certificate.fingerprint != current_record.fingerprint);
    let old_record = current_record.clone();
    let new_record = Certificate {
        name: body.name.unwrap_or_else(|| current_record.name.clone()),
        kind: body.kind.as_deref().map_or(Ok(current_record.kind), parse_kind)?,
        restricted: body.restricted.unwrap_or(current_record.restricted),
        projects: match body.projects {
            Some(project_names) => parse_projects(&call, &project_names)?,
            None => current_record.projects.clone(),
        },
        description: body.description.unwrap_or_else(|| current_record.description.clone()),
        ..current_record
    };
    if new_record != old_record {
        call.propose(Command::Identity(IdentityCommand::UpdateCertificate(new_record))).await?;
    }
    let mut fingerprint = old_record.fingerprint;
    if let Some(new_certificate) = replacement {
        let command = IdentityCommand::ReplaceCertificate {
            old_fingerprint: fingerprint,
            new_fingerprint: new_certificate.fingerprint.clone(),
            certificate: encode_pem(&new_certificate.der),
        };
        call.propose(Command::Identity(command)).await?;
        fingerprint = new_certificate.fingerprint;
    }
    call.publish_event("certificate-updated", format!("/1.0/certificates/{fingerprint}"), None);
    outcome::done()
}

pub async fn delete(call: Call, fingerprint_prefix: String) -> Outcome {
    let fingerprint: Fingerprint = find(&call, &fingerprint_prefix, Need::EditCluster)?.fingerprint;
    let location = format!("/1.0/certificates/{fingerprint}");
    call.propose(Command::Identity(IdentityCommand::RemoveCertificate(fingerprint))).await?;
    call.publish_event("certificate-deleted", location, None);
    outcome::done()
}
