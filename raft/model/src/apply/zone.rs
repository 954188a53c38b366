//! Applies the commands for network (DNS) zones and their records.

use std::collections::BTreeMap;

use super::{Outcome, invalid, next_generation, not_found};
use crate::change::{Change, ProjectObject, Scope, Section};
use crate::command::{Expect, ZoneCommand};
use crate::level::LEVEL_9;
use crate::network::zone::{self, Record, Zone};
use crate::{ClusterState, ProjectName, Rejected, ZoneName};

/// The names of the object types in messages.
const ZONE_TYPE: &str = "network zone";
const RECORD_TYPE: &str = "network zone record";

impl Change for ZoneCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            ZoneCommand::Put { zone, expect } => put(state, zone, *expect),
            ZoneCommand::Remove(name) => {
                find(state, name)?;
                if let Some(network_url) = state.urls_of_networks_using_zone(name).into_iter().next() {
                    return Err(Rejected::Taken(format!("network zone {name} is used by {network_url}")));
                }
                state.zones.remove(name);
                Ok(())
            }
            ZoneCommand::PutRecord { zone, record, expect } => {
                let mut zone = find(state, zone)?;
                let old_generation = zone.records.get(&record.name).map(|r| r.generation);
                let generation = next_generation(RECORD_TYPE, &record.name, old_generation, *expect)?;
                zone.records.insert(record.name.clone(), Record { generation, ..record.as_ref().clone() });
                check(state, &zone)?;
                state.zones.insert(zone.name.clone(), zone);
                Ok(())
            }
            ZoneCommand::RemoveRecord { zone, name } => {
                let mut zone = find(state, zone)?;
                zone.records.remove(name).ok_or_else(|| not_found(RECORD_TYPE, name))?;
                state.zones.insert(zone.name.clone(), zone);
                Ok(())
            }
        }
    }

    fn feature_level(&self) -> u32 {
        2
    }

    /// Returns the project whose limits and restrictions the command could violate, if any.
    fn scope(&self, state: &ClusterState) -> Scope {
        match self {
            // Below feature level 9, some members may not enforce restrictions on zones. All members must reach the
            // same result, so none enforces them.
            ZoneCommand::Put { zone, .. } if state.feature_level >= LEVEL_9 => Scope::Project(zone.project.clone()),
            ZoneCommand::Put { .. }
            | ZoneCommand::Remove(_)
            | ZoneCommand::PutRecord { .. }
            | ZoneCommand::RemoveRecord { .. } => Scope::Nothing,
        }
    }

    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>> {
        let to_object = |zone: &Zone| ProjectObject {
            // The category under which clients see the object in its project.
            section: Section::Zones,
            object_type: ZONE_TYPE,
            // The part of the zone's URL between `/1.0/` and its name.
            collection: "network-zones",
            name: zone.name.to_string(),
            removal_command: Some(ZoneCommand::Remove(zone.name.clone())),
        };
        state.zones.values().filter(|zone| zone.project == *project).map(to_object).collect()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        for zone in state.zones.values() {
            if let Err(why) = check(state, zone) {
                violations.push(format!("network zone {} may not be as it is: {why}", zone.name));
            }
        }
    }
}

fn find(state: &ClusterState, name: &ZoneName) -> Result<Zone, Rejected> {
    state.zones.get(name).cloned().ok_or_else(|| not_found(ZONE_TYPE, name))
}

fn put(state: &mut ClusterState, zone: &Zone, expect: Expect) -> Outcome {
    let old_zone = state.zones.get(&zone.name);
    let generation = next_generation(ZONE_TYPE, &zone.name, old_zone.map(|z| z.generation), expect)?;
    let (project, records) = match old_zone {
        Some(old_zone) => (old_zone.project.clone(), old_zone.records.clone()),
        None => (zone.project.clone(), BTreeMap::new()),
    };
    let zone = Zone { project, records, generation, ..zone.clone() };
    check(state, &zone)?;
    state.zones.insert(zone.name.clone(), zone);
    Ok(())
}

/// Checks that a zone is valid, and that its project can have it.
fn check(state: &ClusterState, zone: &Zone) -> Outcome {
    if !state.projects.contains_key(&zone.project) {
        return Err(not_found("project", &zone.project));
    }
    if state.zone_project(&zone.project) != zone.project {
        return Err(invalid(
            "project",
            format!("{} has no zones of its own: {} is not set", zone.project, zone::OWN_ZONES_KEY.name()),
        ));
    }
    zone::check(zone, state.feature_level).map_err(|e| invalid(&e.key, e.why))
}

/// Refuses to disable a project's own zones while it has any.
pub(super) fn check_feature_change(
    state: &ClusterState,
    project: &ProjectName,
    config: &BTreeMap<String, String>,
) -> Outcome {
    let has_own_zones = *project == ProjectName::default_project() || zone::OWN_ZONES_KEY.of(config);
    match state.zones.values().find(|zone| zone.project == *project) {
        Some(zone) if !has_own_zones => Err(Rejected::Busy(format!(
            "{} cannot be taken away: the project has zone {}",
            zone::OWN_ZONES_KEY.name(),
            zone.name
        ))),
        Some(_) | None => Ok(()),
    }
}
