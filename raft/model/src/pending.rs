//! Pending pools and networks. A client can create a pool or network in two steps. It first sends one request for each
//! member, with the configuration keys that are specific to that member. A final request then creates the object in the
//! whole cluster. The requests may reach different members, so the keys are collected in the replicated state.
//!
//! The collected keys are kept while the object is being created, so that a creation that fails can be repeated.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::change::{Change, ProjectObject};
use crate::level::LEVEL_10;
use crate::rejected::{Outcome, already_exists, invalid, not_found};
use crate::{ClusterState, NetworkKey, NetworkName, NodeId, PoolName, ProjectName};

/// Name of a pending object. Only networks of the default project can be pending.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Object {
    Pool(PoolName),
    Network(NetworkName),
}

impl Object {
    /// Whether the pool or network has been created.
    pub fn exists(&self, state: &ClusterState) -> bool {
        match self {
            Object::Pool(name) => state.pools.contains_key(name),
            Object::Network(name) => state.networks.contains_key(&NetworkKey::in_default(name.clone())),
        }
    }
}

/// The settings collected so far for a pending object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingSettings {
    /// Driver of the pool, or type of the network.
    pub driver: String,
    /// The configuration keys of each member. A member that is removed from the cluster keeps its entry.
    pub members: BTreeMap<NodeId, BTreeMap<String, String>>,
}

/// Commands that change pending pools and networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingCommand {
    /// Sets the configuration keys of one member.
    Set { object: Object, driver: String, node: NodeId, config: BTreeMap<String, String> },
    /// Removes the settings that were collected for the object, if there are any.
    Remove(Object),
}

impl Change for PendingCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            PendingCommand::Set { object, driver, node, config } => {
                let (exists_error, field) = match object {
                    Object::Pool(name) => (already_exists("storage pool", name), "driver"),
                    Object::Network(name) => (already_exists("network", name), "type"),
                };
                if object.exists(state) {
                    return Err(exists_error);
                }
                if !state.members.contains_key(node) {
                    return Err(not_found("member", node));
                }
                let initial_settings = || PendingSettings { driver: driver.clone(), ..PendingSettings::default() };
                let mut settings = state.pending_objects.get(object).cloned().unwrap_or_else(initial_settings);
                if settings.driver != *driver {
                    return Err(invalid(field, format!("must be {}, as set for the members", settings.driver)));
                }
                settings.members.insert(*node, config.clone());
                state.pending_objects.insert(object.clone(), settings);
            }
            PendingCommand::Remove(object) => {
                state.pending_objects.remove(object);
            }
        }
        Ok(())
    }

    fn feature_level(&self) -> u32 {
        LEVEL_10
    }

    /// Pending objects are not counted among the objects of any project.
    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(_: &ClusterState, _: &mut Vec<String>) {}
}
