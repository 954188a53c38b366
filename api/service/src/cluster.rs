//! Requests about the cluster as a whole: create, join, leave, and replace its certificates.

pub mod ca_rotation;
// Checks a plan that a client has reviewed: to evacuate a member, to move its instances back, or to fence it.
mod confirmed;
mod evacuation;
mod fence;
pub mod group;
pub mod member;
pub mod rebalance;

use std::net::SocketAddr;

use basalt_model::command::ClusterCommand;
use basalt_model::keys::cluster::ACME_DOMAIN;
use basalt_model::{Command, Fingerprint, MemberName, pem, secrets};
use basalt_port::{Bootstrap, JoinTicket};
use basalt_types::cluster::{Certificate, Cluster, JoinToken, Put, WebCertificate};
use serde_json::Map;

use crate::call::Call;
use crate::error::Error;
use crate::operation::OperationSpec;
use crate::outcome::{self, ObjectResult, Outcome};
use crate::{bootstrap, etag, token};

pub async fn get(call: Call) -> ObjectResult<Cluster> {
    let cluster = Cluster {
        server_name: if call.view.is_initialised() { call.local_member_name() } else { String::new() },
        enabled: call.view.is_initialised(),
        member_config: Vec::new(),
    };
    let etag = etag::of(&cluster);
    outcome::with_etag(cluster, &etag)
}

pub async fn put(call: Call, body: Put) -> Outcome {
    if !body.enabled {
        return leave(call).await;
    }
    let token = [&body.cluster_token, &body.cluster_password].into_iter().find(|t| !t.is_empty()).cloned();
    if call.view.is_initialised() {
        return match token {
            // A single node is already a cluster, so enabling clustering on it changes nothing.
            None => call.completed_operation(new_operation("Creating cluster")),
            Some(_) => Err(Error::Refused("This server is already part of a cluster".into())),
        };
    }
    // A ticket is the parsed content of a join token.
    let ticket = token.map(|text| parse_join_token(&text)).transpose()?;
    let requested_name = match (&ticket, body.server_name.is_empty()) {
        (Some(ticket), true) => ticket.name.to_string(),
        (Some(_) | None, _) => body.server_name,
    };
    let name = MemberName::new(requested_name).map_err(|e| Error::invalid("server_name", e))?;
    if let Some(ticket) = &ticket
        && ticket.name != name
    {
        return Err(Error::invalid("server_name", format!("the token was made for {}", ticket.name)));
    }
    let requested_address = [body.server_address, body.cluster_address].into_iter().find(|address| !address.is_empty());
    let listen_address = call.ports.api_listen_address;
    let api_address = match (requested_address, &ticket) {
        (Some(requested_address), _) => requested_address,
        (None, None) => bootstrap::reachable_address(listen_address),
        (None, Some(_)) => check_own_address(listen_address, bootstrap::reachable_address(listen_address))?,
    };
    let request = Bootstrap { name, api_address };
    match ticket {
        None => call.continue_in_operation(new_operation("Creating cluster"), |call, _| async move {
            call.ports.membership.bootstrap(request).await?;
            let project = None;
            call.publish_event("cluster-enabled", "/1.0/cluster".into(), project);
            Ok(Map::new())
        }),
        Some(ticket) => call.continue_in_operation(new_operation("Joining cluster"), |call, _| async move {
            call.ports.membership.join(ticket, request).await?;
            Ok(Map::new())
        }),
    }
}

fn new_operation(description: &'static str) -> OperationSpec {
    OperationSpec { description, ..OperationSpec::default() }
}

/// Checks the address that this host has detected for itself before it joins a cluster.
///
/// # Errors
/// The detected address is a loopback address, which the other members could not reach. It is accepted if the API
/// listens on a specific address (`listen`), which the operator has then chosen.
fn check_own_address(listen: SocketAddr, detected_address: String) -> Result<String, Error> {
    let is_loopback =
        detected_address.parse::<SocketAddr>().is_ok_and(|detected_address| detected_address.ip().is_loopback());
    if listen.ip().is_unspecified() && is_loopback {
        Err(Error::invalid(
            "server_address",
            "is missing: specify an address at which other members can reach this one",
        ))
    } else {
        Ok(detected_address)
    }
}

