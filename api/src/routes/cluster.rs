//! The cluster as a whole: create, join, leave.

pub(crate) mod evacuation;
mod fence;
mod group;
pub(crate) mod member;
mod rebalance;

use std::net::SocketAddr;

use basalt_model::command::ClusterCommand;
use basalt_model::{Command, Fingerprint, MemberName};
use basalt_port::{Bootstrap, JoinTicket};
use basalt_service::operation::New;
use basalt_types::cluster::{Certificate, Cluster, JoinToken, Put};
use basalt_types::operation::Class;
use serde_json::Map;

use crate::body::Json;
use crate::call::Call;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Route};
use crate::{etag, token, uninitialized};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/cluster", Access::Admin, get, "Membership of this server in a cluster.")
            .while_joining()
            .returns_editable::<Cluster>(),
        Route::put("/1.0/cluster", Access::Admin, put, "Creates, joins or leaves a cluster.")
            .while_joining()
            .takes::<Put>()
            .starts_operation(),
        Route::put("/1.0/cluster/certificate", Access::Admin, certificate, "Replaces the certificate of the API.")
            .takes::<Certificate>()
            .returns_nothing(),
    ]
    .into_iter()
    .chain(group::routes())
    .chain(member::routes())
    .chain(rebalance::routes())
    .collect()
}

async fn get(call: Call) -> Reply {
    let cluster = Cluster {
        server_name: if call.view.initialised() { call.my_name() } else { String::new() },
        enabled: call.view.initialised(),
        member_config: Vec::new(),
    };
    let etag = etag::of(&cluster);
    reply::sync_etag(cluster, &etag)
}

async fn put(call: Call, Json(body): Json<Put>) -> Reply {
    if !body.enabled {
        return leave(call).await;
    }
    let token = [&body.cluster_token, &body.cluster_password].into_iter().find(|t| !t.is_empty()).cloned();
    if call.view.initialised() {
        return match token {
            // A single node is already a cluster, so enabling clustering on it changes nothing.
            None => reply::operation(&call.api.start_operation(new("Creating cluster"), |_| async { Ok(Map::new()) })),
            Some(_) => Err(Error::Refused("This server is already part of a cluster".into())),
        };
    }
    let ticket = token.map(|text| ticket(&text)).transpose()?;
    let given = match (&ticket, body.server_name.is_empty()) {
        (Some(ticket), true) => ticket.name.to_string(),
        (Some(_) | None, _) => body.server_name,
    };
    let name = MemberName::new(given).map_err(|e| Error::invalid("server_name", e))?;
    if let Some(ticket) = &ticket
        && ticket.name != name
    {
        return Err(Error::invalid("server_name", format!("the token was made for {}", ticket.name)));
    }
    let given = [body.server_address, body.cluster_address].into_iter().find(|address| !address.is_empty());
    let listen = call.api.ports.listen;
    let api_address = match (given, &ticket) {
        (Some(given), _) => given,
        (None, None) => uninitialized::address(listen),
        (None, Some(_)) => reachable(listen, uninitialized::address(listen))?,
    };
    let wanted = Bootstrap { name, api_address };
    let api = call.api.clone();
    let operation = match ticket {
        None => api.start_operation(new("Creating cluster"), |_| async move {
            call.api.ports.membership.bootstrap(wanted).await?;
            call.happened("cluster-enabled", "/1.0/cluster".into(), None);
            Ok(Map::new())
        }),
        Some(ticket) => api.start_operation(new("Joining cluster"), |_| async move {
            call.api.ports.membership.join(ticket, wanted).await?;
            Ok(Map::new())
        }),
    };
    reply::operation(&operation)
}

fn new(description: &'static str) -> New {
    New { class: Class::Task, description, ..New::default() }
}

/// Checks the address that this host has detected for itself before it joins a cluster.
///
/// # Errors
/// The other members could not reach it there.
fn reachable(listen: SocketAddr, own: String) -> Result<String, Error> {
    let loopback = own.parse::<SocketAddr>().is_ok_and(|own| own.ip().is_loopback());
    if listen.ip().is_unspecified() && loopback {
        Err(Error::invalid(
            "server_address",
            "is missing: specify an address at which other members can reach this one",
        ))
    } else {
        Ok(own)
    }
}

fn ticket(text: &str) -> Result<JoinTicket, Error> {
    let bad = || Error::invalid("cluster_token", "is not a join token");
    let token: JoinToken = token::decode(text).ok_or_else(bad)?;
    token::split_secret(&token.secret).ok_or_else(bad)?;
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

async fn leave(call: Call) -> Reply {
    if !call.view.initialised() {
        return Err(Error::NotInitialised);
    }
    if call.view.members.len() == 1 {
        return Err(Error::Refused("the last member cannot leave its cluster".into()));
    }
    let api = call.api.clone();
    let operation = api.start_operation(new("Leaving cluster"), |_| async move {
        call.api.ports.membership.remove(call.me(), false).await?;
        Ok(Map::new())
    });
    reply::operation(&operation)
}

/// Replaces the certificate that every member presents to clients. One log entry holds both certificate and key, so
/// members present either the old or the new certificate, each with the matching key.
async fn certificate(call: Call, Json(body): Json<Certificate>) -> Reply {
    let (certificate, key) = (body.cluster_certificate, body.cluster_certificate_key);
    for (field, text) in [("cluster_certificate", &certificate), ("cluster_certificate_key", &key)] {
        if text.is_empty() {
            return Err(Error::invalid(field, "is missing"));
        }
    }
    let der = token::pem_der(&certificate).ok_or_else(|| Error::invalid("cluster_certificate", "is not PEM"))?;
    crate::auth::check_certificate(&der).map_err(|why| Error::invalid("cluster_certificate", why))?;
    crate::serve::tls::public(&certificate, &key).map_err(|why| Error::invalid("cluster_certificate_key", why))?;
    call.propose(Command::Cluster(ClusterCommand::SetApiCertificate { certificate, key })).await?;
    call.happened("cluster-certificate-updated", "/1.0/cluster/certificate".into(), None);
    reply::empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_must_reach_a_vm_that_joins() {
        let checked = |listen: &str, own: &str| reachable(listen.parse().unwrap(), own.to_owned());
        assert!(checked("[::]:8443", "127.0.0.1:8443").unwrap_err().to_string().starts_with("server_address: "));
        assert_eq!(checked("[::]:8443", "10.0.0.1:8443").unwrap(), "10.0.0.1:8443");
        assert_eq!(checked("127.0.0.2:8443", "127.0.0.2:8443").unwrap(), "127.0.0.2:8443");
    }
}
