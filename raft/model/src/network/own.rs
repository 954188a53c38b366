//! Networks of projects. A project either has its own networks, access control lists and address sets, or uses those of
//! the default project. The names that its instances, profiles and network objects refer to are resolved only in the
//! project whose networks it uses, with no fallback to another. Uplinks always belong to the default project, because
//! traffic of all projects leaves through them.

use std::collections::BTreeMap;

use super::{Network, NetworkKind};
use crate::device::{Nic, Parent};
use crate::keys::{Key, project};
use crate::rejected::{Outcome, invalid, not_found};
use crate::{ClusterState, InProject, NetworkKey, NetworkName, ProjectName};

/// Project key that enables a project's own networks.
pub const OWN_NETWORKS_KEY: Key<bool> = project::FEATURES_NETWORKS;

/// Whether a project with this configuration has its own networks.
pub(crate) fn has_own_networks(project: &ProjectName, config: &BTreeMap<String, String>) -> bool {
    project.is_default() || OWN_NETWORKS_KEY.of(config)
}

impl ClusterState {
    /// Returns the project whose networks, access control lists and address sets `project` uses: itself or the default
    /// project.
    pub fn network_project(&self, project: &ProjectName) -> ProjectName {
        match self.projects.get(project) {
            Some(project_record) if has_own_networks(project, &project_record.config) => project.clone(),
            Some(_) | None => ProjectName::default_project(),
        }
    }

    /// Resolves the name of a network, an access control list or an address set as used in a project.
    pub fn resolve_network_name<N: Clone>(&self, project: &ProjectName, name: &N) -> InProject<N> {
        InProject { project: self.network_project(project), name: name.clone() }
    }

    /// Returns the network that `name` refers to in a project.
    pub fn find_network(&self, project: &ProjectName, name: &NetworkName) -> Option<&Network> {
        self.networks.get(&self.resolve_network_name(project, name))
    }

    /// Returns the managed network that an interface in a project is on. A managed bridge can also be named as a bridge
    /// of the host, with `nictype=bridged`, as in profiles made by old clients.
    pub fn network_of_nic(&self, project: &ProjectName, nic: &Nic) -> Option<&Network> {
        match &nic.parent {
            Parent::Network(name) => self.find_network(project, name),
            Parent::Bridge(name) => {
                let network = self.networks.get(&NetworkKey::in_default(NetworkName::new(name.as_str()).ok()?))?;
                Some(network).filter(|network| network.kind == NetworkKind::Bridge)
            }
            Parent::PointToPoint | Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) | Parent::Routed(_) => {
                None
            }
        }
    }

    /// Checks that a project exists and has its own networks, so that it may own objects of the kind `object_type`.
    pub(crate) fn check_has_own_networks(&self, project: &ProjectName, object_type: &str) -> Outcome {
        if !self.projects.contains_key(project) {
            return Err(not_found("project", project));
        }
        if self.network_project(project) == *project {
            Ok(())
        } else {
            Err(invalid("project", format!("{project} has no {object_type} of its own: {OWN_NETWORKS_KEY} is not set")))
        }
    }
}

/// Refuses bridges and uplinks outside the default project: they belong to the hosts, which all projects share.
pub(super) fn check_kind(network: &Network) -> Outcome {
    match network.kind {
        NetworkKind::Ovn => Ok(()),
        NetworkKind::Bridge | NetworkKind::Physical if network.project.is_default() => Ok(()),
        kind @ (NetworkKind::Bridge | NetworkKind::Physical) => {
            let kind = kind.as_str();
            let project = network.project.as_str();
            Err(invalid("type", format!("networks of type {kind} are not allowed in project {project:?}: use ovn")))
        }
    }
}
