//! `/` and `/1.0`, and endpoints for the server as a whole.
//!
//! The query parameter `target` names the member that is to handle a request, and `forward_to_target` forwards the
//! request to that member.

mod events;
mod metrics;
pub(crate) mod openapi;
mod resources;
pub(crate) mod warning;

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Request;
use basalt_model::pool::{PoolKind, ZFS_FUSE};
use basalt_port::HostFacts;
use basalt_service::cluster::member;
use basalt_service::identity::{Identity, Protocol};
use basalt_service::server::{address, finish_config_update, set_config, visible_config};
use basalt_service::{etag, token};
use basalt_types::Map;
use basalt_types::cluster::MemberPut;
use basalt_types::server::{Environment, Put, Server, StorageDriver};
use http::header::HOST;

use crate::call::HttpCall;
use crate::dialect::EXTENSIONS;
use crate::error::Error;
use crate::merge::{self, MEMBERS_LOCK};
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};
use crate::rules::{Consistency, Rules, ServedWithoutCluster};
use crate::{reference, uninitialized};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/", Access::Public, Need::Nothing, list_versions, "Versions of the API.")
            .served_without_cluster()
            .returns::<Vec<String>>(),
        Route::get("/1.0", Access::Public, Need::Nothing, get, "The server, its configuration and its capabilities.")
            .served_without_cluster()
            .in_project()
            .with_target_member_parameter()
            .returns_with_etag::<Server>(),
        // `PUT` unsets each current key that the request omits. Like `PATCH`, it therefore depends on the current
        // configuration, and `merges_changes` makes it run again if a concurrent change conflicts with it.
        Route::put("/1.0", Access::Unrestricted, Need::EditCluster, put, "Replaces the configuration of the cluster.")
            .merges_changes()
            .served_on_unix_socket_without_cluster()
            .with_target_member_parameter()
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::patch(
            "/1.0",
            Access::Unrestricted,
            Need::EditCluster,
            patch,
            "Changes keys of the cluster's configuration.",
        )
        .served_on_unix_socket_without_cluster()
        .with_target_member_parameter()
        .takes_json::<Put>()
        .edits_with_if_match(),
        Route::get(
            "/1.0/metadata/configuration",
            Access::Public,
            Need::Nothing,
            reference::get,
            "Configuration keys of all objects.",
        )
        .served_without_cluster()
        .returns::<basalt_types::metadata::Configuration>(),
    ]
    .into_iter()
    .chain(events::routes())
    .chain(metrics::routes())
    .chain(openapi::routes())
    .chain(resources::routes())
    .chain(warning::routes())
    .collect()
}

async fn list_versions(_: HttpCall) -> Reply {
    reply::sync(["/1.0"])
}

async fn get(call: HttpCall) -> Reply {
    if !call.caller.is_trusted() {
        return reply::sync(Server { auth: "untrusted".into(), ..public_server_info(&call) });
    }
    call.forward_to_target()?;
    let config = call.redact_server_config(visible_config(&call));
    let etag = etag::of(&config);
    let server = Server {
        config,
        auth: "trusted".into(),
        auth_user_name: if call.caller.principal.protocol == Protocol::Tls {
            call.caller.principal.username.clone()
        } else {
            call.caller.name(&call.view)
        },
        auth_user_method: call.caller.principal.protocol.as_str().into(),
        environment: Some(environment(&call)),
        ..public_server_info(&call)
    };
    reply::sync_with_etag(server, &etag)
}

fn public_server_info(call: &HttpCall) -> Server {
    let oidc = basalt_auth::oidc::is_configured(&call.view).then_some("oidc");
    Server {
        api_extensions: EXTENSIONS.iter().map(|e| (*e).to_owned()).collect(),
        api_status: "stable".into(),
        api_version: "1.0".into(),
        auth_methods: ["tls"].into_iter().chain(oidc).map(str::to_owned).collect(),
        ..Server::default()
    }
}

