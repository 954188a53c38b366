//! Applies the commands for cluster members and cluster groups.

use std::collections::BTreeSet;

use super::{Outcome, already_exists, not_found, removal};
use crate::change::{Change, ProjectObject};
use crate::command::MemberCommand;
use crate::identity::Grant;
use crate::instance::{Config, Intent};
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::member::{DEFAULT_GROUP, Group, Health, Member};
use crate::{
    ClusterState, Fingerprint, GroupName, InstanceId, MemberName, NodeId, ProjectName, Rejected, Timestamp, TokenId,
    VolumeId,
};

impl Change for MemberCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            MemberCommand::Join { token, secret_hash, member, at: timestamp } => {
                join(state, *token, secret_hash, member, *timestamp)
            }
            // An announcement holds the facts that a member publishes about itself, such as its addresses.
            MemberCommand::Announce { id, announcement } => {
                let member = find_member_mut(state, *id)?;
                member.announced = announcement.as_ref().clone();
                // An announcement proves that the member has learned of its admission to the cluster.
                member.awaits_first_contact = false;
                Ok(())
            }
            MemberCommand::Update { id, failure_domain, description, groups, config, roles } => {
                check_groups_exist(state, groups)?;
                let member = find_member_mut(state, *id)?;
                member.failure_domain = failure_domain.clone();
                member.description = description.clone();
                member.groups = groups.clone();
                member.config = config.clone();
                if let Some(roles) = roles {
                    member.roles = roles.clone();
                }
                Ok(())
            }
            MemberCommand::Rename { id, name } => {
                check_name_free(state, name)?;
                let old_name = std::mem::replace(&mut find_member_mut(state, *id)?.name, name.clone());
                super::renamed::update_member_references(state, old_name, name);
                Ok(())
            }
            // The duty says whether the member is active, or evacuated for maintenance.
            MemberCommand::SetDuty { id, duty } => {
                find_member_mut(state, *id)?.duty = *duty;
                Ok(())
            }
            MemberCommand::SetHealth { id, health } => {
                find_member_mut(state, *id)?.health = *health;
                if *health == Health::Online {
                    super::failover::unfence(state, *id);
                }
                Ok(())
            }
            MemberCommand::Remove { id, force } => {
                if *force && state.feature_level >= LEVEL_10 {
                    state.check_forced_removal(*id)?;
                }
                remove(state, *id, *force)
            }
            MemberCommand::AddGroup(group) => add_group(state, group),
            MemberCommand::UpdateGroup { name, description, members, config } => {
                update_group(state, name, description, config.as_ref(), members.as_ref())
            }
            MemberCommand::RenameGroup { name, to } => rename_group(state, name, to),
            MemberCommand::RemoveGroup(name) => remove_group(state, name),
            // An order is a request to evacuate or restore the member.
            MemberCommand::OrderEvacuationOrRestore { id, order, planned_members } => {
                super::evacuation::set_order(state, *id, *order, planned_members)
            }
            MemberCommand::OrderDone { id, ordered_at: timestamp } => {
                super::evacuation::complete_order(state, *id, *timestamp)
            }
        }
    }

    /// Returns the lowest feature level at which all members know the command. Levels 1 and 2 have no named constants.
    fn feature_level(&self) -> u32 {
        match self {
            MemberCommand::OrderEvacuationOrRestore { planned_members: planned, .. } if !planned.is_empty() => LEVEL_11,
            MemberCommand::Update { roles: Some(_), .. }
            | MemberCommand::OrderEvacuationOrRestore { .. }
            | MemberCommand::OrderDone { .. } => 2,
            MemberCommand::Announce { announcement, .. } if announcement.best_vm_cpu.is_some() => LEVEL_10,
            MemberCommand::AddGroup(group) if !group.config.is_empty() => LEVEL_10,
            MemberCommand::UpdateGroup { config: Some(_), .. } => LEVEL_10,
            MemberCommand::Announce { announcement, .. }
                if announcement.vm_capabilities.is_some() || announcement.emulates_vms =>
            {
                LEVEL_9
            }
            MemberCommand::Join { .. }
            | MemberCommand::Announce { .. }
            | MemberCommand::Update { roles: None, .. }
            | MemberCommand::Rename { .. }
            | MemberCommand::SetDuty { .. }
            | MemberCommand::SetHealth { .. }
            | MemberCommand::Remove { .. }
            | MemberCommand::AddGroup(_)
            | MemberCommand::UpdateGroup { config: None, .. }
            | MemberCommand::RenameGroup { .. }
            | MemberCommand::RemoveGroup(_) => 1,
        }
    }

    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        if state.members.is_empty() {
            violations.push("a cluster has at least one member".into());
        }
        let mut names = BTreeSet::new();
        for (id, member) in state.members.iter() {
            if *id != member.id || id.0 == 0 || id.0 >= state.next_node_id {
                violations.push(format!("member {id} has an id that the counter has not given out"));
            }
            if !names.insert(member.name.clone()) {
                violations.push(format!("two members are called {}", member.name));
            }
            if let Some(group) = member.groups.iter().find(|g| !state.cluster_groups.contains_key(*g)) {
                violations.push(format!("member {} is in group {group}, which does not exist", member.name));
            }
        }
    }
}

