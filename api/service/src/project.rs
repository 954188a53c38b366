//! Projects.

mod clear;
mod managed;
mod unbounded;

use basalt_model::command::ProjectCommand;
use basalt_model::keys::{Entry, project};
use basalt_model::network::NetworkKind;
use basalt_model::project::Project;
use basalt_model::quota::{self, LimitAndUse};
use basalt_model::restriction::{parse_uplink_subnet, set_default_access};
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

/// Feature keys with their defaults: what each project has for itself, and what all projects share.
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
/// The key that lists the networks of a tenant.
const NETWORK_ACCESS_KEY: &str = project::RESTRICTED_NETWORKS_ACCESS.name();

fn to_wire(call: &Call, project: &Project) -> wire::Project {
    let mut objects = call.view.objects_in_project(&project.name);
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
        // Clients expect the default project to hold what all projects share.
        config.values_mut().for_each(|v| *v = "true".into());
    }
    config.extend(project.config.clone());
    config
}

fn find(call: &Call, name: &str) -> Result<Project, Error> {
    let missing = || Error::NotFound("Project".into());
    let name = ProjectName::new(name).map_err(|_| missing())?;
    call.view.projects.get(&name).filter(|p| call.caller.is_allowed_in(&p.name)).cloned().ok_or_else(missing)
}

fn compute_etag(project: &Project) -> String {
    etag::of(&(&project.description, config_with_defaults(project)))
}

/// Returns the part of a configuration to store: features that always apply need no record. Values that are in the
/// `current` one may name what has been deleted since.
fn config_to_store(
    view: &StateView,
    name: &ProjectName,
    mut given: basalt_types::Map,
    current: &basalt_types::Map,
) -> Result<basalt_types::Map, Error> {
    spec::check_changed_config(view, project::TABLE, &given, current)?;
    let is_default_project = *name == ProjectName::default_project();
    given.retain(|key, value| {
        let feature_key = FEATURE_KEYS.iter().find(|feature| feature.name == key);
        !value.is_empty()
            && !feature_key.is_some_and(|feature| feature.default == value || (is_default_project && value == "true"))
    });
    check_references(view, &spec::changed_values(&given, current))?;
    Ok(given)
}