fn environment(call: &HttpCall) -> Environment {
    let host = call.ports.membership.host_facts();
    let certificate = basalt_model::pem::without_private_keys(&call.view.secrets.api_certificate);
    let address = address::local_api_address(call);
    let mut pool_drivers: Vec<&str> = call.view.pools.values().map(|pool| pool.kind.as_str()).collect();
    pool_drivers.sort_unstable();
    pool_drivers.dedup();
    // A driver whose version this host does not report gets the placeholder "1".
    let versions: Vec<&str> =
        pool_drivers.iter().map(|d| host.storage_driver_versions.get(*d).map_or("1", String::as_str)).collect();
    Environment {
        addresses: if address.is_empty() { Vec::new() } else { vec![address] },
        architectures: vec![host.kernel_architecture.clone()],
        certificate_fingerprint: token::pem_fingerprint(&certificate).map(String::from).unwrap_or_default(),
        certificate,
        driver: join_with_bars(host.engine_versions.keys()),
        driver_version: join_with_bars(host.engine_versions.values()),
        firewall: "nftables".into(),
        kernel_features: flags_as_text(&host.features),
        lxc_features: flags_as_text(&host.features),
        project: call.project().map(|p| p.to_string()).unwrap_or_else(|_| "default".into()),
        // The dialect is the variant of the API that the client speaks.
        server: call.dialect.server_name().into(),
        server_clustered: call.view.members.len() > 1,
        server_event_mode: "full-mesh".into(),
        server_name: call.local_member_name(),
        server_pid: i64::from(std::process::id()),
        server_version: call.dialect.server_version().into(),
        storage: pool_drivers.join(" | "),
        storage_version: versions.join(" | "),
        storage_supported_drivers: storage_drivers(&host),
        basalt_version: call.ports.version.clone(),
        basalt_lacks: host.missing_facilities,
        kernel: host.kernel,
        kernel_architecture: host.kernel_architecture,
        kernel_version: host.kernel_version,
        os_name: host.os_name,
        os_version: host.os_version,
    }
}

fn join_with_bars<'a>(words: impl Iterator<Item = &'a String>) -> String {
    words.cloned().collect::<Vec<_>>().join(" | ")
}

fn flags_as_text(features: &BTreeMap<String, bool>) -> BTreeMap<String, String> {
    features.iter().map(|(name, is_enabled)| (name.clone(), is_enabled.to_string())).collect()
}

/// Returns the storage drivers of this host from which clients may choose a default. ZFS is omitted if it is provided
/// by zfs-fuse, which is unmaintained.
fn storage_drivers(host: &HostFacts) -> Vec<StorageDriver> {
    let to_wire_driver = |(name, version): (&String, &String)| StorageDriver {
        name: name.clone(),
        version: version.clone(),
        remote: PoolKind::from_name(name).is_some_and(PoolKind::is_shared),
    };
    host.storage_driver_versions
        .iter()
        .filter(|(_, version)| !version.starts_with(ZFS_FUSE))
        .map(to_wire_driver)
        .collect()
}

async fn put(call: HttpCall) -> Reply {
    let replace = true;
    update(call, replace).await
}

async fn patch(call: HttpCall) -> Reply {
    let replace = false;
    update(call, replace).await
}

/// Changes this member's configuration keys through an internal `PATCH /1.0/cluster/members/NAME` request. The command
/// that this request proposes replaces all editable fields of the member, so concurrent requests would overwrite each
/// other's changes. The leader therefore runs them one at a time, under `MEMBERS_LOCK`.
async fn set_member_keys(call: &HttpCall, member_keys: Map) -> Reply {
    let name = call.local_member_name();
    let change = MemberPut { config: Some(member_keys), ..MemberPut::default() };
    let body = serde_json::to_vec(&change).map_err(|e| Error::Internal(e.to_string()))?;
    let request = Request::patch(format!("/1.0/cluster/members/{name}")).header(HOST, "basalt").body(Body::from(body));
    let mut request = request.map_err(|e| Error::Internal(e.to_string()))?;
    // The request does not pass through the router, so the route's requirements are attached here.
    request.extensions_mut().insert(Rules {
        access: Access::Unrestricted,
        need: Need::EditCluster,
        consistency: Consistency::Serialized(MEMBERS_LOCK),
        served_without_cluster: ServedWithoutCluster::Nobody,
    });
    // The internal request originates here, so it must not be marked as forwarded by another member, even if the
    // original request was.
    request.extensions_mut().insert(Identity { is_from_member: false, ..call.caller.clone() });
    let patch_locally = |request| async {
        let call = HttpCall::from_request(&call.api, request).await?;
        reply::from_accepted_change(member::patch(call.into(), name, change).await?)
    };
    merge::run_serialized_on_leader(&call.api, MEMBERS_LOCK, request, patch_locally).await
}

/// Handles `PUT` (if `replace` is set) or `PATCH` of the server configuration.
async fn update(mut call: HttpCall, replace: bool) -> Reply {
    // Before a cluster exists, the only request accepted is the one with which `incus admin init` or `lxd init` begins.
    if !call.view.is_initialised() && !uninitialized::creates_cluster(&call.method, &call.path, &call.headers) {
        return Err(Error::NotInitialised);
    }
    call.forward_to_target()?;
    let body = call.read_json_body().await?;
    // `set_config` stores the cluster-wide keys, and returns the changes that concern only this member.
    let (member_keys, new_address) = set_config(&mut call, body, replace).await?;
    if !member_keys.is_empty() {
        let response = set_member_keys(&call, member_keys).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
    }
    reply::from_accepted_change(finish_config_update(&call, new_address).await?)
}
