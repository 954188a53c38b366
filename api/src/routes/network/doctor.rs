//! Diagnosis of a logical network: every member reports on its Open vSwitch, and the member that received the request
//! inspects OVN.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::NodeId;
use basalt_model::network::{Network, NetworkKind};
use basalt_service::members::parse_response_metadata;
use basalt_types::diagnosis::{Diagnosis, Host};

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/1.0/networks/{name}/doctor",
            Access::Unrestricted,
            Need::ViewCluster,
            get,
            "Problems of a logical network.",
        )
        .returns::<Diagnosis>(),
    ]
}

/// How long another member may take to report on its switch.
const SWITCH_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles `GET /1.0/networks/{name}/doctor`. If the caller is another member, which is collecting the
/// reports, the response covers only the switch of this host.
async fn get(call: HttpCall, name: String) -> Reply {
    let network = call.find_network(&name)?;
    if network.kind != NetworkKind::Ovn {
        let kind = network.kind.as_str();
        return Err(Error::Refused(format!("only networks of type ovn can be examined: {name} is of type {kind}")));
    }
    let local_member = call.local_member_id();
    let mut hosts = BTreeMap::new();
    // A host that is not an OVN chassis takes no part in the network.
    if call.caller.is_from_member
        || call.view.members.get(&local_member).is_some_and(|m| m.announced.ovn_chassis.is_some())
    {
        hosts.insert(call.local_member_name(), call.ports.network_diagnostics.switch_state().await);
    }
    if call.caller.is_from_member {
        return reply::sync(Diagnosis { hosts, ..Diagnosis::default() });
    }
    let other_chassis =
        call.view.members.values().filter(|m| m.id != local_member && m.announced.ovn_chassis.is_some());
    let shared_call = &call;
    let shared_network = &network;
    let requests = other_chassis
        .map(|m| async move { (m.name.to_string(), switch_report(shared_call, shared_network, m.id).await) });
    hosts.extend(futures_util::future::join_all(requests).await);
    let findings = call.ports.network_diagnostics.diagnose(&network, &hosts).await;
    let is_healthy = findings.iter().all(|finding| finding.severity != "error");
    reply::sync(Diagnosis { healthy: is_healthy, findings, hosts })
}

async fn switch_report(call: &HttpCall, network: &Network, node: NodeId) -> Host {
    // The field `lacking` holds the reason why the switch could not be checked.
    let host_without_report = |why: String| Host { lacking: why, ..Host::default() };
    if !call.view.is_online(node) {
        return host_without_report("the member is offline".into());
    }
    match tokio::time::timeout(SWITCH_REPORT_TIMEOUT, request_switch_report(call, network, node)).await {
        Ok(Ok(host)) => host,
        Ok(Err(error)) => host_without_report(error.to_string()),
        Err(_) => host_without_report(format!("no answer within {} s", SWITCH_REPORT_TIMEOUT.as_secs())),
    }
}

async fn request_switch_report(call: &HttpCall, network: &Network, node: NodeId) -> Result<Host, Error> {
    let path = format!("/1.0/networks/{}/doctor{}", network.name, network.project.query_suffix());
    let (_, bytes) = call.get_from_member(node, &path).await?;
    let host = parse_response_metadata::<Diagnosis>(&bytes)?.hosts.into_values().next();
    host.ok_or_else(|| Error::Internal("the member did not report on its switch".into()))
}