/// Checks that the objects named in a project's keys exist: a typo would allow or forbid something else.
fn check_references(view: &StateView, config: &basalt_types::Map) -> Result<(), Error> {
    let not_found = |key: &str, what: &str, name: &str| {
        Err(Error::invalid(format!("config.{key}"), format!("there is no {what} {name:?}")))
    };
    let list_items = |key: &str| {
        let value = config.get(key).map(String::as_str).unwrap_or_default();
        value.split(',').map(str::trim).filter(|word| !word.is_empty()).collect::<Vec<_>>()
    };
    for key in config.keys() {
        if let Some(pool) = project::LIMITS_DISK_POOL.wildcard_part(key)
            && !PoolName::new(pool).is_ok_and(|name| view.pools.contains_key(&name))
        {
            return not_found(key, "storage pool", pool);
        }
    }
    let groups = project::RESTRICTED_CLUSTER_GROUPS.name();
    for group in list_items(groups) {
        if !GroupName::new(group).is_ok_and(|name| view.groups.contains_key(&name)) {
            return not_found(groups, "cluster group", group);
        }
    }
    let targets = project::RESTRICTED_BACKUPS_TARGETS.name();
    let is_target = |name: &str| view.backup_targets.keys().any(|known| known.as_str() == name);
    if let Some(target) = list_items(targets).into_iter().find(|name| !is_target(name)) {
        return not_found(targets, "backup target", target);
    }
    let servers = project::RESTRICTED_IMAGES_SERVERS.name();
    if let Some(server) = list_items(servers).into_iter().find(|server| server.contains(['/', '@', '*', ' '])) {
        return Err(Error::invalid(format!("config.{servers}"), format!("{server:?} is not HOST or HOST:PORT")));
    }
    let is_uplink = |name: &str| {
        let found = NetworkName::new(name).ok().and_then(|name| view.networks.get(&NetworkKey::in_default(name)));
        found.is_some_and(|network| network.kind != NetworkKind::Ovn)
    };
    for family in [project::LIMITS_NETWORKS_UPLINK_IPS_IPV4, project::LIMITS_NETWORKS_UPLINK_IPS_IPV6] {
        if let Some((uplink, _)) = family.of(config).find(|(name, _)| !is_uplink(name)) {
            return not_found(&family.key_for(uplink), "uplink", uplink);
        }
    }
    let uplinks = project::RESTRICTED_NETWORKS_UPLINKS.name();
    if let Some(uplink) = list_items(uplinks).into_iter().find(|name| !is_uplink(name)) {
        return not_found(uplinks, "uplink", uplink);
    }
    let subnets = project::RESTRICTED_NETWORKS_SUBNETS.name();
    for text in list_items(subnets) {
        let Some((uplink, _)) = parse_uplink_subnet(text) else {
            let why = format!("{text:?} is not a subnet of an uplink such as UPLINK:192.0.2.0/28");
            return Err(Error::invalid(format!("config.{subnets}"), why));
        };
        if !is_uplink(uplink) {
            return not_found(subnets, "uplink", uplink);
        }
    }
    // Bridges of the host may be named too; they are not objects of the cluster.
    let access = project::RESTRICTED_NETWORKS_ACCESS.name();
    match list_items(access).into_iter().find(|name| NetworkName::new(*name).is_err()) {
        Some(network) => not_found(access, "network", network),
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
    // Without the key, a project shares images: earlier releases stored it only for the others.
    body.config.entry(OWN_IMAGES_KEY.to_owned()).or_insert_with(|| "true".into());
    // The default is not `required`, which refuses interfaces that earlier releases accepted: those on a bridge without
    // a fixed address.
    if project::RESTRICTED.of(&body.config) {
        body.config.entry(NIC_FILTERING_KEY.to_owned()).or_insert_with(|| "mac".into());
    }
    let mut project = Project {
        config: config_to_store(&call.view, &name, body.config, &basalt_types::Map::new())?,
        description: body.description,
        created_at: clock::now(),
        generation: Generation(1),
        over_traffic: None,
        name: name.clone(),
    };
    set_default_access(&call.view, &mut project);
    if !call.caller.has_full_access() {
        managed::check(&project.config, &basalt_types::Map::new())?;
    }
    unbounded::check(&project, None)?;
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
    // automatically, so those are kept. A client that sends back what it has read includes all feature keys.
    let is_from_file = FEATURE_KEYS.iter().any(|key| key.name != OWN_IMAGES_KEY && !config.contains_key(key.name));
    for key in [OWN_IMAGES_KEY, NIC_FILTERING_KEY, NETWORK_ACCESS_KEY] {
        if is_from_file && let Some(own) = project.config.get(key) {
            config.entry(key.to_owned()).or_insert_with(|| own.clone());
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

async fn update(call: &Call, current: &Project, description: String, given: basalt_types::Map) -> Outcome {
    call.check_etag(|| compute_etag(current))?;
    let mut changed =
        Project { config: config_to_store(&call.view, &current.name, given, &current.config)?, ..current.clone() };
    let has_own_networks = |project: &Project| project::FEATURES_NETWORKS.of(&project.config);
    let keeps_list = changed.config.get(NETWORK_ACCESS_KEY) == current.config.get(NETWORK_ACCESS_KEY);
    if keeps_list && has_own_networks(&changed) != has_own_networks(current) {
        // The listed names referred to the networks of the other project.
        changed.config.remove(NETWORK_ACCESS_KEY);
    }
    set_default_access(&call.view, &mut changed);
    if !call.caller.has_full_access() {
        managed::check(&changed.config, &current.config)?;
    }
    unbounded::check(&changed, Some(current))?;
    let confinement_keys = [
        project::RESTRICTED.name(),
        project::RESTRICTED_DEVICES_NIC_FILTERING.name(),
        project::RESTRICTED_NETWORKS_REACHABLE.name(),
        project::RESTRICTED_NETWORKS_SUBNETS.name(),
    ];
    if confinement_keys.iter().any(|key| changed.config.get(*key) != current.config.get(*key)) {
        let has_instances =
            |member| call.view.undeleted_instances_on(member).any(|instance| instance.project == current.name);
        call.check_members_can_apply(has_instances).await?;
    }
    let update = ProjectCommand::Update {
        name: changed.name,
        // A project manager must not undo a concurrent change that it has no right to make.
        expect: if call.caller.has_full_access() {
            call.expected_generation(current.generation)
        } else {
            Some(current.generation)
        },
        description,
        config: changed.config,
    };
    call.propose(Command::Project(update)).await?;
    call.publish_event("project-updated", format!("/1.0/projects/{}", current.name), Some(&current.name));
    outcome::done()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let project = find(&call, &name)?;
    let to = parse_new_name(body.name)?;
    let rename = ProjectCommand::Rename { name: project.name, to: to.clone() };
    call.propose(Command::Project(rename)).await?;
    call.publish_event("project-renamed", format!("/1.0/projects/{to}"), Some(&to));
    // The operation belongs to no project: the client listens in a project with neither the old nor the new name, and
    // would never see the end.
    let new = OperationSpec { description: "Renaming project", ..OperationSpec::default() };
    call.completed_operation(new)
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

/// Returns how much of each resource is allocated, or for traffic sent this month, and its limit; -1 means no limit.
pub async fn state(call: Call, name: String) -> ObjectResult<wire::State> {
    let project = find(&call, &name)?;
    let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let shown = |(word, share): (String, LimitAndUse)| {
        (word, wire::Resource { limit: share.limit.map_or(-1, number), usage: number(share.used) })
    };
    let sent = call.ports.telemetry.traffic().await.remove(&project.created_at).unwrap_or_default();
    // A member that has counted part of the recorded sum may be offline now.
    let used = project.over_traffic.map_or(sent, |crossing| sent.max(crossing.sent));
    let traffic = ("traffic".to_owned(), LimitAndUse { limit: project::LIMITS_TRAFFIC.of(&project.config), used });
    let declared =
        quota::limits_and_use(&call.view, &project).into_iter().map(|(resource, share)| (resource.api_name(), share));
    let resources = declared.chain([traffic]).map(shown).collect();
    outcome::without_etag(wire::State { resources })
}
