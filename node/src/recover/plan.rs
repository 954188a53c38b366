//! Plans the commands that recover unknown volumes. Pure: each command is tried on a copy of the state, so the plan can
//! report what is missing before anything is changed.
//!
//! ```text
//!  volumes found by all members --newest copy of each--> projects, networks, pools, volumes, profiles, instances
//!                                                                 | refused: named, or missing
//! ```
//! Records come from disks that anybody may have written. They are checked like requests: names by their types, keys by
//! their tables, the rest by apply.

mod surroundings;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::command::NetworkCommand;
use basalt_model::instance::Config;
use basalt_model::keys::{self, Entry};
use basalt_model::network::Network;
use basalt_model::profile::Profile;
use basalt_model::{ClusterState, Command, Generation, InstanceId, NodeId, PoolName, ProjectName, Rejected, VolumeId};
use basalt_types::recover as wire;

use super::record::{Record, Subject};
use super::search::{RecordStatus, SearchResult, UnknownVolume};

/// The steps, in order, and the messages for the operator.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    pub(super) volumes: Vec<wire::Volume>,
    pub(super) missing: BTreeSet<String>,
    pub(super) notes: Vec<String>,
}

/// One step.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    Propose(Box<Command>),
    /// Waits until the member has opened the pool.
    Pool(PoolName, NodeId),
    /// Waits until the owner has reported on the instance.
    Instance(InstanceId),
}

/// Result of trying a command on the copy of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Planned,
    /// Something is missing that the operator can create.
    MissingPrerequisite,
    Refused,
}

/// A volume that can be recovered, and the member that has it.
#[derive(Debug, Clone, Copy)]
struct ChosenCopy<'a> {
    node: NodeId,
    find: &'a UnknownVolume,
    record: &'a Record,
}

/// Builds the plan. Guests that were running when the cluster was lost are started again if `start` is set; those still
/// running continue.
pub(super) fn plan(view: &ClusterState, finds: &BTreeMap<NodeId, SearchResult>, start: bool) -> Plan {
    let mut planner = Planner {
        state: view.clone(),
        starts_guests: start,
        new_projects: BTreeSet::new(),
        waiting_profiles: BTreeSet::new(),
        plan: Plan::default(),
    };
    planner.plan.notes.extend(finds.values().flat_map(|finds| finds.refusals.iter().cloned()));
    let chosen = planner.choose_newest_copies(finds);
    let records = || chosen.iter().map(|chosen| chosen.record);
    planner.plan_projects(newest_by_key(records().map(|r| &r.project), |p| p.name.clone(), |p| p.generation));
    planner
        .plan_networks(newest_by_key(records().flat_map(|r| &r.networks), Network::id, |n| n.generation).into_values());
    planner.plan_pools(finds, &chosen);
    for chosen in &chosen {
        if let Subject::Volume { volume, snapshots } = &chosen.record.of {
            planner.plan_volume(*chosen, volume, snapshots);
        }
    }
    let key = |profile: &Profile| (profile.project.clone(), profile.name.clone());
    planner.plan_profiles(newest_by_key(records().flat_map(|r| &r.profiles), key, |p| p.generation));
    for chosen in &chosen {
        if let Subject::Instance { instance, snapshots } = &chosen.record.of {
            planner.plan_instance(*chosen, instance, snapshots);
        }
    }
    planner.plan.volumes.sort();
    planner.plan
}

/// Returns the newest version of each object.
fn newest_by_key<'a, T, K: Ord>(
    all: impl Iterator<Item = &'a T>,
    key: impl Fn(&T) -> K,
    generation: impl Fn(&T) -> Generation,
) -> BTreeMap<K, &'a T> {
    let mut newest: BTreeMap<K, &T> = BTreeMap::new();
    for one in all {
        let held = newest.entry(key(one)).or_insert(one);
        if generation(one) > generation(held) {
            *held = one;
        }
    }
    newest
}

struct Planner {
    /// The state after all steps so far.
    state: ClusterState,
    starts_guests: bool,
    /// Projects that the plan recreates. Their default profiles are still untouched.
    new_projects: BTreeSet<ProjectName>,
    /// Profiles that can be recovered only after a missing object has been created.
    waiting_profiles: BTreeSet<String>,
    plan: Plan,
}

