//! Routes to additional subnets behind a bridge.
//!
//! Each route is recorded in a file before it is added, and only recorded routes are ever removed. So the routes that
//! other programs add to the bridge are left alone.

use ipnet::IpNet;

use super::netlink_error;
use crate::{BridgeSpec, Error, Link, netlink, state::StateDirectory};

const ROUTES_FILE: &str = "routes";

pub(super) async fn ensure(state: &StateDirectory, bridge: &Link, spec: &BridgeSpec) -> Result<(), Error> {
    let recorded_text = state.read(ROUTES_FILE)?;
    // Most bridges have no routes, so the host's routes need not be listed.
    if spec.routes.is_empty() && recorded_text.is_none() {
        return Ok(());
    }
    let recorded_routes: Vec<IpNet> =
        recorded_text.unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect();
    for net in recorded_routes.iter().filter(|net| !spec.routes.contains(net)) {
        netlink::remove_route(bridge.index, *net).await.map_err(netlink_error(&spec.name, "remove a route"))?;
    }
    if spec.routes.is_empty() {
        return state.remove_file(ROUTES_FILE);
    }
    state.write(ROUTES_FILE, &spec.routes.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))?;
    let existing_routes = netlink::routes(bridge.index).await.map_err(netlink_error(&spec.name, "list its routes"))?;
    let mut result = Ok(());
    for net in spec.routes.iter().filter(|net| !existing_routes.contains(net)) {
        result = result.and(netlink::add_route(bridge.index, *net).await.map_err(|error| {
            // This fails, for example, if the host has another route to the same subnet.
            Error::PartlyApplied { bridge: spec.name.clone(), mistake: format!("cannot route {net} to it: {error}") }
        }));
    }
    result
}
