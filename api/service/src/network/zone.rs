//! Network zones. A project has its own, or shares those of the default project.

pub mod record;

use std::collections::BTreeSet;

use basalt_model::access::Need;
use basalt_model::command::{Expect, ZoneCommand};
use basalt_model::network::zone::{PeerField, Zone, peer_key};
use basalt_model::{Command, ProjectName, ZoneName};
use basalt_types::network::Put;
use basalt_types::{Map, zone as wire};

use super::listen::config;
use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, Listed, Outcome, Shown};
use crate::{etag, spec};

fn show(call: &Call, zone: &Zone) -> wire::Zone {
    wire::Zone {
        name: zone.name.to_string(),
        description: zone.description.clone(),
        config: shown_config(call, zone),
        used_by: call.visible_urls(call.view.zone_users(&zone.name)),
        project: zone.project.to_string(),
    }
}

/// Returns the configuration; the secrets of peers only for callers that may set them.
fn shown_config(call: &Call, zone: &Zone) -> Map {
    let mut config = zone.config.clone();
    if !call.who.rights.on_server(Need::Cluster) {
        config.retain(|key, _| !matches!(peer_key(key), Some((_, PeerField::Key))));
    }
    config
}

/// Returns the zone of that name, among those of the request's project.
fn find(call: &Call, name: &str) -> Result<Zone, Error> {
    let missing = || Error::NotFound("Network zone".into());
    let project = call.view.zone_project(&call.project()?);
    let name = ZoneName::new(name).map_err(|_| missing())?;
    call.view
        .zones
        .get(&name)
        .filter(|zone| zone.project == project)
        .map(|zone| visible(call, zone))
        .ok_or_else(missing)
}

/// Returns what the caller may see of a zone: of a shared one, only the name.
fn visible(call: &Call, zone: &Zone) -> Zone {
    if super::shared::is_foreign(call, &zone.project) {
        Zone::new(zone.name.clone(), zone.project.clone())
    } else {
        zone.clone()
    }
}

fn tag(call: &Call, zone: &Zone) -> String {
    etag::of(&(&zone.description, shown_config(call, zone)))
}

fn url(zone: &Zone) -> String {
    format!("/1.0/network-zones/{}{}", zone.name, zone.project.suffix())
}

pub async fn list(call: Call, filter: Filter) -> Listed<wire::Zone> {
    let projects: BTreeSet<ProjectName> = call.projects()?.iter().map(|p| call.view.zone_project(p)).collect();
    let zones = call.view.zones.values().filter(|zone| projects.contains(&zone.project));
    filter.select(zones.map(|zone| (url(zone), show(&call, &visible(&call, zone)))))
}

pub async fn get(call: Call, name: String) -> Shown<wire::Zone> {
    let zone = find(&call, &name)?;
    outcome::tagged(show(&call, &zone), &tag(&call, &zone))
}

pub async fn create(call: Call, body: wire::Zone) -> Outcome {
    let project = call.view.zone_project(&call.project()?);
    let name = ZoneName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let zone = Zone { description: body.description, config: config(body.config)?, ..Zone::new(name, project) };
    let location = url(&zone);
    let name = zone.name.clone();
    let project = zone.project.clone();
    let put = ZoneCommand::Put { zone: Box::new(zone), expect: Expect::Absent };
    let added = call.propose(Command::Zone(put)).await?;
    call.publish_event("network-zone-created", format!("/1.0/network-zones/{name}"), Some(&project));
    call.zones_changed(added.version).await.add_warning(outcome::created(&location))
}

pub async fn put(call: Call, name: String, body: Put) -> Outcome {
    let present = find(&call, &name)?;
    let config = config(body.config.unwrap_or_default())?;
    let description = body.description.unwrap_or_default();
    update(&call, &present, Zone { description, config, ..present.clone() }).await
}

pub async fn patch(call: Call, name: String, body: Put) -> Outcome {
    let present = find(&call, &name)?;
    let config = config(spec::merged(&present.config, body.config.unwrap_or_default()))?;
    let description = body.description.unwrap_or_else(|| present.description.clone());
    update(&call, &present, Zone { description, config, ..present.clone() }).await
}

async fn update(call: &Call, present: &Zone, zone: Zone) -> Outcome {
    call.check_tag(|| tag(call, present))?;
    let expect = Expect::Present(call.expected_generation(present.generation));
    let updated = call.propose(Command::Zone(ZoneCommand::Put { zone: Box::new(zone), expect })).await?;
    let path = format!("/1.0/network-zones/{}", present.name);
    call.publish_event("network-zone-updated", path, Some(&present.project));
    call.zones_changed(updated.version).await.add_warning(outcome::done())
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let zone = find(&call, &name)?;
    let deleted = call.propose(Command::Zone(ZoneCommand::Remove(zone.name))).await?;
    call.publish_event("network-zone-deleted", format!("/1.0/network-zones/{name}"), Some(&zone.project));
    call.zones_changed(deleted.version).await.add_warning(outcome::done())
}
