//! The files of a support bundle. Each field is listed here, so that a new field of the state stays out until it is
//! added. Descriptions, certificates, tokens and identities are never included.

mod secrets;

use std::collections::BTreeMap;

use basalt_model::instance::Devices;
use basalt_model::network::Network;
use basalt_model::port::RaftStatus;
use basalt_model::warning::{Status, Warning};
use basalt_model::{ClusterState, NodeId};
use basalt_port::{HostFacts, Telemetry, clock};
use basalt_types::doctor::{Bundle, Checkup};
use serde_json::{Value, json};

use secrets::SecretScrubber;

/// Name of the only file of a member that has free text.
const LOG_FILE_NAME: &str = "agent.log";

/// Returns the files about a member's own host.
pub fn host_files(me: NodeId, facts: &HostFacts, telemetry: &dyn Telemetry, log: String) -> BTreeMap<String, String> {
    let load = telemetry.load(me).unwrap_or_default();
    let space = |(pool, (free, total)): (String, (u64, u64))| json!({"pool": pool, "free": free, "total": total});
    let host = json!({
        "hostname": facts.hostname, "os": [facts.os_name, facts.os_version], "kernel": facts.kernel_version,
        "architecture": facts.kernel_architecture, "engines": facts.drivers, "storage_drivers": facts.storage_drivers,
        "features": facts.features, "cpus": facts.cpus, "load": load.load1, "memory_total": facts.memory_total,
        "memory_available": load.memory_available, "pools": Vec::from_iter(telemetry.pool_space().into_iter().map(space)),
    });
    [("host.json".to_owned(), format!("{host:#}\n")), (LOG_FILE_NAME.to_owned(), log)].into()
}

/// Adds the state to the files of the members, and removes secrets from all free text.
pub fn build_bundle(
    state: &ClusterState,
    standing: &RaftStatus,
    mut checkup: Checkup,
    mut files: BTreeMap<String, String>,
) -> Bundle {
    let mut secrets = SecretScrubber::default();
    let cluster = describe_cluster(state, standing, &mut secrets);
    let storage = describe_storage(state, &mut secrets);
    let guests = describe_instances_and_profiles(state, &mut secrets);
    let network = |one: &Network| json!({"name": one.name, "project": one.project, "type": one.kind.as_str(), "config": secrets.redact_config(&one.config)});
    let networks: Value = state.networks.values().map(network).collect();
    // Free text is scrubbed last, because the steps above collect the secrets.
    for finding in &mut checkup.findings {
        finding.what = secrets.scrub(&finding.what);
    }
    files
        .iter_mut()
        .filter(|(name, _)| name.ends_with(LOG_FILE_NAME))
        .for_each(|(_, text)| *text = secrets.scrub(text));
    let warnings = describe_warnings(state, &secrets);
    let all = [("cluster", cluster), ("storage", storage), ("instances", guests), ("networks", networks)];
    let all = all.into_iter().chain([("warnings", warnings)]);
    files.extend(all.map(|(name, content)| (format!("{name}.json"), format!("{content:#}\n"))));
    Bundle { checkup, files }
}

fn describe_cluster(state: &ClusterState, standing: &RaftStatus, secrets: &mut SecretScrubber) -> Value {
    let mut members = Vec::new();
    let mut projects = Vec::new();
    for member in state.members.values() {
        let host = &member.announced;
        members.push(json!({
            "id": member.id, "name": member.name, "health": member.health, "duty": member.duty, "roles": member.roles,
            "groups": member.groups, "version": host.version, "feature_level": host.feature_level,
            "api_address": host.api_address, "cluster_address": host.cluster_address, "cpus": host.cpus,
            "memory": host.memory, "engines": host.drivers, "config": secrets.redact_config(&member.config),
        }));
    }
    for project in state.projects.values() {
        projects.push(json!({"name": project.name, "config": secrets.redact_config(&project.config)}));
    }
    json!({
        "feature_level": state.feature_level, "config": secrets.redact_config(&state.config), "members": members,
        "projects": projects, "asked": standing.me, "leader": standing.leader, "term": standing.term,
        "voters": standing.voters, "stale": standing.stale, "last_log": standing.last_log, "applied": standing.applied.0,
    })
}

fn describe_storage(state: &ClusterState, secrets: &mut SecretScrubber) -> Value {
    let mut pools = Vec::new();
    let mut volumes = Vec::new();
    let mut targets = Vec::new();
    for pool in state.pools.values() {
        let own = pool.member_config.iter();
        let own: Value =
            own.map(|(member, config)| json!({"member": member, "config": secrets.redact_config(config)})).collect();
        let config = secrets.redact_config(&pool.config);
        pools.push(json!({"name": pool.name, "driver": pool.kind.as_str(), "config": config, "members": own}));
    }
    for volume in state.volumes.values() {
        volumes.push(json!({
            "id": volume.id, "name": volume.name, "project": volume.project, "pool": volume.pool,
            "member": volume.owner, "config": secrets.redact_config(&volume.config),
        }));
    }
    for target in state.backup_targets.values() {
        let config = secrets.redact_config(&target.config);
        targets
            .push(json!({"name": target.name, "type": target.kind.as_str(), "member": target.owner, "config": config}));
    }
    json!({"pools": pools, "volumes": volumes, "backup_targets": targets})
}

fn describe_instances_and_profiles(state: &ClusterState, secrets: &mut SecretScrubber) -> Value {
    let mut instances = Vec::new();
    let mut profiles = Vec::new();
    for instance in state.instances.values() {
        let spec = &instance.spec;
        instances.push(json!({
            "id": instance.id, "name": instance.name, "project": instance.project, "type": spec.kind.as_str(),
            "member": instance.placement.owner().map(|(member, _)| member), "intent": instance.run.intent,
            "phase": instance.report.as_ref().map(|report| report.phase), "profiles": spec.profiles,
            "config": secrets.redact_config(&spec.config), "devices": describe_devices(&spec.devices, secrets),
        }));
    }
    for profile in state.profiles.values() {
        profiles.push(json!({
            "name": profile.name, "project": profile.project, "config": secrets.redact_config(&profile.config),
            "devices": describe_devices(&profile.devices, secrets),
        }));
    }
    json!({"instances": instances, "profiles": profiles})
}

fn describe_devices(devices: &Devices, secrets: &mut SecretScrubber) -> Value {
    devices.iter().map(|(name, config)| (name.clone(), json!(secrets.redact_config(config)))).collect()
}

fn describe_warnings(state: &ClusterState, secrets: &SecretScrubber) -> Value {
    let shown = |one: &Warning| {
        // A resolved warning may quote a value that has since been removed, and can no longer be recognised.
        let is_open = one.status != Status::Resolved;
        json!({
            "type": one.cause.kind.as_str(), "object": one.cause.entity, "project": one.cause.project,
            "member": one.cause.node, "status": one.status.as_str(), "count": one.count,
            "last_seen_at": clock::text(one.last_seen), "message": is_open.then(|| secrets.scrub(&one.message)),
        })
    };
    state.warnings.values().map(shown).collect()
}
