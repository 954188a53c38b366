//! Plans the commands that recover unknown volumes: volumes that exist in a pool, but not in the replicated state. The
//! planner is pure. It tries each command on a copy of the state, so the plan can report what is missing before
//! anything is changed.
//!
//! ```text
//!  volumes found by all members --newest copy of each--> projects, networks, pools, volumes, profiles, instances
//! ```
//! If a command is refused, the plan lists the object that is missing, or else gives the reason in a note.
//!
//! Recovery records come from disks that anybody may have written. They are checked like requests: names by their
//! types, configuration keys by the tables of valid keys, and everything else by applying the commands.

// Plans the projects, networks, pools and profiles that the volumes depend on.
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
    /// Descriptions of the objects that the operator must create first.
    pub(super) missing_prerequisites: BTreeSet<String>,
    pub(super) notes: Vec<String>,
}

/// One action of a plan.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    Propose(Box<Command>),
    /// Waits until the member has opened the pool.
    WaitForPool(PoolName, NodeId),
    /// Waits until the owner has reported on the instance.
    WaitForInstance(InstanceId),
}

/// Result of trying a command on the copy of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommandOutcome {
    Planned,
    /// Something is missing that the operator can create.
    MissingPrerequisite,
    Refused,
}

/// A volume that can be recovered, and the member that has it.
#[derive(Debug, Clone, Copy)]
struct ChosenCopy<'a> {
    node: NodeId,
    volume: &'a UnknownVolume,
    /// The recovery record that is stored with the volume. Its field `subject` is the instance or storage volume that it
    /// describes.
    record: &'a Record,
}

/// Builds the plan from each member's search result. Guests that were running when the cluster was lost are started
/// again if `starts_guests` is set; guests that are still running continue.
pub(super) fn plan(view: &ClusterState, search_results: &BTreeMap<NodeId, SearchResult>, starts_guests: bool) -> Plan {
    let mut planner = Planner {
        state: view.clone(),
        starts_guests,
        new_projects: BTreeSet::new(),
        waiting_profiles: BTreeSet::new(),
        plan: Plan::default(),
    };
    // `refusals` are the reasons why pools could not be searched.
    planner.plan.notes.extend(search_results.values().flat_map(|result| result.refusals.iter().cloned()));
    let chosen_copies = planner.choose_newest_copies(search_results);
    let records = || chosen_copies.iter().map(|copy| copy.record);
    planner.plan_projects(newest_by_key(records().map(|r| &r.project), |p| p.name.clone(), |p| p.generation));
    planner
        .plan_networks(newest_by_key(records().flat_map(|r| &r.networks), Network::id, |n| n.generation).into_values());
    planner.plan_pools(search_results, &chosen_copies);
    for copy in &chosen_copies {
        if let Subject::Volume { volume, snapshots } = &copy.record.subject {
            planner.plan_volume(*copy, volume, snapshots);
        }
    }
    let profile_key = |profile: &Profile| (profile.project.clone(), profile.name.clone());
    planner.plan_profiles(newest_by_key(records().flat_map(|r| &r.profiles), profile_key, |p| p.generation));
    for copy in &chosen_copies {
        if let Subject::Instance { instance, snapshots } = &copy.record.subject {
            planner.plan_instance(*copy, instance, snapshots);
        }
    }
    planner.plan.volumes.sort();
    planner.plan
}