fn parse_join_token(text: &str) -> Result<JoinTicket, Error> {
    let invalid_token_error = || Error::invalid("cluster_token", "is not a join token");
    let token: JoinToken = token::decode(text).ok_or_else(invalid_token_error)?;
    token::split_id_and_secret(&token.secret).ok_or_else(invalid_token_error)?;
    if token.addresses.is_empty() || token.addresses.len() > 5 {
        return Err(Error::invalid("cluster_token", "must contain one to five member addresses"));
    }
    Ok(JoinTicket {
        name: MemberName::new(token.server_name).map_err(|e| Error::invalid("cluster_token", e))?,
        fingerprint: Fingerprint::new(token.fingerprint).map_err(|e| Error::invalid("cluster_token", e))?,
        addresses: token.addresses,
        secret: token.secret,
    })
}

async fn leave(call: Call) -> Outcome {
    if !call.view.is_initialised() {
        return Err(Error::NotInitialised);
    }
    if call.view.members.len() == 1 {
        return Err(Error::Refused("the last member cannot leave its cluster".into()));
    }
    call.continue_in_operation(new_operation("Leaving cluster"), |call, _| async move {
        let force = false;
        call.ports.membership.remove(call.local_member_id(), force).await?;
        Ok(Map::new())
    })
}

/// Replaces the certificate that every member presents to clients. One log entry holds both certificate and key, so
/// members present either the old or the new certificate, each with the matching key. `check_pair` validates the pair.
pub async fn set_api_certificate<E: ToString>(
    call: Call,
    body: Certificate,
    check_pair: fn(&str, &str) -> Result<(), E>,
) -> Outcome {
    let key = body.cluster_certificate_key;
    let pair = [("cluster_certificate", body.cluster_certificate.as_str()), ("cluster_certificate_key", key.as_str())];
    let certificate = validate_chain_and_key(pair, check_pair)?;
    call.propose(Command::Cluster(ClusterCommand::SetApiCertificate { certificate, key })).await?;
    call.publish_event("cluster-certificate-updated", "/1.0/cluster/certificate".into(), None);
    outcome::done()
}

/// Replaces the certificate that the members present at `core.web_address`. `check_pair` validates the pair.
pub async fn set_web_certificate<E: ToString>(
    call: Call,
    WebCertificate { certificate, key }: WebCertificate,
    check_pair: fn(&str, &str) -> Result<(), E>,
) -> Outcome {
    if ACME_DOMAIN.of(&call.view.config).is_some() {
        return Err(Error::invalid("certificate", format!("ACME would replace it: unset {ACME_DOMAIN} first")));
    }
    let certificate = validate_chain_and_key([("certificate", &certificate), ("key", &key)], check_pair)?;
    // `acme_order` describes an ACME order, and is empty for an uploaded certificate.
    let web_certificate = secrets::WebCertificate { certificate, key, acme_order: String::new() };
    call.propose(Command::Cluster(ClusterCommand::SetWebCertificate(web_certificate))).await?;
    call.publish_event("cluster-certificate-updated", "/1.0/cluster/web-certificate".into(), None);
    outcome::done()
}

/// Checks a certificate and its key. `pair` has the field name and the PEM text of each, the certificate first. Returns
/// only the certificate chain, without other PEM blocks such as the key.
fn validate_chain_and_key<E: ToString>(
    pair: [(&str, &str); 2],
    check_pair: fn(&str, &str) -> Result<(), E>,
) -> Result<String, Error> {
    if let Some((field, _)) = pair.iter().find(|(_, text)| text.is_empty()) {
        return Err(Error::invalid(*field, "is missing"));
    }
    let [(certificate_field, certificate), (key_field, key)] = pair;
    let chain = pem::certificates(certificate);
    let der = token::pem_to_der(&chain).ok_or_else(|| Error::invalid(certificate_field, "is not PEM"))?;
    crate::identity::check_certificate(&der).map_err(|why| Error::invalid(certificate_field, why))?;
    check_pair(&chain, key).map_err(|why| Error::invalid(key_field, why))?;
    Ok(chain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_must_reach_a_host_that_joins() {
        let checked = |listen: &str, own: &str| check_own_address(listen.parse().unwrap(), own.to_owned());
        assert!(checked("[::]:8443", "127.0.0.1:8443").unwrap_err().to_string().starts_with("server_address: "));
        assert_eq!(checked("[::]:8443", "10.0.0.1:8443").unwrap(), "10.0.0.1:8443");
        assert_eq!(checked("127.0.0.2:8443", "127.0.0.2:8443").unwrap(), "127.0.0.2:8443");
    }
}