impl Planner {
    /// Chooses the newest copy of each volume. A move, or a member that was away, may have left older ones.
    fn choose_newest_copies<'a>(&mut self, finds: &'a BTreeMap<NodeId, SearchResult>) -> Vec<ChosenCopy<'a>> {
        let mut all: BTreeMap<VolumeId, Vec<ChosenCopy<'a>>> = BTreeMap::new();
        let found = finds.iter().flat_map(|(node, finds)| finds.volumes.iter().map(move |find| (*node, find)));
        // A member may have searched before it learned that another member owns the volume.
        for (node, find) in found.filter(|(_, find)| !self.state.may_remove_volume_data(find.id, find.epoch)) {
            let why = match &find.reported {
                _ if self.is_known(find.id) => "the cluster continues with an older copy",
                RecordStatus::Record(record) => {
                    all.entry(find.id).or_default().push(ChosenCopy { node, find, record });
                    continue;
                }
                RecordStatus::Nothing { why } => why.as_str(),
            };
            let location = self.location_text(node, &find.pool);
            self.plan.notes.push(format!("volume {} {location} stays as it is: {why}", find.id));
        }
        let mut chosen = Vec::new();
        for mut copies in all.into_values() {
            copies.sort_by_key(|copy| copy.find.epoch);
            let Some(newest) = copies.pop() else { continue };
            let what = describe_subject(&newest.record.of);
            let location = self.location_text(newest.node, &newest.find.pool);
            for old in copies {
                let older = self.location_text(old.node, &old.find.pool);
                self.plan
                    .notes
                    .push(format!("{what}: the copy {older} is not recovered, because the one {location} is newer"));
            }
            chosen.push(newest);
        }
        chosen
    }

    fn is_known(&self, id: VolumeId) -> bool {
        self.state.volume(id).is_some()
    }

    fn member_name(&self, node: NodeId) -> String {
        self.state.members.get(&node).map_or_else(|| node.to_string(), |member| member.name.to_string())
    }

    fn location_text(&self, node: NodeId, pool: &PoolName) -> String {
        format!("in pool {pool} on {}", self.member_name(node))
    }

    fn to_wire(&self, chosen: ChosenCopy<'_>) -> wire::Volume {
        let (kind, name) = match &chosen.record.of {
            Subject::Instance { instance, .. } => (instance.spec.kind.as_str(), instance.name.to_string()),
            Subject::Volume { volume, .. } => ("volume", volume.name.to_string()),
        };
        wire::Volume {
            project: chosen.record.of.project().to_string(),
            kind: kind.to_owned(),
            name,
            pool: chosen.find.pool.to_string(),
            location: self.member_name(chosen.node),
            snapshots: chosen.find.snapshots.len(),
        }
    }

    /// Adds a command to the plan if the state accepts it.
    fn try_add_command(&mut self, command: Command) -> Result<(), Rejected> {
        self.state.apply(&command)?;
        self.plan.steps.push(Step::Propose(Box::new(command)));
        Ok(())
    }

    /// Adds a command for an object of a project, or reports why it cannot be recovered.
    fn plan_object(&mut self, what: &str, project: &ProjectName, command: Command) -> Verdict {
        match self.try_add_command(command) {
            Ok(()) => return Verdict::Planned,
            Err(Rejected::NotFound { what, name }) if what == "profile" && self.waiting_profiles.contains(&name) => {}
            Err(Rejected::NotFound { what, name }) => self.record_missing(&what, &name, project),
            Err(why) => {
                self.plan.notes.push(format!("{what} stays behind: {why}"));
                return Verdict::Refused;
            }
        }
        Verdict::MissingPrerequisite
    }

    /// Adds the command that recovers a volume. Returns whether it is planned.
    fn plan_recovery(&mut self, chosen: ChosenCopy<'_>, command: Command) -> bool {
        let verdict = self.plan_object(&describe_subject(&chosen.record.of), chosen.record.of.project(), command);
        if verdict != Verdict::Refused {
            let volume = self.to_wire(chosen);
            self.plan.volumes.push(volume);
        }
        let addresses = chosen.record.addresses.clone();
        // Allocate the recorded addresses at once, which frees the newly assigned ones for their former holders.
        if verdict == Verdict::Planned
            && !addresses.is_empty()
            && let Err(why) = self.try_add_command(Command::Network(NetworkCommand::Allocate { addresses }))
        {
            self.plan
                .notes
                .push(format!("{} gets a new address, so restart it: {why}", describe_subject(&chosen.record.of)));
        }
        verdict == Verdict::Planned
    }

    fn record_missing(&mut self, what: &str, name: &str, project: &ProjectName) {
        let mut letters = what.chars();
        let shown = letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect::<String>();
        self.plan.missing.insert(match what {
            "project" | "storage pool" => format!("{shown} {name:?}"),
            _ => format!("{shown} {name:?} in project \"{project}\""),
        });
    }

    /// Returns the configuration without its invalid keys. An earlier release may have accepted keys that have no
    /// effect.
    fn without_invalid_keys(&mut self, what: &str, table: &'static [Entry], config: &Config) -> Config {
        let mut valid = config.clone();
        if let Err(wrong) = keys::validate(table, config, self.state.feature_level) {
            for wrong in wrong {
                valid.remove(&wrong.key);
                self.plan.notes.push(format!("{what} is recovered without {wrong}"));
            }
        }
        valid
    }
}

fn describe_subject(of: &Subject) -> String {
    match of {
        Subject::Instance { instance, .. } => format!("instance {} of project {}", instance.name, instance.project),
        Subject::Volume { volume, .. } => format!("storage volume {} of project {}", volume.name, volume.project),
    }
}

#[cfg(test)]
mod tests;
