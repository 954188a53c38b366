//! Reads and changes the addresses of this member. `core.https_address` is where clients and other members reach it.
//! The listening address is set in the member's configuration file, so the key can only select one of the addresses on
//! which the member already listens, for example after the host's address has changed.

use std::net::{SocketAddr, TcpListener, UdpSocket};

use basalt_model::Command;
use basalt_model::command::MemberCommand;
use basalt_model::keys::member::{CORE_METRICS_ADDRESS, CORE_WEB_ADDRESS, METRICS_PORT, WEB_PORT};
use basalt_model::keys::parse::parse_listen;
use basalt_model::member::Announcement;
use basalt_types::Map;

use crate::bootstrap;
use crate::call::Call;
use crate::cluster_address::cluster_address;
use crate::error::Error;

/// The configuration key of the member's API address.
pub(crate) const HTTPS_ADDRESS_KEY: &str = "core.https_address";

/// A key that the LXD and Incus clients set to the same value as `core.https_address` when they create a cluster. The
/// API accepts this key, but does not return it.
const CLUSTER_ADDRESS_KEY: &str = "cluster.https_address";

const DEFAULT_PORT: u16 = 8443;

/// Returns the API address of this member, or before the cluster is initialised, the address that it would announce.
pub fn local_api_address(call: &Call) -> String {
    if !call.view.is_initialised() {
        return bootstrap::reachable_address(call.ports.api_listen_address);
    }
    let local_member = call.view.members.get(&call.local_member_id());
    local_member.map(|m| m.announced.api_address.clone()).unwrap_or_default()
}

/// Removes the address keys from `requested_config`, and returns the requested address if it differs from the current
/// address. A wildcard address, such as `[::]:8443`, requests no change.
///
/// # Errors
/// The address is invalid, belongs to another member, or would not reach this member.
pub(crate) fn take_new_address(call: &Call, requested_config: &mut Map) -> Result<Option<SocketAddr>, Error> {
    let current_address = local_api_address(call);
    let mut new_address = None;
    for key in [HTTPS_ADDRESS_KEY, CLUSTER_ADDRESS_KEY] {
        let Some(value) = requested_config.remove(key).filter(|value| *value != current_address) else { continue };
        let address = parse(&value).ok_or_else(|| Error::invalid(key, format!("{value:?} is not an IP address")))?;
        if let Some(address) =
            check_reachable(call.ports.api_listen_address, address).map_err(|why| Error::invalid(key, why))?
        {
            new_address.get_or_insert(address);
        }
    }
    let new_address = new_address.filter(|address| address.to_string() != current_address);
    let find_member_at = |address: SocketAddr| {
        let address = address.to_string();
        call.view.members.values().find(|m| m.announced.api_address == address)
    };
    match new_address.and_then(find_member_at) {
        Some(member) => Err(Error::invalid(HTTPS_ADDRESS_KEY, format!("is the address of member {}", member.name))),
        None => Ok(new_address),
    }
}

/// Parses an address as the LXD and Incus clients write it: the IP address, the port, or both.
fn parse(text: &str) -> Option<SocketAddr> {
    let with_default_port = |ip: &str| Some(SocketAddr::new(ip.trim_matches(['[', ']']).parse().ok()?, DEFAULT_PORT));
    match text.strip_prefix(':') {
        Some(port) if !port.contains(':') => Some(SocketAddr::new([0, 0, 0, 0].into(), port.parse().ok()?)),
        Some(_) | None => text.parse().ok().or_else(|| with_default_port(text)),
    }
}

/// Checks that the API can be reached at `requested_address` on this host. Returns `None` for a wildcard address.
fn check_reachable(listen_address: SocketAddr, requested_address: SocketAddr) -> Result<Option<SocketAddr>, String> {
    let ip = requested_address.ip();
    let port = requested_address.port();
    if port != listen_address.port() {
        return Err(format!("basaltd listens on port {}: see its configuration file", listen_address.port()));
    }
    if ip.is_unspecified() {
        return Ok(None);
    }
    if !listen_address.ip().is_unspecified() && listen_address.ip() != ip {
        return Err(format!("basaltd listens on {} only: see its configuration file", listen_address.ip()));
    }
    // Only a host's own addresses can be bound.
    match UdpSocket::bind((ip, 0)) {
        Ok(_) => Ok(Some(requested_address)),
        Err(_) => Err(format!("{ip} is not an address of this host")),
    }
}

/// Checks that this member can listen on the metrics and web addresses in `member_changes`, which holds the requested
/// changes to the member's configuration.
pub(crate) fn check_listeners(member_changes: &Map, current_config: &Map) -> Result<(), Error> {
    for (key, default_port) in [(CORE_METRICS_ADDRESS.name(), METRICS_PORT), (CORE_WEB_ADDRESS.name(), WEB_PORT)] {
        let address_in = |config: &Map| parse_listen(config.get(key)?, default_port).ok();
        let Some(requested_address) = address_in(member_changes) else { continue };
        // If the port stays the same, the current listener still occupies it. Port 0 then tests only the IP address.
        let keeps_port = address_in(current_config)
            .is_some_and(|current_address| current_address.port() == requested_address.port());
        TcpListener::bind((requested_address.ip(), if keeps_port { 0 } else { requested_address.port() })).map_err(
            |error| Error::invalid(key, format!("this member cannot listen on {requested_address}: {error}")),
        )?;
    }
    Ok(())
}

/// Reports this member's new address to the cluster.
pub(crate) async fn announce(call: &Call, address: SocketAddr) -> Result<(), Error> {
    let local_member =
        call.view.members.get(&call.local_member_id()).ok_or_else(|| Error::NotFound("Cluster member".into()))?;
    let api_address = address.to_string();
    let host = api_address.rsplit_once(':').map_or("", |(host, _port)| host);
    let cluster_address = cluster_address(host, call.ports.api_listen_address, call.ports.cluster_listen_address);
    let announcement = Announcement { api_address, cluster_address, ..local_member.announced.clone() };
    let command = MemberCommand::Announce { id: local_member.id, announcement: Box::new(announcement) };
    call.propose(Command::Member(command)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_those_that_basaltd_listens_on() {
        let at = |listen: &str, wanted: &str| {
            let wanted = parse(wanted).ok_or_else(|| "no address".to_owned())?;
            check_reachable(listen.parse().unwrap(), wanted).map(|address| address.map(|address| address.to_string()))
        };
        for any in [":8443", "[::]:8443", "0.0.0.0:8443", "::", "0.0.0.0"] {
            assert_eq!(at("[::]:8443", any), Ok(None), "{any}");
        }
        for own in ["127.0.0.1", "127.0.0.1:8443"] {
            assert_eq!(at("0.0.0.0:8443", own), Ok(Some("127.0.0.1:8443".to_owned())));
        }
        for (listen, wanted, why) in [
            ("[::]:8443", "x", "no address"),
            ("[::]:8443", "", "no address"),
            ("[::]:8443", "127.0.0.1:9", "port 8443"),
            ("127.0.0.1:8443", "127.0.0.2:8443", "127.0.0.1 only"),
            ("[::]:8443", "192.0.2.1:8443", "not an address of this host"),
        ] {
            assert!(at(listen, wanted).unwrap_err().contains(why), "{wanted}");
        }
    }
}
