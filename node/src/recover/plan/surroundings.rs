//! Plans the recovery of the objects that volumes and instances depend on: projects, networks, pools and profiles.
//!
//! Their definitions come from the recovery records that are stored in the volumes. The planner tries each command on
//! its own copy of the cluster state (`self.state`), and adds the command to the plan if it is accepted.

use std::collections::BTreeMap;

use basalt_model::command::{NetworkCommand, PoolCommand, ProfileCommand, ProjectCommand};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::pool::Pool;
use basalt_model::profile::Profile;
use basalt_model::project::Project;
use basalt_model::{Command, Generation, NodeId, ProfileName, ProjectName, keys, quota};

use super::{ChosenCopy, CommandOutcome, Planner, Step};
use crate::recover::search::SearchResult;

impl Planner {
    pub(super) fn plan_projects(&mut self, projects: BTreeMap<ProjectName, &Project>) {
        for (name, project) in projects {
            if self.state.projects.contains_key(&name) {
                continue;
            }
            let description = format!("project {name}");
            let config = self.without_invalid_keys(&description, keys::project::TABLE, &project.config);
            let mut project = Project { config, ..project.clone() };
            // The recorded project may lack quotas on the number of objects, such as snapshots. Add the missing quotas.
            quota::add_count_limits(&self.state, &mut project);
            let command = Command::Project(ProjectCommand::Add(project));
            match self.try_add_command(command) {
                Ok(()) => {
                    self.new_projects.insert(name);
                }
                Err(why) => self.plan.notes.push(format!("{description} stays behind: {why}")),
            }
        }
    }

    pub(super) fn plan_networks<'a>(&mut self, networks: impl Iterator<Item = &'a Network>) {
        let mut missing_networks: Vec<&Network> =
            networks.filter(|n| !self.state.networks.contains_key(&n.id())).collect();
        // Uplinks must exist before their OVN networks.
        missing_networks.sort_by_key(|network| network.kind == NetworkKind::Ovn);
        for network in missing_networks {
            let description = format!("network {}", network.name);
            let config = self.without_invalid_keys(&description, network.kind.keys(), &network.config);
            let command = Command::Network(NetworkCommand::Add(Network { config, ..network.clone() }));
            if let Err(why) = self.try_add_command(command) {
                self.plan.notes.push(format!("{description} cannot be restored to its previous state: {why}"));
                self.record_missing("network", network.name.as_str(), &network.project);
            }
        }
    }

    /// Plans to define the pools that members have found and that the cluster lacks, and to wait until those members
    /// have opened them. `chosen_copies` has the newest copy of each volume, whose record describes its pool.
    pub(super) fn plan_pools(
        &mut self,
        search_results: &BTreeMap<NodeId, SearchResult>,
        chosen_copies: &[ChosenCopy<'_>],
    ) {
        let new_pools =
            search_results.iter().flat_map(|(node, result)| result.pools.iter().map(move |pool| (*node, pool)));
        let new_pools: Vec<_> = new_pools.collect();
        for (node, pool) in &new_pools {
            let label = format!("storage pool {}", pool.name);
            let command =
                match self.state.pools.get(&pool.name).map(|existing_pool| existing_pool.member_config.get(node)) {
                    Some(member_config) if member_config.cloned().unwrap_or_default() == pool.config => continue,
                    Some(_) => {
                        let name = pool.name.clone();
                        let config = pool.config.clone();
                        PoolCommand::SetMemberConfig { name, node: *node, config }
                    }
                    None => {
                        let recorded_pool = chosen_copies
                            .iter()
                            .find(|copy| copy.volume.pool == pool.name)
                            .map(|copy| &copy.record.pool);
                        let mut config = recorded_pool.map(|record| record.config.clone()).unwrap_or_default();
                        // Keys that may differ between members (`is_member_specific`) go into `member_config` instead.
                        config.retain(|key, _| {
                            !keys::find(keys::pool::TABLE, key).is_some_and(|entry| entry.is_member_specific)
                        });
                        let member_pools = new_pools
                            .iter()
                            .filter(|(_, member_pool)| member_pool.name == pool.name && !member_pool.config.is_empty());
                        PoolCommand::Add(Pool {
                            name: pool.name.clone(),
                            kind: pool.kind,
                            description: recorded_pool.map(|record| record.description.clone()).unwrap_or_default(),
                            config: self.without_invalid_keys(&label, keys::pool::TABLE, &config),
                            member_config: member_pools
                                .map(|(node, member_pool)| (*node, member_pool.config.clone()))
                                .collect(),
                            status: BTreeMap::new(),
                            generation: Generation(1),
                        })
                    }
                };
            if let Err(why) = self.try_add_command(Command::Pool(command)) {
                self.plan.notes.push(format!("{label} stays behind: {why}"));
            }
        }
        self.plan.steps.extend(new_pools.into_iter().map(|(node, pool)| Step::WaitForPool(pool.name.clone(), node)));
    }

    pub(super) fn plan_profiles(&mut self, profiles: BTreeMap<(ProjectName, ProfileName), &Profile>) {
        for (key, profile) in profiles {
            let (project, name) = &key;
            let label = format!("profile {name} of project {project}");
            let config = self.without_invalid_keys(&label, keys::instance::TABLE, &profile.config);
            let command = match self.state.profiles.get(&key) {
                None => ProfileCommand::Add(Profile { config, ..profile.clone() }),
                Some(existing_profile)
                    if existing_profile.config == config && existing_profile.devices == profile.devices =>
                {
                    continue;
                }
                // The existing profile is empty, or was created with a project that this plan adds. No user has
                // configured it, so it can be overwritten.
                Some(existing_profile)
                    if self.new_projects.contains(project)
                        || existing_profile.config.is_empty() && existing_profile.devices.is_empty() =>
                {
                    ProfileCommand::Update {
                        project: project.clone(),
                        name: name.clone(),
                        expected_generation: None,
                        description: profile.description.clone(),
                        config,
                        devices: profile.devices.clone(),
                    }
                }
                Some(_) => {
                    self.plan.notes.push(format!("{label} differs from its previous state, and is left unchanged"));
                    continue;
                }
            };
            if self.plan_object(&label, project, Command::Profile(command)) == CommandOutcome::MissingPrerequisite {
                // The profile can be recovered only after the operator has created an object that it refers to.
                self.waiting_profiles.insert(name.to_string());
            }
        }
    }
}
