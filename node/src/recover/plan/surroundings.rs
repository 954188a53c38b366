//! Plans the objects that volumes and instances depend on: projects, networks, pools and profiles.

use std::collections::BTreeMap;

use basalt_model::command::{NetworkCommand, PoolCommand, ProfileCommand, ProjectCommand};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::pool::Pool;
use basalt_model::profile::Profile;
use basalt_model::project::Project;
use basalt_model::{Command, Generation, NodeId, ProfileName, ProjectName, keys, quota};

use super::{ChosenCopy, Planner, Step, Verdict};
use crate::recover::search::SearchResult;

impl Planner {
    pub(super) fn plan_projects(&mut self, projects: BTreeMap<ProjectName, &Project>) {
        for (name, project) in projects {
            if self.state.projects.contains_key(&name) {
                continue;
            }
            let what = format!("project {name}");
            let config = self.without_invalid_keys(&what, keys::project::TABLE, &project.config);
            let mut project = Project { config, ..project.clone() };
            quota::add_count_limits(&self.state, &mut project);
            let command = Command::Project(ProjectCommand::Add(project));
            match self.try_add_command(command) {
                Ok(()) => {
                    self.new_projects.insert(name);
                }
                Err(why) => self.plan.notes.push(format!("{what} stays behind: {why}")),
            }
        }
    }

    pub(super) fn plan_networks<'a>(&mut self, networks: impl Iterator<Item = &'a Network>) {
        let mut missing: Vec<&Network> = networks.filter(|n| !self.state.networks.contains_key(&n.id())).collect();
        // Uplinks must exist before their OVN networks.
        missing.sort_by_key(|network| network.kind == NetworkKind::Ovn);
        for network in missing {
            let what = format!("network {}", network.name);
            let config = self.without_invalid_keys(&what, network.kind.keys(), &network.config);
            let command = Command::Network(NetworkCommand::Add(Network { config, ..network.clone() }));
            if let Err(why) = self.try_add_command(command) {
                self.plan.notes.push(format!("{what} cannot be restored to its previous state: {why}"));
                self.record_missing("network", network.name.as_str(), &network.project);
            }
        }
    }

    /// Defines the pools that members have found and that the cluster lacks.
    pub(super) fn plan_pools(&mut self, finds: &BTreeMap<NodeId, SearchResult>, chosen: &[ChosenCopy<'_>]) {
        let new = finds.iter().flat_map(|(node, finds)| finds.pools.iter().map(move |pool| (*node, pool)));
        let new: Vec<_> = new.collect();
        for (node, pool) in &new {
            let what = format!("storage pool {}", pool.name);
            let command = match self.state.pools.get(&pool.name).map(|existing| existing.member_config.get(node)) {
                Some(existing) if existing.cloned().unwrap_or_default() == pool.config => continue,
                Some(_) => {
                    let name = pool.name.clone();
                    let config = pool.config.clone();
                    PoolCommand::SetMemberConfig { name, node: *node, config }
                }
                None => {
                    let known = chosen.iter().find(|chosen| chosen.find.pool == pool.name).map(|c| &c.record.pool);
                    let mut config = known.map(|known| known.config.clone()).unwrap_or_default();
                    config.retain(|key, _| !keys::find(keys::pool::TABLE, key).is_some_and(|entry| entry.local));
                    let parts = new.iter().filter(|(_, part)| part.name == pool.name && !part.config.is_empty());
                    PoolCommand::Add(Pool {
                        name: pool.name.clone(),
                        kind: pool.kind,
                        description: known.map(|known| known.description.clone()).unwrap_or_default(),
                        config: self.without_invalid_keys(&what, keys::pool::TABLE, &config),
                        member_config: parts.map(|(node, part)| (*node, part.config.clone())).collect(),
                        status: BTreeMap::new(),
                        generation: Generation(1),
                    })
                }
            };
            if let Err(why) = self.try_add_command(Command::Pool(command)) {
                self.plan.notes.push(format!("{what} stays behind: {why}"));
            }
        }
        self.plan.steps.extend(new.into_iter().map(|(node, pool)| Step::Pool(pool.name.clone(), node)));
    }

    pub(super) fn plan_profiles(&mut self, profiles: BTreeMap<(ProjectName, ProfileName), &Profile>) {
        for (key, profile) in profiles {
            let (project, name) = &key;
            let what = format!("profile {name} of project {project}");
            let config = self.without_invalid_keys(&what, keys::instance::TABLE, &profile.config);
            let command = match self.state.profiles.get(&key) {
                None => ProfileCommand::Add(Profile { config, ..profile.clone() }),
                Some(existing) if existing.config == config && existing.devices == profile.devices => continue,
                // The existing profile has not been configured yet, so it can be overwritten.
                Some(existing)
                    if self.new_projects.contains(project)
                        || existing.config.is_empty() && existing.devices.is_empty() =>
                {
                    ProfileCommand::Update {
                        project: project.clone(),
                        name: name.clone(),
                        expect: None,
                        description: profile.description.clone(),
                        config,
                        devices: profile.devices.clone(),
                    }
                }
                Some(_) => {
                    self.plan.notes.push(format!("{what} differs from its previous state, and is left unchanged"));
                    continue;
                }
            };
            if self.plan_object(&what, project, Command::Profile(command)) == Verdict::MissingPrerequisite {
                self.waiting_profiles.insert(name.to_string());
            }
        }
    }
}
