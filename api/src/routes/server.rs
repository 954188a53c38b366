//! `/` and `/1.0`, and endpoints for the server as a whole.

mod address;
mod events;
mod metrics;
pub(crate) mod openapi;
mod resources;
pub(crate) mod warning;

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Request};
use basalt_model::command::ClusterCommand;
use basalt_model::pool::ZFS_FUSE;
use basalt_model::{ClusterState, Command, keys};
use basalt_port::HostFacts;
use basalt_service::spec;
use basalt_types::Map;
use basalt_types::cluster::MemberPut;
use basalt_types::server::{Environment, Put, Server, StorageDriver};
use http::header::HOST;
use serde_json::Value;

use crate::auth::Identity;
use crate::body::Json;
use crate::call::{Call, Segment};
use crate::dialect::EXTENSIONS;
use crate::error::Error;
use crate::merge::{self, MEMBERS};
use crate::reply::{self, Reply};
use crate::route::{Access, Consistency, Route, Rules, WithoutCluster};
use crate::routes::cluster::member;
use crate::{etag, reference, token, uninitialized};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/", Access::Public, versions, "Versions of the API.").without_cluster().returns::<Vec<String>>(),
        Route::get("/1.0", Access::Public, get, "The server, its configuration and its capabilities.")
            .without_cluster()
            .in_project()
            .at_member()
            .returns_editable::<Server>(),
        // Keys missing from the request are unset one by one, so this too starts from the current configuration.
        Route::put("/1.0", Access::Admin, put, "Replaces the configuration of the cluster.")
            .merged()
            .while_joining()
            .at_member()
            .takes::<Put>()
            .edits(),
        Route::patch("/1.0", Access::Admin, patch, "Changes keys of the cluster's configuration.")
            .while_joining()
            .at_member()
            .takes::<Put>()
            .edits(),
        Route::get("/1.0/metadata/configuration", Access::Public, reference::get, "Configuration keys of all objects.")
            .without_cluster()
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

/// Keys that are set here and have their own values on each member.
const MEMBER_KEYS: [&str; 2] = [keys::member::CORE_DNS_ADDRESS.name(), keys::member::CORE_METRICS_ADDRESS.name()];

async fn versions() -> Reply {
    reply::sync(["/1.0"])
}

async fn get(call: Call, request: Request) -> Reply {
    if !call.who.trusted() {
        return reply::sync(Server { auth: "untrusted".into(), ..public() });
    }
    let request = match call.to_target(request).await? {
        Ok(response) => return Ok(response),
        Err(request) => request,
    };
    drop(request);
    let config = if call.who.full() { shown_config(&call) } else { Map::new() };
    let etag = etag::of(&config);
    let server = Server {
        config,
        auth: "trusted".into(),
        auth_user_name: call.who.seen.username.clone(),
        auth_user_method: call.who.seen.protocol.as_str().into(),
        environment: Some(environment(&call)),
        ..public()
    };
    reply::sync_etag(server, &etag)
}

fn public() -> Server {
    Server {
        api_extensions: EXTENSIONS.iter().map(|e| (*e).to_owned()).collect(),
        api_status: "stable".into(),
        api_version: "1.0".into(),
        auth_methods: vec!["tls".into()],
        ..Server::default()
    }
}

fn shown_config(call: &Call) -> Map {
    let mut config = call.view.config.clone();
    let at = address::of(call);
    if !at.is_empty() {
        config.insert(address::KEY.into(), at);
    }
    if let Some(me) = call.view.members.get(&call.me()) {
        let own = me.config.iter().filter(|(key, _)| MEMBER_KEYS.contains(&key.as_str()));
        config.extend(own.map(|(key, value)| (key.clone(), value.clone())));
    }
    config
}

fn environment(call: &Call) -> Environment {
    let host = call.api.ports.membership.host();
    let certificate = call.view.secrets.api_certificate.clone();
    let address = address::of(call);
    let pools = call.view.pools.values().map(|p| p.kind.as_str());
    let mut used: Vec<&str> = pools.collect();
    used.dedup();
    let versions: Vec<&str> = used.iter().map(|d| host.storage_drivers.get(*d).map_or("1", String::as_str)).collect();
    Environment {
        addresses: if address.is_empty() { Vec::new() } else { vec![address] },
        architectures: vec![host.kernel_architecture.clone()],
        certificate_fingerprint: token::pem_fingerprint(&certificate).map(String::from).unwrap_or_default(),
        certificate,
        driver: joined(host.drivers.keys()),
        driver_version: joined(host.drivers.values()),
        firewall: "nftables".into(),
        kernel_features: flags(&host.features),
        lxc_features: flags(&host.features),
        project: call.project().map(|p| p.to_string()).unwrap_or_else(|_| "default".into()),
        server: call.dialect.server().into(),
        server_clustered: call.view.members.len() > 1,
        server_event_mode: "full-mesh".into(),
        server_name: call.my_name(),
        server_pid: i64::from(std::process::id()),
        server_version: call.dialect.version().into(),
        storage: used.join(" | "),
        storage_version: versions.join(" | "),
        storage_supported_drivers: storage_drivers(&host),
        basalt_version: call.api.ports.version.clone(),
        basalt_lacks: host.lacks,
        kernel: host.kernel,
        kernel_architecture: host.kernel_architecture,
        kernel_version: host.kernel_version,
        os_name: host.os_name,
        os_version: host.os_version,
    }
}

