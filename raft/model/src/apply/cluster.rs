//! Applies cluster-wide commands: initialisation, server configuration, certificates and the feature level.

use std::collections::BTreeMap;

use super::{Outcome, check_generation, invalid, not_found};
use crate::change::{Change, ProjectObject};
use crate::command::{ClusterCommand, Init};
use crate::level::{LEVEL_10, LEVEL_11};
use crate::network::NetworkKind;
use crate::network::check::NORTHBOUND_KEY;
use crate::profile::Profile;
use crate::project::Project;
use crate::{ClusterState, Generation, NodeId, ProfileName, ProjectName, Rejected};

impl Change for ClusterCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            ClusterCommand::Init(init) => initialise(state, init),
            ClusterCommand::SetConfig { changes, expected_generation: expect } => {
                check_generation("server configuration", *expect, state.config_generation)?;
                check_northbound_kept(state, changes)?;
                for (key, value) in changes {
                    match value {
                        Some(value) => state.config.insert(key.clone(), value.clone()),
                        None => state.config.remove(key),
                    };
                }
                state.config_generation = state.config_generation.next();
                Ok(())
            }
            ClusterCommand::SetApiCertificate { certificate, key } => {
                state.secrets.api_certificate = certificate.clone();
                state.secrets.api_key = key.clone();
                Ok(())
            }
            ClusterCommand::SetWebCertificate(certificate) => {
                state.secrets.web_certificate = Some(certificate.clone());
                Ok(())
            }
            ClusterCommand::SetAcmeChallenge(answer) => {
                state.secrets.acme_challenge = answer.clone();
                Ok(())
            }
            ClusterCommand::BeginCaRotation(authority) => super::ca_rotation::begin(state, authority),
            ClusterCommand::ReportCaRotation { member, progress } => {
                super::ca_rotation::record_progress(state, *member, progress)
            }
            ClusterCommand::RaiseFeatureLevel { level } => {
                let lagging_member = state.members.values().find(|m| m.announced.feature_level < *level);
                match lagging_member {
                    Some(member) => Err(Rejected::Busy(format!(
                        "member {} only understands feature level {}",
                        member.name, member.announced.feature_level
                    ))),
                    None => {
                        if state.feature_level < LEVEL_11 && *level >= LEVEL_11 {
                            // Upgrade the stored state: give restricted projects a default `restricted.networks.access`
                            // and limits on the numbers of their objects, and remove the private keys that release
                            // 0.1.0 stored in certificates.
                            crate::restriction::set_default_network_access_for_all(state);
                            crate::quota::add_count_limits_to_all(state);
                            crate::exposed_keys::remove_private_keys(state);
                        }
                        state.feature_level = state.feature_level.max(*level);
                        Ok(())
                    }
                }
            }
        }
    }

    fn feature_level(&self) -> u32 {
        match self {
            // Each number is the feature level that introduced the command.
            ClusterCommand::SetApiCertificate { .. } => 2,
            ClusterCommand::BeginCaRotation(_) | ClusterCommand::ReportCaRotation { .. } => LEVEL_11,
            ClusterCommand::SetWebCertificate(_) | ClusterCommand::SetAcmeChallenge(_) => LEVEL_10,
            ClusterCommand::Init(_) | ClusterCommand::SetConfig { .. } | ClusterCommand::RaiseFeatureLevel { .. } => 1,
        }
    }

    /// Returns nothing, because these commands manage no objects that belong to a project.
    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(_: &ClusterState, _: &mut Vec<String>) {}
}

/// Refuses to unset the address of OVN's northbound database while there are logical networks, which are stored in it.
fn check_northbound_kept(state: &ClusterState, changes: &BTreeMap<String, Option<String>>) -> Outcome {
    let is_unset = changes.get(NORTHBOUND_KEY).is_some_and(|value| value.as_deref().unwrap_or_default().is_empty());
    match state.networks.values().find(|n| is_unset && n.kind == NetworkKind::Ovn) {
        Some(network) => Err(invalid(NORTHBOUND_KEY, format!("is needed by network {}", network.name))),
        None => Ok(()),
    }
}

fn initialise(state: &mut ClusterState, init: &Init) -> Outcome {
    if !state.cluster_id.is_nil() {
        return Err(Rejected::Busy("the cluster is already initialised".into()));
    }
    if init.member.id != NodeId(1) {
        return Err(Rejected::Stale("the first member's id is 1".into()));
    }
    if let Some(group) = init.member.groups.first() {
        return Err(not_found("cluster group", group));
    }
    *state = ClusterState {
        cluster_id: init.cluster_id,
        secrets: init.secrets.clone(),
        feature_level: init.member.announced.feature_level,
        next_node_id: 2,
        ..ClusterState::default()
    };
    state.members.insert(init.member.id, init.member.clone());
    let project = ProjectName::default_project();
    state.projects.insert(
        project.clone(),
        Project {
            name: project.clone(),
            description: "Default project".into(),
            config: Default::default(),
            created_at: init.at,
            generation: Generation(1),
            traffic_excess: None,
        },
    );
    let profile = ProfileName::default_profile();
    state.profiles.insert(
        (project.clone(), profile.clone()),
        Profile {
            project,
            name: profile,
            description: "Default profile".into(),
            config: Default::default(),
            devices: Default::default(),
            generation: Generation(1),
        },
    );
    Ok(())
}
