//! Reads an object as a client saw it before a request, so that the audit log can list the changed keys. Clients send
//! back the default values that they were shown, so a comparison with the stored record would list those as changes.

use basalt_model::access::Method;
use basalt_service::network::{acl, address_set, balancer, forward, peer, zone};
use basalt_service::outcome::ObjectResult;
use basalt_service::volume::{VolumeParams, find};
use basalt_service::{Call, backup_target, certificate, cluster, image, network, pool, profile, project, server};
use futures_util::FutureExt;
use serde::Serialize;
use serde_json::{Value, json};

/// Returns the object at `path` in the state that `call` holds; `None` if the path is not that of an editable object,
/// or the object cannot be read without waiting.
pub(super) fn read_object(call: Call, path: &str) -> Option<Value> {
    // Skip the prefix `/1.0`, which splits into two segments.
    let segments: Vec<&str> = path.split('/').skip(2).collect();
    match segments[..] {
        [] => Some(json!({"config": server::visible_config(&call)})),
        ["instances", name] => {
            let instance = call.find_instance(name).ok()?;
            let spec = &instance.spec;
            Some(json!({
                "config": spec.config,
                "devices": spec.devices,
                "description": spec.description,
                "ephemeral": spec.ephemeral,
                "profiles": spec.profiles,
            }))
        }
        ["storage-pools", pool, "volumes", "custom", volume] => {
            let volume_path = VolumeParams { pool_name: pool.into(), kind: "custom".into(), volume: volume.into() };
            let volume = find::custom_volume(&call, &volume_path).ok()?;
            Some(json!({"config": volume.config, "description": volume.description}))
        }
        ["auth", "groups", name] => json_if_ready(basalt_auth::group::get(call, name.into())),
        ["auth", "identity-provider-groups", name] => {
            json_if_ready(basalt_auth::provider_group::get(call, name.into()))
        }
        ["auth", "identities", method, name] => {
            let methods = [Method::Tls, Method::Oidc, Method::Local, Method::Bearer];
            let method = methods.into_iter().find(|candidate| candidate.as_str() == method)?;
            json_if_ready(basalt_auth::identity::get(call, method, name.into()))
        }
        ["backup-targets", name] => json_if_ready(backup_target::get(call, name.into())),
        ["certificates", name] => json_if_ready(certificate::get(call, name.into())),
        ["cluster", "groups", name] => json_if_ready(cluster::group::get(call, name.into())),
        ["cluster", "members", name] => json_if_ready(cluster::member::get(call, name.into())),
        ["images", name] => json_if_ready(image::get(call, name.into())),
        ["images", "aliases", name] => json_if_ready(image::alias::get(call, name.into())),
        ["network-acls", name] => json_if_ready(acl::get(call, name.into())),
        ["network-address-sets", name] => json_if_ready(address_set::get(call, name.into())),
        ["network-zones", name] => json_if_ready(zone::get(call, name.into())),
        ["network-zones", name, "records", record] => {
            json_if_ready(zone::record::get(call, name.into(), record.into()))
        }
        ["networks", name] => json_if_ready(network::get(call, name.into())),
        ["networks", name, "forwards", listen_address] => {
            json_if_ready(forward::get(call, name.into(), listen_address.into()))
        }
        ["networks", name, "load-balancers", listen_address] => {
            json_if_ready(balancer::get(call, name.into(), listen_address.into()))
        }
        ["networks", name, "peers", peer_name] => json_if_ready(peer::get(call, name.into(), peer_name.into())),
        ["profiles", name] => json_if_ready(profile::get(call, name.into())),
        ["projects", name] => json_if_ready(project::get(call, name.into())),
        ["storage-pools", name] => json_if_ready(pool::get(call, name.into())),
        _ => None,
    }
}

/// Polls the handler of a GET request once. Returns its object as JSON, or `None` if the handler fails or would wait.
fn json_if_ready<T: Serialize>(get_request: impl Future<Output = ObjectResult<T>>) -> Option<Value> {
    let (object, _) = get_request.now_or_never()?.ok()?;
    serde_json::to_value(object).ok()
}
