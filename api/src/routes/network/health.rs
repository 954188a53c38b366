//! Health of a load balancer's backends.

use basalt_model::network::balance::{Backend, Balancer};
use basalt_port::diagnostics::HealthCheck;
use basalt_service::network::balancer;
use basalt_types::balance::{BackendHealth, BalancerState, CheckedPort};

use super::packet_path;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/1.0/networks/{name}/load-balancers/{listen}/state",
            Access::Trusted,
            Need::View,
            get,
            "Health of the backends of a load balancer.",
        )
        .returns::<BalancerState>(),
    ]
}

/// Handles `GET /1.0/networks/{name}/load-balancers/{listen}/state`. A member that cannot query OVN's southbound
/// database forwards the request to a member that can.
async fn get(call: HttpCall, name: String, listen_address: String) -> Reply {
    let (network, balancer) = balancer::find_visible(&call, &name, &listen_address).await?;
    // OVN 23.03 does not check load balancers with an IPv6 address, because its health checks find the backends by ARP.
    if balancer.health_check().is_none() || balancer.listen_address.is_ipv6() {
        return reply::sync(BalancerState::default());
    }
    if let Some(node) = packet_path::other_member_to_query_ovn(&call).await {
        // This error makes the API forward the request to that member.
        return Err(Error::ForwardTo(node));
    }
    let network = call.find_network(network.name.as_str())?;
    let addresses: Vec<_> = balancer.backends.iter().map(|backend| backend.target_address).collect();
    let port_checks = call.ports.network_diagnostics.health_checks(&call.view, &network, &addresses).await?;
    let named_health_of =
        |backend: &Backend| (backend.name.clone(), health_of_backend(&balancer, backend, &port_checks));
    reply::sync(BalancerState { backend_health: balancer.backends.iter().map(named_health_of).collect() })
}

fn health_of_backend(balancer: &Balancer, backend: &Backend, port_checks: &[HealthCheck]) -> BackendHealth {
    let ports = balancer.backend_ports(backend).into_iter().map(|(transport, port)| {
        let protocol = transport.as_str();
        let is_same_port =
            |c: &&HealthCheck| c.address == backend.target_address && c.protocol == protocol && c.port == port;
        let status = port_checks.iter().find(is_same_port).and_then(|check| check.status.clone());
        CheckedPort { protocol: protocol.into(), port, status: status.unwrap_or_else(|| "unknown".into()) }
    });
    BackendHealth { address: backend.target_address.to_string(), ports: ports.collect() }
}
