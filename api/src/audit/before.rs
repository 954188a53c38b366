//! An object as its client saw it before a request. Clients send back the defaults that they were shown, so a comparison
//! with what is stored would list those as changes.

use basalt_model::access::Method;
use basalt_service::network::{acl, address_set, balancer, forward, peer, zone};
use basalt_service::outcome::Shown;
use basalt_service::volume::{Place, find};
use basalt_service::{Call, backup_target, certificate, cluster, image, network, pool, profile, project, server};
use futures_util::FutureExt;
use serde::Serialize;
use serde_json::{Value, json};

/// Returns the object at `path` in the view of `call`; `None` if it is of another kind, or cannot be read without waiting.
pub(super) fn of(call: Call, path: &str) -> Option<Value> {
    let segments: Vec<&str> = path.split('/').skip(2).collect();
    match segments[..] {
        [] => Some(json!({"config": server::shown_config(&call)})),
        ["instances", name] => {
            let instance = call.instance(name).ok()?;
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
            let place = Place { name: pool.into(), kind: "custom".into(), volume: volume.into() };
            let volume = find::custom(&call, &place).ok()?;
            Some(json!({"config": volume.config, "description": volume.description}))
        }
        ["auth", "groups", name] => shown(basalt_auth::group::get(call, name.into())),
        ["auth", "identity-provider-groups", name] => shown(basalt_auth::provider_group::get(call, name.into())),
        ["auth", "identities", method, name] => {
            let methods = [Method::Tls, Method::Oidc, Method::Local, Method::Bearer];
            let method = methods.into_iter().find(|known| known.as_str() == method)?;
            shown(basalt_auth::identity::get(call, method, name.into()))
        }
        ["backup-targets", name] => shown(backup_target::get(call, name.into())),
        ["certificates", name] => shown(certificate::get(call, name.into())),
        ["cluster", "groups", name] => shown(cluster::group::get(call, name.into())),
        ["cluster", "members", name] => shown(cluster::member::get(call, name.into())),
        ["images", name] => shown(image::get(call, name.into())),
        ["images", "aliases", name] => shown(image::alias::get(call, name.into())),
        ["network-acls", name] => shown(acl::get(call, name.into())),
        ["network-address-sets", name] => shown(address_set::get(call, name.into())),
        ["network-zones", name] => shown(zone::get(call, name.into())),
        ["network-zones", name, "records", record] => shown(zone::record::get(call, name.into(), record.into())),
        ["networks", name] => shown(network::get(call, name.into())),
        ["networks", name, "forwards", listen] => shown(forward::get(call, name.into(), listen.into())),
        ["networks", name, "load-balancers", listen] => shown(balancer::get(call, name.into(), listen.into())),
        ["networks", name, "peers", other] => shown(peer::get(call, name.into(), other.into())),
        ["profiles", name] => shown(profile::get(call, name.into())),
        ["projects", name] => shown(project::get(call, name.into())),
        ["storage-pools", name] => shown(pool::get(call, name.into())),
        _ => None,
    }
}

fn shown<T: Serialize>(get: impl Future<Output = Shown<T>>) -> Option<Value> {
    let (object, _) = get.now_or_never()?.ok()?;
    serde_json::to_value(object).ok()
}
