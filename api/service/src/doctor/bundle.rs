//! Builds the files of a support bundle. Every included field is listed explicitly, so that a new field of the state
//! stays out until it is added here. Descriptions, certificates, tokens and identities are never included.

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

/// Name of a member's log file in the bundle. Of the files about a member, only the log contains free text.
const LOG_FILE_NAME: &str = "agent.log";

/// Returns the files about a member's own host.
pub fn host_files(
    local_member: NodeId,
    facts: &HostFacts,
    telemetry: &dyn Telemetry,
    log: String,
) -> BTreeMap<String, String> {
    let load = telemetry.load(local_member).unwrap_or_default();
    let describe_space =
        |(pool, (free, total)): (String, (u64, u64))| json!({"pool": pool, "free": free, "total": total});
    let host = json!({
        "hostname": facts.hostname, "os": [facts.os_name, facts.os_version], "kernel": facts.kernel_version,
        "architecture": facts.kernel_architecture, "engines": facts.engine_versions, "storage_drivers": facts.storage_driver_versions,
        "features": facts.features, "cpus": facts.cpu_count, "load": load.load1, "memory_total": facts.memory_total,
        "memory_available": load.memory_available, "pools": Vec::from_iter(telemetry.pool_space().into_iter().map(describe_space)),
    });
    [("host.json".to_owned(), format!("{host:#}\n")), (LOG_FILE_NAME.to_owned(), log)].into()
}

/// Builds a bundle from `checkup` (the findings of `basalt doctor`), `files` (the result of `host_files` for each
/// member), and descriptions of the cluster state. Removes secrets from all free text.
pub fn build_bundle(
    state: &ClusterState,
    raft_status: &RaftStatus,
    mut checkup: Checkup,
    mut files: BTreeMap<String, String>,
) -> Bundle {
    let mut secrets = SecretScrubber::default();
    let cluster = describe_cluster(state, raft_status, &mut secrets);
    let storage = describe_storage(state, &mut secrets);
    let instances = describe_instances_and_profiles(state, &mut secrets);
    let describe_network = |network_record: &Network| json!({"name": network_record.name, "project": network_record.project, "type": network_record.kind.as_str(), "config": secrets.redact_config(&network_record.config)});
    let networks: Value = state.networks.values().map(describe_network).collect();
    // Free text is scrubbed last, because `redact_config` in the calls above collects the secrets that `scrub` removes.
    for finding in &mut checkup.findings {
        finding.what = secrets.scrub(&finding.what);
    }
    files
        .iter_mut()
        .filter(|(name, _)| name.ends_with(LOG_FILE_NAME))
        .for_each(|(_, text)| *text = secrets.scrub(text));
    let warnings = describe_warnings(state, &secrets);
    let documents = [("cluster", cluster), ("storage", storage), ("instances", instances), ("networks", networks)];
    let documents = documents.into_iter().chain([("warnings", warnings)]);
    files.extend(documents.map(|(name, content)| (format!("{name}.json"), format!("{content:#}\n"))));
    Bundle { checkup, files }
}

fn describe_cluster(state: &ClusterState, raft_status: &RaftStatus, secrets: &mut SecretScrubber) -> Value {
    let mut members = Vec::new();
    let mut projects = Vec::new();
    for member in state.members.values() {
        // A member announces the facts about its own host. Its `duty` says whether it is active or evacuated.
        let announcement = &member.announced;
        members.push(json!({
            "id": member.id, "name": member.name, "health": member.health, "duty": member.duty, "roles": member.roles,
            "groups": member.groups, "version": announcement.version, "feature_level": announcement.feature_level,
            "api_address": announcement.api_address, "cluster_address": announcement.cluster_address, "cpus": announcement.cpus,
            "memory": announcement.memory_bytes, "engines": announcement.engine_versions, "config": secrets.redact_config(&member.config),
        }));
    }
    for project in state.projects.values() {
        projects.push(json!({"name": project.name, "config": secrets.redact_config(&project.config)}));
    }
    json!({
        "feature_level": state.feature_level, "config": secrets.redact_config(&state.config), "members": members,
        "projects": projects, "asked": raft_status.local_id, "leader": raft_status.leader, "term": raft_status.term,
        "voters": raft_status.voters, "stale": raft_status.is_view_stale, "last_log": raft_status.last_log_index, "applied": raft_status.applied_index.0,
    })
}

fn describe_storage(state: &ClusterState, secrets: &mut SecretScrubber) -> Value {
    let mut pools = Vec::new();
    let mut volumes = Vec::new();
    let mut targets = Vec::new();
    for pool in state.pools.values() {
        let member_configs = pool.member_config.iter();
        let member_configs: Value = member_configs
            .map(|(member, config)| json!({"member": member, "config": secrets.redact_config(config)}))
            .collect();
        let config = secrets.redact_config(&pool.config);
        pools.push(
            json!({"name": pool.name, "driver": pool.kind.as_str(), "config": config, "members": member_configs}),
        );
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
            "member": instance.placement.owner().map(|(member, _)| member), "intent": instance.desired_run.intent,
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
    let describe_warning = |warning: &Warning| {
        // A resolved warning may quote a secret that has since been removed from the configuration, which the scrubber
        // would not recognize.
        let is_open = warning.status != Status::Resolved;
        json!({
            "type": warning.cause.kind.as_str(), "object": warning.cause.entity, "project": warning.cause.project,
            "member": warning.cause.node, "status": warning.status.as_str(), "count": warning.count,
            "last_seen_at": clock::to_rfc3339(warning.last_seen), "message": is_open.then(|| secrets.scrub(&warning.message)),
        })
    };
    state.warnings.values().map(describe_warning).collect()
}