fn joined<'a>(words: impl Iterator<Item = &'a String>) -> String {
    words.cloned().collect::<Vec<_>>().join(" | ")
}

fn flags(features: &BTreeMap<String, bool>) -> BTreeMap<String, String> {
    features.iter().map(|(name, on)| (name.clone(), on.to_string())).collect()
}

/// Returns the drivers that clients may choose as a default.
fn storage_drivers(host: &HostFacts) -> Vec<StorageDriver> {
    let driver = |(name, version): (&String, &String)| StorageDriver {
        name: name.clone(),
        version: version.clone(),
        remote: false,
    };
    host.storage_drivers.iter().filter(|(_, version)| !version.starts_with(ZFS_FUSE)).map(driver).collect()
}

async fn put(call: Call, request: Request) -> Reply {
    update(call, request, true).await
}

async fn patch(call: Call, request: Request) -> Reply {
    update(call, request, false).await
}

async fn update(mut call: Call, request: Request, replace: bool) -> Reply {
    if !call.view.initialised() && !uninitialized::creates_cluster(&call.method, &call.path, &call.headers) {
        return Err(Error::NotInitialised);
    }
    let request = match call.to_target(request).await? {
        Ok(response) => return Ok(response),
        Err(request) => request,
    };
    let Json(body) = Json::<Put>::from_request(request, &call.api).await?;
    let shown = shown_config(&call);
    etag::check(&call.headers, || etag::of(&shown))?;
    let mut wanted = Map::new();
    for (key, value) in body.config {
        wanted.insert(key.clone(), scalar(&key, value)?);
    }
    let mut moved = address::take(&call, &mut wanted)?;
    if !call.view.initialised() {
        uninitialized::begin(&call.api, moved.take()).await?;
        call.confirm().await?;
    }
    let own = own_keys(&call.view, &mut wanted, &shown, replace)?;
    address::check_metrics(&own, &shown)?;
    spec::check_new(&call.view, keys::cluster::TABLE, &wanted, &call.view.config)?;
    let mut set: BTreeMap<String, Option<String>> =
        wanted.into_iter().map(|(key, value)| (key, Some(value).filter(|v| !v.is_empty()))).collect();
    if replace {
        for key in call.view.config.keys() {
            set.entry(key.clone()).or_insert(None);
        }
    }
    let expect = Some(call.view.config_generation);
    call.propose(Command::Cluster(ClusterCommand::SetConfig { set, expect })).await?;
    if !own.is_empty() {
        let answer = set_own_keys(&call, own).await?;
        if !answer.status().is_success() {
            return Ok(answer);
        }
    }
    if let Some(address) = moved {
        address::announce(&call, address).await?;
    }
    call.happened("config-updated", "/1.0".into(), None);
    reply::empty()
}

/// Removes this member's own keys from `wanted` and returns those that change; an empty value unsets a key.
fn own_keys(view: &ClusterState, wanted: &mut Map, shown: &Map, replace: bool) -> Result<Map, Error> {
    let mut own = Map::new();
    for key in MEMBER_KEYS {
        let value = wanted.remove(key).or_else(|| replace.then(String::new));
        own.extend(value.map(|value| (key.to_owned(), value)));
    }
    own.retain(|key, value| shown.get(key).map_or("", String::as_str) != value.as_str());
    spec::check(view, keys::member::TABLE, &own)?;
    Ok(own)
}

/// Changes keys of this member in the same way as any update of a member: the command replaces all editable fields, so
/// the leader runs such changes one at a time.
async fn set_own_keys(call: &Call, own: Map) -> Reply {
    let name = call.my_name();
    let change = MemberPut { config: Some(own), ..MemberPut::default() };
    let body = serde_json::to_vec(&change).map_err(|e| Error::Internal(e.to_string()))?;
    let request = Request::patch(format!("/1.0/cluster/members/{name}")).header(HOST, "basalt").body(Body::from(body));
    let mut request = request.map_err(|e| Error::Internal(e.to_string()))?;
    request.extensions_mut().insert(Rules {
        access: Access::Admin,
        consistency: Consistency::InTurn(MEMBERS),
        without_cluster: WithoutCluster::Refused,
    });
    // This member makes the request, even if another member forwarded the original one.
    request.extensions_mut().insert(Identity { from_member: false, ..call.who.clone() });
    let here = |request: Request| async {
        let call = Call::from_request_parts(&mut request.into_parts().0, &call.api).await?;
        member::patch(call, Segment(name), Json(change)).await
    };
    merge::in_turn(&call.api, MEMBERS, request, here).await
}

/// Converts a value to text: LXD clients may send numbers and booleans here.
fn scalar(key: &str, value: Value) -> Result<String, Error> {
    match value {
        Value::String(text) => Ok(text),
        Value::Null => Ok(String::new()),
        Value::Bool(on) => Ok(on.to_string()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Array(_) | Value::Object(_) => Err(Error::invalid(format!("config.{key}"), "must be a string")),
    }
}
