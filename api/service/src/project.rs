//! Requests about projects: list, show, create, change, rename and delete them, and report their resource use.

// Empties a project that is deleted with `force`.
mod clear;
// Limits what a project manager may configure. A project manager controls all restricted projects, but does not have
// full access to the cluster.
mod managed;
// Refuses settings that would let a restricted project store unlimited data despite its `limits.disk`.
mod unbounded;

use basalt_model::command::ProjectCommand;
use basalt_model::keys::{Entry, project};
use basalt_model::network::NetworkKind;
use basalt_model::project::Project;
use basalt_model::quota::{self, LimitAndUse};
use basalt_model::restriction::{parse_uplink_subnet, set_default_network_access};
use basalt_model::{Command, Generation, GroupName, NetworkKey, NetworkName, PoolName, ProjectName, StateView};
use basalt_port::clock;
use basalt_types::network::{Put, Rename};
use basalt_types::project as wire;

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::operation::OperationSpec;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, spec};

/// The `features.*` keys with their defaults. They decide which kinds of objects a project has for itself, and which it
/// shares with the default project.
const FEATURE_KEYS: [Entry; 5] = [
    project::FEATURES_IMAGES.entry,
    project::FEATURES_NETWORKS.entry,
    project::FEATURES_NETWORKS_ZONES.entry,
    project::FEATURES_PROFILES.entry,
    project::FEATURES_STORAGE_VOLUMES.entry,
];

/// The key that gives a project its own images.
const OWN_IMAGES_KEY: &str = project::FEATURES_IMAGES.name();
/// The key that keeps a tenant from switching off address filters.
const NIC_FILTERING_KEY: &str = project::RESTRICTED_DEVICES_NIC_FILTERING.name();
/// The key that lists the networks that a restricted project may use.
const NETWORK_ACCESS_KEY: &str = project::RESTRICTED_NETWORKS_ACCESS.name();

fn to_wire(call: &Call, project: &Project) -> wire::Project {
    let mut objects = call.view.objects_in_project(&project.name);
    // `section` determines where objects of a kind appear in the list.
    objects.sort_by_key(|object| object.section);
    let suffix = project.name.query_suffix();
    wire::Project {
        name: project.name.to_string(),
        description: project.description.clone(),
        config: config_with_defaults(project),
        used_by: objects.iter().map(|object| object.path() + &suffix).collect(),
    }
}

fn config_with_defaults(project: &Project) -> basalt_types::Map {
    let mut config: basalt_types::Map =
        FEATURE_KEYS.iter().map(|key| (key.name.to_owned(), key.default.to_owned())).collect();
    if project.name == ProjectName::default_project() {
        // Clients expect all features to be enabled in the default project, because it holds the shared objects.
        config.values_mut().for_each(|v| *v = "true".into());
    }
    config.extend(project.config.clone());
    config
}

fn find(call: &Call, name: &str) -> Result<Project, Error> {
    let not_found_error = || Error::NotFound("Project".into());
    let name = ProjectName::new(name).map_err(|_| not_found_error())?;
    call.view.projects.get(&name).filter(|p| call.caller.is_allowed_in(&p.name)).cloned().ok_or_else(not_found_error)
}

fn compute_etag(project: &Project) -> String {
    etag::of(&(&project.description, config_with_defaults(project)))
}

/// Validates a requested configuration and returns the keys to store, which omit features that have their default
/// value. Values unchanged from `current_config` are not checked, because they may name objects that have since been
/// deleted.
fn config_to_store(
    view: &StateView,
    name: &ProjectName,
    mut requested_config: basalt_types::Map,
    current_config: &basalt_types::Map,
) -> Result<basalt_types::Map, Error> {
    spec::check_changed_config(view, project::TABLE, &requested_config, current_config)?;
    let is_default_project = *name == ProjectName::default_project();
    requested_config.retain(|key, value| {
        let feature_key = FEATURE_KEYS.iter().find(|feature| feature.name == key);
        !value.is_empty()
            && !feature_key.is_some_and(|feature| feature.default == value || (is_default_project && value == "true"))
    });
    check_references(view, &spec::changed_values(&requested_config, current_config))?;
    Ok(requested_config)
}