/// Returns the newest version of each object.
fn newest_by_key<'a, T, K: Ord>(
    objects: impl Iterator<Item = &'a T>,
    key: impl Fn(&T) -> K,
    generation: impl Fn(&T) -> Generation,
) -> BTreeMap<K, &'a T> {
    let mut newest_objects: BTreeMap<K, &T> = BTreeMap::new();
    for object in objects {
        let newest_object = newest_objects.entry(key(object)).or_insert(object);
        if generation(object) > generation(newest_object) {
            *newest_object = object;
        }
    }
    newest_objects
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
    /// Chooses the newest copy of each volume. A move, or a member that was offline, may have left older copies.
    fn choose_newest_copies<'a>(&mut self, search_results: &'a BTreeMap<NodeId, SearchResult>) -> Vec<ChosenCopy<'a>> {
        let mut copies_by_volume: BTreeMap<VolumeId, Vec<ChosenCopy<'a>>> = BTreeMap::new();
        let unknown_volumes =
            search_results.iter().flat_map(|(node, result)| result.volumes.iter().map(move |volume| (*node, volume)));
        // Skip the copies that the state identifies as obsolete. A member reports such a copy if it has searched before
        // it learned that another member owns the volume.
        for (node, volume) in
            unknown_volumes.filter(|(_, volume)| !self.state.may_remove_volume_data(volume.id, volume.epoch))
        {
            let why = match &volume.record_status {
                _ if self.is_known(volume.id) => "the cluster continues with an older copy",
                RecordStatus::Record(record) => {
                    copies_by_volume.entry(volume.id).or_default().push(ChosenCopy { node, volume, record });
                    continue;
                }
                RecordStatus::Unavailable { why } => why.as_str(),
            };
            let location = self.location_text(node, &volume.pool);
            self.plan.notes.push(format!("volume {} {location} stays as it is: {why}", volume.id));
        }
        let mut chosen_copies = Vec::new();
        for mut copies in copies_by_volume.into_values() {
            copies.sort_by_key(|copy| copy.volume.epoch);
            let Some(newest_copy) = copies.pop() else { continue };
            let subject = describe_subject(&newest_copy.record.subject);
            let location = self.location_text(newest_copy.node, &newest_copy.volume.pool);
            for older_copy in copies {
                let older_location = self.location_text(older_copy.node, &older_copy.volume.pool);
                self.plan.notes.push(format!(
                    "{subject}: the copy {older_location} is not recovered, because the one {location} is newer"
                ));
            }
            chosen_copies.push(newest_copy);
        }
        chosen_copies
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

    fn to_wire(&self, copy: ChosenCopy<'_>) -> wire::Volume {
        let (kind, name) = match &copy.record.subject {
            Subject::Instance { instance, .. } => (instance.spec.kind.as_str(), instance.name.to_string()),
            Subject::Volume { volume, .. } => ("volume", volume.name.to_string()),
        };
        wire::Volume {
            project: copy.record.subject.project().to_string(),
            kind: kind.to_owned(),
            name,
            pool: copy.volume.pool.to_string(),
            location: self.member_name(copy.node),
            snapshots: copy.volume.snapshots.len(),
        }
    }

    /// Adds a command to the plan if the state accepts it.
    fn try_add_command(&mut self, command: Command) -> Result<(), Rejected> {
        self.state.apply(&command)?;
        self.plan.steps.push(Step::Propose(Box::new(command)));
        Ok(())
    }

    /// Adds a command for an object of a project, or reports why it cannot be recovered.
    fn plan_object(&mut self, description: &str, project: &ProjectName, command: Command) -> CommandOutcome {
        match self.try_add_command(command) {
            Ok(()) => return CommandOutcome::Planned,
            Err(Rejected::NotFound { object_type: kind, name })
                if kind == "profile" && self.waiting_profiles.contains(&name) => {}
            Err(Rejected::NotFound { object_type: kind, name }) => self.record_missing(&kind, &name, project),
            Err(why) => {
                self.plan.notes.push(format!("{description} stays behind: {why}"));
                return CommandOutcome::Refused;
            }
        }
        CommandOutcome::MissingPrerequisite
    }

    /// Adds the command that recovers a volume. Returns whether it is planned.
    fn plan_recovery(&mut self, copy: ChosenCopy<'_>, command: Command) -> bool {
        let outcome = self.plan_object(&describe_subject(&copy.record.subject), copy.record.subject.project(), command);
        if outcome != CommandOutcome::Refused {
            let volume = self.to_wire(copy);
            self.plan.volumes.push(volume);
        }
        let addresses = copy.record.addresses.clone();
        // The command above has assigned new IP addresses to the instance. Replace them with the recorded ones at once,
        // because the new addresses may be the recorded addresses of instances that are recovered later.
        if outcome == CommandOutcome::Planned
            && !addresses.is_empty()
            && let Err(why) = self.try_add_command(Command::Network(NetworkCommand::Allocate { addresses }))
        {
            self.plan
                .notes
                .push(format!("{} gets a new address, so restart it: {why}", describe_subject(&copy.record.subject)));
        }
        outcome == CommandOutcome::Planned
    }

    fn record_missing(&mut self, kind: &str, name: &str, project: &ProjectName) {
        let mut letters = kind.chars();
        let capitalized_kind =
            letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect::<String>();
        self.plan.missing_prerequisites.insert(match kind {
            "project" | "storage pool" => format!("{capitalized_kind} {name:?}"),
            _ => format!("{capitalized_kind} {name:?} in project \"{project}\""),
        });
    }

    /// Returns the configuration without its invalid keys. An earlier release may have accepted keys that have no
    /// effect.
    fn without_invalid_keys(&mut self, description: &str, table: &'static [Entry], config: &Config) -> Config {
        let mut valid_config = config.clone();
        if let Err(errors) = keys::validate(table, config, self.state.feature_level) {
            for error in errors {
                valid_config.remove(&error.key);
                self.plan.notes.push(format!("{description} is recovered without {error}"));
            }
        }
        valid_config
    }
}

fn describe_subject(subject: &Subject) -> String {
    match subject {
        Subject::Instance { instance, .. } => format!("instance {} of project {}", instance.name, instance.project),
        Subject::Volume { volume, .. } => format!("storage volume {} of project {}", volume.name, volume.project),
    }
}

#[cfg(test)]
mod tests;