impl ClusterState {
    /// Refuses to remove a member by force before other members could take over its instances. The error names an
    /// instance whose standby copy would be deleted, or whose root disk is in a shared pool and would lose its record.
    /// `MemberCommand::Remove` makes this check from feature level 10 on.
    pub fn check_forced_removal(&self, id: NodeId) -> Result<(), Rejected> {
        let instance_on_shared_pool = self
            .undeleted_instances_on(id)
            .find(|instance| instance.has_root_volume() && self.is_shared_volume(instance.id));
        if let Some((instance, Member { name, .. })) = instance_on_shared_pool.zip(self.members.get(&id)) {
            return Err(Rejected::Taken(format!(
                "instance {} is in a shared pool, and would be forgotten: once {name} is off and shown as offline, run \
                 `basalt cluster fence {name}` first; or delete the instance",
                instance.name
            )));
        }
        let instance_with_standby =
            self.undeleted_instances_on(id).find(|instance| self.standby_members.contains_key(&instance.id));
        match instance_with_standby.zip(self.members.get(&id)) {
            Some((instance, Member { name, .. })) if !self.failover.fenced_members.contains_key(&id) => {
                Err(Rejected::Taken(format!(
                    "instance {} would be lost with its standby copy: once {name} is off and shown as offline, run \
                     `basalt cluster fence {name}` first; or delete the instance",
                    instance.name
                )))
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn find_member_mut(state: &mut ClusterState, id: NodeId) -> Result<&mut Member, Rejected> {
    state.members.get_mut(&id).ok_or_else(|| not_found("member", id))
}

fn check_name_free(state: &ClusterState, name: &MemberName) -> Outcome {
    if state.members.values().any(|m| m.name == *name) { Err(already_exists("member", name)) } else { Ok(()) }
}

fn check_groups_exist(state: &ClusterState, groups: &BTreeSet<GroupName>) -> Outcome {
    match groups.iter().find(|g| !state.cluster_groups.contains_key(*g)) {
        Some(missing_group) => Err(not_found("cluster group", missing_group)),
        None => Ok(()),
    }
}

fn join(
    state: &mut ClusterState,
    token: TokenId,
    secret_hash: &Fingerprint,
    member: &Member,
    now: Timestamp,
) -> Outcome {
    let stored_token = super::identity::find_valid_token(state, token, secret_hash, now)?;
    match &stored_token.grant {
        Grant::Join(name) if *name == member.name => {}
        Grant::Join(name) => return Err(Rejected::Token(format!("it was made for a member named {name}"))),
        Grant::Trust { .. } => return Err(Rejected::Token("it grants client trust, not membership".into())),
    }
    state.check_no_ca_rotation()?;
    if member.id.0 != state.next_node_id {
        return Err(Rejected::Stale(format!("the next member's id is {}", state.next_node_id)));
    }
    if member.announced.feature_level < state.feature_level {
        return Err(Rejected::FeatureLevel {
            required_level: state.feature_level,
            current_level: member.announced.feature_level,
        });
    }
    // A host may have died before it learned that it was admitted. Its member record then keeps `awaits_first_contact`
    // set, and the next host that joins with the same name replaces that record.
    let abandoned_joiner =
        state.members.values().find(|m| m.name == member.name && m.awaits_first_contact).map(|m| m.id);
    if abandoned_joiner.is_none() {
        check_name_free(state, &member.name)?;
    }
    check_groups_exist(state, &member.groups)?;
    if let Some(conflicting_member) = state.members.values().filter(|m| Some(m.id) != abandoned_joiner).find(|m| {
        m.announced.api_address == member.announced.api_address
            || m.announced.cluster_address == member.announced.cluster_address
    }) {
        return Err(Rejected::Busy(format!("member {} already has that address", conflicting_member.name)));
    }
    if let Some(abandoned_joiner) = abandoned_joiner {
        let force = true;
        remove(state, abandoned_joiner, force)?;
    }
    state.tokens.remove(&token);
    state.next_node_id += 1;
    let mut member = member.clone();
    if state.feature_level >= LEVEL_11 && member.groups.is_empty() {
        member.groups.extend(state.cluster_groups.keys().find(|name| name.as_str() == DEFAULT_GROUP).cloned());
    }
    state.members.insert(member.id, member);
    Ok(())
}

fn remove(state: &mut ClusterState, id: NodeId, force: bool) -> Outcome {
    if !state.members.contains_key(&id) {
        return Err(not_found("member", id));
    }
    if state.members.len() == 1 {
        return Err(Rejected::Busy("the last member cannot be removed".into()));
    }
    let instances: Vec<_> = state.instances_owned_by(id).cloned().collect();
    if let (false, Some(first_instance)) = (force, instances.first()) {
        return Err(Rejected::Busy(format!(
            "the member still holds {} instance(s), among them {}: move or delete them, or use force to forget them",
            instances.len(),
            first_instance.name
        )));
    }
    let volumes = state.volumes.values().filter(|volume| volume.owner == id).cloned();
    let (shared_volumes, volumes): (Vec<_>, Vec<_>) = volumes.partition(|volume| state.is_shared_pool(&volume.pool));
    if let (false, Some(first_volume)) = (force, volumes.first()) {
        return Err(Rejected::Busy(format!(
            "the member still holds {} storage volume(s), among them {}: move or delete them, or use force to forget them",
            volumes.len(),
            first_volume.name
        )));
    }
    if !force && state.feature_level >= LEVEL_9 {
        super::image::check_no_only_copy(state, id)?;
    }
    let lost_volumes =
        instances.iter().filter(|i| i.desired_run.intent != Intent::Deleted).map(|i| VolumeId::from(i.id));
    let lost_volumes: Vec<VolumeId> =
        lost_volumes.chain(volumes.iter().filter(|v| v.is_not_being_deleted()).map(|v| v.id)).collect();
    for instance in instances {
        removal::remove(state, instance.id);
    }
    for volume in volumes {
        super::volume::remove(state, volume.id);
    }
    // Any member can own shared volumes. If the one chosen here is offline, the leader reassigns them.
    let new_owner = state.members.keys().copied().find(|other| *other != id);
    for (volume, new_owner) in shared_volumes.iter().filter_map(|volume| Some((volume, new_owner?))) {
        super::volume::shared::change_shared_volume_owner(state, volume, new_owner);
    }
    record_lost_volumes(state, lost_volumes);
    super::relocate::abort_moves_to(state, id, "the member that it was on its way to was removed");
    super::standby::remove_copies_on(state, id);
    // Leftovers are the disks of instances that were deleted while the member was fenced.
    super::leftover::forget_member(state, id);
    super::failover::unfence(state, id);
    let images: Vec<_> = state.images.values().filter(|i| i.holders.contains(&id)).cloned().collect();
    for mut image in images {
        image.holders.remove(&id);
        if image.holders.is_empty() {
            super::image::remove_with_aliases(state, &image.id())
        } else {
            state.images.insert(image.id(), image)
        }
    }
    let pools: Vec<_> = state.pools.values().cloned().collect();
    for mut pool in pools {
        if pool.status.remove(&id).is_some() | pool.member_config.remove(&id).is_some() {
            state.pools.insert(pool.name.clone(), pool);
        }
    }
    state.members.remove(&id);
    Ok(())
}

/// Records volumes that were lost with their member, so that they can be recovered. Each record expires with the
/// volume's tombstone, the entry that remembers the id of a removed instance or volume.
fn record_lost_volumes(state: &mut ClusterState, volumes: Vec<VolumeId>) {
    // Members of earlier releases do not record lost volumes, and all members must have the same state.
    if state.feature_level < LEVEL_9 {
        return;
    }
    let ClusterState { lost_volumes, instance_tombstones: tombstones, volume_tombstones, .. } = state;
    lost_volumes.retain(|id, ()| tombstones.contains_key(&InstanceId(id.0)) || volume_tombstones.contains_key(id));
    for id in volumes {
        lost_volumes.insert(id, ());
    }
}

fn add_group(state: &mut ClusterState, group: &Group) -> Outcome {
    if state.cluster_groups.contains_key(&group.name) {
        return Err(already_exists("cluster group", &group.name));
    }
    state.cluster_groups.insert(group.name.clone(), group.clone());
    Ok(())
}

fn update_group(
    state: &mut ClusterState,
    name: &GroupName,
    description: &str,
    config: Option<&Config>,
    members: Option<&BTreeSet<MemberName>>,
) -> Outcome {
    // The default group has no record until it is first changed, and contains all members until then.
    let is_first_change = state.feature_level >= LEVEL_11 && state.is_implicit_default_group(name.as_str());
    let config = match state.cluster_groups.get(name) {
        Some(old_group) => config.unwrap_or(&old_group.config).clone(),
        None if is_first_change => config.cloned().unwrap_or_default(),
        None => return Err(not_found("cluster group", name)),
    };
    if let Some(member_names) = members {
        if let Some(unknown_name) =
            member_names.iter().find(|member_name| !state.members.values().any(|m| m.name == **member_name))
        {
            return Err(not_found("member", unknown_name));
        }
        set_membership(state, name, |member| member_names.contains(&member.name));
    } else if is_first_change {
        set_membership(state, name, |_| true);
    }
    state.cluster_groups.insert(name.clone(), Group { name: name.clone(), description: description.into(), config });
    Ok(())
}

fn rename_group(state: &mut ClusterState, name: &GroupName, to: &GroupName) -> Outcome {
    let Some(group) = state.cluster_groups.get(name).cloned() else { return Err(not_found("cluster group", name)) };
    if state.cluster_groups.contains_key(to) {
        return Err(already_exists("cluster group", to));
    }
    let member_ids: BTreeSet<NodeId> =
        state.members.values().filter(|m| m.groups.contains(name)).map(|m| m.id).collect();
    set_membership(state, name, |_| false);
    set_membership(state, to, |member| member_ids.contains(&member.id));
    state.cluster_groups.remove(name);
    state.cluster_groups.insert(to.clone(), Group { name: to.clone(), ..group });
    super::renamed::update_group_references(state, name, to);
    Ok(())
}

fn remove_group(state: &mut ClusterState, name: &GroupName) -> Outcome {
    if !state.cluster_groups.contains_key(name) {
        return Err(not_found("cluster group", name));
    }
    if state.members.values().any(|m| m.groups.contains(name)) {
        return Err(Rejected::Busy(format!("cluster group {name} still has members")));
    }
    state.cluster_groups.remove(name);
    Ok(())
}

/// Sets the members of the group to exactly those that `is_in_group` selects.
fn set_membership(state: &mut ClusterState, group: &GroupName, is_in_group: impl Fn(&Member) -> bool) {
    let members: Vec<_> = state.members.values().cloned().collect();
    for mut member in members {
        let is_changed =
            if is_in_group(&member) { member.groups.insert(group.clone()) } else { member.groups.remove(group) };
        if is_changed {
            state.members.insert(member.id, member);
        }
    }
}
