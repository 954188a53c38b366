//! Requests about network zones, which are DNS zones with the names of instances. A project has its own zones, or
//! shares those of the default project.

pub mod record;

use std::collections::BTreeSet;

use basalt_model::access::Need;
use basalt_model::command::{Expect, ZoneCommand};
use basalt_model::network::zone::{PeerField, Zone, parse_peer_key};
use basalt_model::{Command, ProjectName, ZoneName};
use basalt_types::network::Put;
use basalt_types::{Map, zone as wire};

use super::listen::validated_config_without_unset_keys;
use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, spec};

fn to_wire(call: &Call, zone: &Zone) -> wire::Zone {
    wire::Zone {
        name: zone.name.to_string(),
        description: zone.description.clone(),
        config: visible_config(call, zone),
        used_by: call.visible_urls(call.view.urls_of_networks_using_zone(&zone.name)),
        project: zone.project.to_string(),
    }
}

/// Returns the configuration of a zone. The secrets of DNS peers (`peers.NAME.key`) are included only for callers that
/// may set them.
fn visible_config(call: &Call, zone: &Zone) -> Map {
    let mut config = zone.config.clone();
    if !call.caller.rights.has_on_server(Need::EditCluster) {
        config.retain(|key, _| !matches!(parse_peer_key(key), Some((_, PeerField::Key))));
    }
    config
}

/// Returns the zone of that name, among those of the request's project.
fn find(call: &Call, name: &str) -> Result<Zone, Error> {
    let not_found_error = || Error::NotFound("Network zone".into());
    let project = call.view.zone_project(&call.project()?);
    let name = ZoneName::new(name).map_err(|_| not_found_error())?;
    call.view
        .zones
        .get(&name)
        .filter(|zone| zone.project == project)
        .map(|zone| visible_part(call, zone))
        .ok_or_else(not_found_error)
}

/// Returns what the caller may see of a zone. For a zone shared from another project, that is only the name.
fn visible_part(call: &Call, zone: &Zone) -> Zone {
    if super::shared::lacks_role_in(call, &zone.project) {
        Zone::new(zone.name.clone(), zone.project.clone())
    } else {
        zone.clone()
    }
}

fn compute_etag(call: &Call, zone: &Zone) -> String {
    etag::of(&(&zone.description, visible_config(call, zone)))
}

fn url(zone: &Zone) -> String {
    format!("/1.0/network-zones/{}{}", zone.name, zone.project.query_suffix())
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Zone> {
    let projects: BTreeSet<ProjectName> = call.listed_projects()?.iter().map(|p| call.view.zone_project(p)).collect();
    let zones = call.view.zones.values().filter(|zone| projects.contains(&zone.project));
    filter.select(zones.map(|zone| (url(zone), to_wire(&call, &visible_part(&call, zone)))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Zone> {
    let zone = find(&call, &name)?;
    outcome::with_etag(to_wire(&call, &zone), &compute_etag(&call, &zone))
}

pub async fn create(call: Call, body: wire::Zone) -> Outcome {
    let project = call.view.zone_project(&call.project()?);
    let name = ZoneName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let zone = Zone {
        description: body.description,
        config: validated_config_without_unset_keys(body.config)?,
        ..Zone::new(name, project)
    };
    let location = url(&zone);
    let name = zone.name.clone();
    let project = zone.project.clone();
    let command = ZoneCommand::Put { zone: Box::new(zone), expect: Expect::Absent };
    let commit = call.propose(Command::Zone(command)).await?;
    call.publish_event("network-zone-created", format!("/1.0/network-zones/{name}"), Some(&project));
    // Wait for the members that serve zones. The response has a warning if some have not applied the change yet.
    call.await_zone_changes(commit.version).await.add_warning_to(outcome::created(&location))
}

pub async fn put(call: Call, name: String, body: Put) -> Outcome {
    let current_zone = find(&call, &name)?;
    let config = validated_config_without_unset_keys(body.config.unwrap_or_default())?;
    let description = body.description.unwrap_or_default();
    update(&call, &current_zone, Zone { description, config, ..current_zone.clone() }).await
}

pub async fn patch(call: Call, name: String, body: Put) -> Outcome {
    let current_zone = find(&call, &name)?;
    let config = validated_config_without_unset_keys(spec::config_after_patch(
        &current_zone.config,
        body.config.unwrap_or_default(),
    ))?;
    let description = body.description.unwrap_or_else(|| current_zone.description.clone());
    update(&call, &current_zone, Zone { description, config, ..current_zone.clone() }).await
}

async fn update(call: &Call, current_zone: &Zone, zone: Zone) -> Outcome {
    call.check_etag(|| compute_etag(call, current_zone))?;
    let expect = Expect::Present(call.expected_generation(current_zone.generation));
    let commit = call.propose(Command::Zone(ZoneCommand::Put { zone: Box::new(zone), expect })).await?;
    let path = format!("/1.0/network-zones/{}", current_zone.name);
    call.publish_event("network-zone-updated", path, Some(&current_zone.project));
    call.await_zone_changes(commit.version).await.add_warning_to(outcome::done())
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let zone = find(&call, &name)?;
    let commit = call.propose(Command::Zone(ZoneCommand::Remove(zone.name))).await?;
    call.publish_event("network-zone-deleted", format!("/1.0/network-zones/{name}"), Some(&zone.project));
    call.await_zone_changes(commit.version).await.add_warning_to(outcome::done())
}