/// Checks that the objects named in a project's keys exist: a typo would allow or forbid something else.
fn check_references(view: &StateView, config: &basalt_types::Map) -> Result<(), Error> {
    let not_found_error = |key: &str, object_kind: &str, name: &str| {
        Err(Error::invalid(format!("config.{key}"), format!("there is no {object_kind} {name:?}")))
    };
    let list_items = |key: &str| {
        let value = config.get(key).map(String::as_str).unwrap_or_default();
        value.split(',').map(str::trim).filter(|word| !word.is_empty()).collect::<Vec<_>>()
    };
    for key in config.keys() {
        if let Some(pool) = project::LIMITS_DISK_POOL.wildcard_part(key)
            && !PoolName::new(pool).is_ok_and(|name| view.pools.contains_key(&name))
        {
            return not_found_error(key, "storage pool", pool);
        }
    }
    let groups_key = project::RESTRICTED_CLUSTER_GROUPS.name();
    for group in list_items(groups_key) {
        if !GroupName::new(group).is_ok_and(|name| view.cluster_groups.contains_key(&name)) {
            return not_found_error(groups_key, "cluster group", group);
        }
    }
    let targets_key = project::RESTRICTED_BACKUPS_TARGETS.name();
    let is_target = |name: &str| view.backup_targets.keys().any(|target_name| target_name.as_str() == name);
    if let Some(target) = list_items(targets_key).into_iter().find(|name| !is_target(name)) {
        return not_found_error(targets_key, "backup target", target);
    }
    let servers_key = project::RESTRICTED_IMAGES_SERVERS.name();
    if let Some(server) = list_items(servers_key).into_iter().find(|server| server.contains(['/', '@', '*', ' '])) {
        return Err(Error::invalid(format!("config.{servers_key}"), format!("{server:?} is not HOST or HOST:PORT")));
    }
    let is_uplink = |name: &str| {
        let uplink_network =
            NetworkName::new(name).ok().and_then(|name| view.networks.get(&NetworkKey::in_default(name)));
        uplink_network.is_some_and(|network| network.kind != NetworkKind::Ovn)
    };
    for family in [project::LIMITS_NETWORKS_UPLINK_IPS_IPV4, project::LIMITS_NETWORKS_UPLINK_IPS_IPV6] {
        if let Some((uplink, _)) = family.of(config).find(|(name, _)| !is_uplink(name)) {
            return not_found_error(&family.key_for(uplink), "uplink", uplink);
        }
    }
    let uplinks_key = project::RESTRICTED_NETWORKS_UPLINKS.name();
    if let Some(uplink) = list_items(uplinks_key).into_iter().find(|name| !is_uplink(name)) {
        return not_found_error(uplinks_key, "uplink", uplink);
    }
    let subnets_key = project::RESTRICTED_NETWORKS_SUBNETS.name();
    for text in list_items(subnets_key) {
        let Some((uplink, _)) = parse_uplink_subnet(text) else {
            let why = format!("{text:?} is not a subnet of an uplink such as UPLINK:192.0.2.0/28");
            return Err(Error::invalid(format!("config.{subnets_key}"), why));
        };
        if !is_uplink(uplink) {
            return not_found_error(subnets_key, "uplink", uplink);
        }
    }
    // Bridges of the host may be named too; they are not objects of the cluster.
    let access_key = project::RESTRICTED_NETWORKS_ACCESS.name();
    match list_items(access_key).into_iter().find(|name| NetworkName::new(*name).is_err()) {
        Some(network) => not_found_error(access_key, "network", network),
        None => Ok(()),
    }
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Project> {
    let projects = call.view.projects.values().filter(|p| call.caller.is_allowed_in(&p.name));
    filter.select(projects.map(|p| (format!("/1.0/projects/{}", p.name), to_wire(&call, p))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Project> {
    let project = find(&call, &name)?;
    outcome::with_etag(to_wire(&call, &project), &compute_etag(&project))
}

/// Checks the name of a new project. Stored names may contain underscores: older releases allowed them.
fn parse_new_name(text: String) -> Result<ProjectName, Error> {
    if text.contains('_') {
        Err(Error::invalid("name", format!("{text:?} contains an underscore: use a hyphen instead")))
    } else {
        ProjectName::new(text).map_err(|e| Error::invalid("name", e))
    }
}

pub async fn create(call: Call, mut body: wire::Project) -> Outcome {
    let name = parse_new_name(body.name)?;
    // A project without this key shares the images of the default project, as projects from earlier releases expect, so
    // a new project stores the key explicitly.
    body.config.entry(OWN_IMAGES_KEY.to_owned()).or_insert_with(|| "true".into());
    // A restricted project gets the filtering mode `mac`. The stricter mode `required` would refuse interfaces on a
    // bridge that have no fixed address, which earlier releases accepted.
    if project::RESTRICTED.of(&body.config) {
        body.config.entry(NIC_FILTERING_KEY.to_owned()).or_insert_with(|| "mac".into());
    }
    let mut project = Project {
        config: config_to_store(&call.view, &name, body.config, &basalt_types::Map::new())?,
        description: body.description,
        created_at: clock::now(),
        generation: Generation(1),
        traffic_excess: None,
        name: name.clone(),
    };
    // A restricted project that could use every network of the default project gets a `restricted.networks.access`.
    set_default_network_access(&call.view, &mut project);
    if !call.caller.has_full_access() {
        managed::check_manager_config(&project.config, &basalt_types::Map::new())?;
    }
    unbounded::check_snapshots_and_backups_are_limited(&project, None)?;
    call.propose(Command::Project(ProjectCommand::Add(project))).await?;
    let location = format!("/1.0/projects/{name}");
    call.publish_event("project-created", location.clone(), Some(&name));
    outcome::created(&location)
}

pub async fn put(call: Call, name: String, body: Put) -> Outcome {
    let project = find(&call, &name)?;
    let description = body.description.unwrap_or_default();
    let mut config = body.config.unwrap_or_default();
    // Tools that replace the configuration from a file, such as a preseed, omit the keys that a new project gets
    // automatically, so those keys are kept. Such a request is recognized by a missing `features.*` key, because a
    // client that sends back what it has read includes them all.
    let is_from_file = FEATURE_KEYS.iter().any(|key| key.name != OWN_IMAGES_KEY && !config.contains_key(key.name));
    for key in [OWN_IMAGES_KEY, NIC_FILTERING_KEY, NETWORK_ACCESS_KEY] {
        if is_from_file && let Some(current_value) = project.config.get(key) {
            config.entry(key.to_owned()).or_insert_with(|| current_value.clone());
        }
    }
    update(&call, &project, description, config).await
}

pub async fn patch(call: Call, name: String, body: Put) -> Outcome {
    let project = find(&call, &name)?;
    let description = body.description.unwrap_or_else(|| project.description.clone());
    let config = spec::config_after_patch(&project.config, body.config.unwrap_or_default());
    update(&call, &project, description, config).await
}

async fn update(
    call: &Call,
    current_project: &Project,
    description: String,
    requested_config: basalt_types::Map,
) -> Outcome {
    call.check_etag(|| compute_etag(current_project))?;
    let mut new_project = Project {
        config: config_to_store(&call.view, &current_project.name, requested_config, &current_project.config)?,
        ..current_project.clone()
    };
    let has_own_networks = |project: &Project| project::FEATURES_NETWORKS.of(&project.config);
    let keeps_network_list =
        new_project.config.get(NETWORK_ACCESS_KEY) == current_project.config.get(NETWORK_ACCESS_KEY);
    if keeps_network_list && has_own_networks(&new_project) != has_own_networks(current_project) {
        // The names in the list refer to the networks that the project used before `features.networks` changed.
        new_project.config.remove(NETWORK_ACCESS_KEY);
    }
    set_default_network_access(&call.view, &mut new_project);
    if !call.caller.has_full_access() {
        managed::check_manager_config(&new_project.config, &current_project.config)?;
    }
    unbounded::check_snapshots_and_backups_are_limited(&new_project, Some(current_project))?;
    let confinement_keys = [
        project::RESTRICTED.name(),
        project::RESTRICTED_DEVICES_NIC_FILTERING.name(),
        project::RESTRICTED_NETWORKS_REACHABLE.name(),
        project::RESTRICTED_NETWORKS_SUBNETS.name(),
    ];
    if confinement_keys.iter().any(|key| new_project.config.get(*key) != current_project.config.get(*key)) {
        let has_instances =
            |member| call.view.undeleted_instances_on(member).any(|instance| instance.project == current_project.name);
        call.check_members_can_change_firewall(has_instances).await?;
    }
    let update = ProjectCommand::Update {
        name: new_project.name,
        // A project manager must not undo a concurrent change that it has no right to make.
        expected_generation: if call.caller.has_full_access() {
            call.expected_generation(current_project.generation)
        } else {
            Some(current_project.generation)
        },
        description,
        config: new_project.config,
    };
    call.propose(Command::Project(update)).await?;
    call.publish_event(
        "project-updated",
        format!("/1.0/projects/{}", current_project.name),
        Some(&current_project.name),
    );
    outcome::done()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let project = find(&call, &name)?;
    let new_name = parse_new_name(body.name)?;
    let rename = ProjectCommand::Rename { name: project.name, to: new_name.clone() };
    call.propose(Command::Project(rename)).await?;
    call.publish_event("project-renamed", format!("/1.0/projects/{new_name}"), Some(&new_name));
    // The operation belongs to no project. The client listens for events in a project other than the renamed one, so it
    // would never see the end of an operation that belonged to the renamed project.
    let operation_spec = OperationSpec { description: "Renaming project", ..OperationSpec::default() };
    call.completed_operation(operation_spec)
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let project = find(&call, &name)?;
    if call.parameters.force && project.name != ProjectName::default_project() {
        clear::delete_all_objects(&call, &project.name).await?;
    }
    call.propose(Command::Project(ProjectCommand::Remove(project.name.clone()))).await?;
    call.publish_event("project-deleted", format!("/1.0/projects/{}", project.name), None);
    outcome::done()
}

/// Returns the use and the limit of each resource of a project; a limit of -1 means none. The use is the amount
/// allocated, or for traffic, the bytes sent this month.
pub async fn state(call: Call, name: String) -> ObjectResult<wire::State> {
    let project = find(&call, &name)?;
    let to_i64 = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let to_wire_resource = |(resource_name, limit_and_use): (String, LimitAndUse)| {
        (
            resource_name,
            wire::Resource { limit: limit_and_use.limit.map_or(-1, to_i64), usage: to_i64(limit_and_use.used) },
        )
    };
    // The traffic totals are keyed by the project's creation time, which identifies the project across renames.
    let sent_bytes = call.ports.telemetry.traffic().await.remove(&project.created_at).unwrap_or_default();
    // `traffic_excess` holds the total that was recorded when the project reached its traffic limit. That total may be
    // higher than `sent_bytes`, because a member that counted part of the traffic may be offline.
    let used_bytes =
        project.traffic_excess.map_or(sent_bytes, |recorded_excess| sent_bytes.max(recorded_excess.sent_bytes));
    let traffic =
        ("traffic".to_owned(), LimitAndUse { limit: project::LIMITS_TRAFFIC.of(&project.config), used: used_bytes });
    let allocated_resources = quota::limits_and_use(&call.view, &project)
        .into_iter()
        .map(|(resource, limit_and_use)| (resource.api_name(), limit_and_use));
    let resources = allocated_resources.chain([traffic]).map(to_wire_resource).collect();
    outcome::without_etag(wire::State { resources })
}
