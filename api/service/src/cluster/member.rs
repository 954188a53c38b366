//! Requests about the members of the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_model::command::{IdentityCommand, MemberCommand};
use basalt_model::identity::{Grant, Token};
use basalt_model::member::{DEFAULT_GROUP, Duty, Group, Health, Member, Role};
use basalt_model::port::RaftStatus;
use basalt_model::warning::{Status, Warning};
use basalt_model::{ClusterState, Command, GroupName, MemberName, PoolName, TokenId, keys};
use basalt_port::clock;
use basalt_port::secret::random_secret;
use basalt_types::cluster as wire;
use basalt_types::pool::Usage;

use super::{evacuation, fence};
use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::operation::new_id;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, spec, token, token_operation};

/// Roles computed from the state of the Raft group. Users can neither assign nor remove them.
const COMPUTED_ROLES: [&str; 3] = ["database", "database-leader", "database-standby"];

fn role_names(call: &Call, member: &Member) -> Vec<String> {
    let raft_status = call.tasks.cluster.raft_status();
    let mut roles = Vec::new();
    if raft_status.leader == Some(member.id) {
        roles.push("database-leader".to_owned());
    }
    if raft_status.voters.contains(&member.id) {
        roles.push("database".into());
    }
    let assigned_roles = &member.roles;
    if raft_status.learners.contains(&member.id) && !assigned_roles.contains(&Role::DatabaseClient) {
        roles.push("database-standby".into());
    }
    roles.extend(assigned_roles.iter().map(|role| role.as_str().to_owned()));
    roles
}

/// Returns the requested roles that users can assign, without the computed ones.
fn parse_assignable_roles(requested_roles: &[String]) -> Result<BTreeSet<Role>, Error> {
    let assignable_names = requested_roles.iter().filter(|name| !COMPUTED_ROLES.contains(&name.as_str()));
    let parse_role = |name: &String| {
        Role::from_name(name).ok_or_else(|| {
            let valid_names: Vec<&str> = Role::ALL.into_iter().map(Role::as_str).collect();
            Error::invalid("roles", format!("{name:?} is not an assignable role: use {}", valid_names.join(", ")))
        })
    };
    assignable_names.map(parse_role).collect()
}

/// Returns a computed role that `requested_roles` adds or omits, if there is one.
fn changed_computed_role<'a>(current_roles: &'a [String], requested_roles: &'a [String]) -> Option<&'a str> {
    let differs = |name: &&&str| {
        let is_in = |roles: &[String]| roles.iter().any(|role| role == **name);
        is_in(current_roles) != is_in(requested_roles)
    };
    COMPUTED_ROLES.iter().find(differs).copied()
}

/// Returns the status of a member, and a sentence about it.
fn status_and_message(state: &ClusterState, member: &Member) -> (&'static str, String) {
    let (status, default_message) = match (member.health, member.duty) {
        (Health::Offline { since }, _) => ("Offline", format!("No heartbeat since {}", clock::to_rfc3339(since))),
        (Health::Online, Duty::Evacuated) => {
            let default_message = match member.evacuation_order {
                Some(_) => "Its instances are still being moved or stopped",
                None => "Unavailable due to maintenance",
            };
            ("Evacuated", default_message.into())
        }
        (Health::Online, Duty::Active) => ("Online", "Fully operational".into()),
    };
    // The leader may receive heartbeats from a member that it cannot connect to. A warning then describes the problem,
    // and its text replaces the default message. A warning's `cause` identifies the problem that it is about.
    let cause = member.unreachable_warning_cause();
    let is_open_warning = |warning: &&Warning| warning.cause == cause && warning.status != Status::Resolved;
    let unreachable_message = state.warnings.values().find(is_open_warning).map(|warning| warning.message.clone());
    let message = unreachable_message.unwrap_or(default_message);
    match state.failover.fenced_members.get(&member.id) {
        Some(fenced_at) => (status, format!("{message}; fenced at {}", clock::to_rfc3339(*fenced_at))),
        None => (status, message),
    }
}

/// Returns the status `Unknown`, with its message, for another member if the local member has lost the quorum: only a
/// leader with a quorum records failures, so the recorded status may be stale.
fn status_without_quorum(
    state: &ClusterState,
    raft_status: &RaftStatus,
    member: &Member,
) -> Option<(&'static str, String)> {
    let threshold = Duration::from_secs(keys::cluster::OFFLINE_THRESHOLD.of(&state.config));
    let is_cut_off =
        raft_status.is_view_stale && raft_status.since_leader_contact.is_none_or(|silence| silence >= threshold);
    (is_cut_off && member.id != raft_status.local_id && member.health == Health::Online)
        .then(|| ("Unknown", "The member that answers has no contact with a majority".to_owned()))
}

fn to_wire(call: &Call, member: &Member) -> wire::Member {
    let roles = role_names(call, member);
    let unknown_status = status_without_quorum(&call.view, &call.tasks.cluster.raft_status(), member);
    let (status, message) = unknown_status.unwrap_or_else(|| status_and_message(&call.view, member));
    wire::Member {
        server_name: member.name.to_string(),
        url: format!("https://{}", member.announced.api_address),
        database: roles.iter().any(|r| r == "database"),
        status: status.into(),
        fenced: call.view.is_fenced(member.id),
        message,
        architecture: member.announced.architecture.clone(),
        roles,
        failure_domain: match member.failure_domain.as_str() {
            "" => "default".into(),
            domain => domain.to_owned(),
        },
        description: member.description.clone(),
        config: member.config.clone(),
        groups: group_names(call, member),
    }
}

fn group_names(call: &Call, member: &Member) -> Vec<String> {
    let default_group = call.view.is_implicit_default_group(DEFAULT_GROUP).then(|| DEFAULT_GROUP.to_owned());
    default_group.into_iter().chain(member.groups.iter().map(ToString::to_string)).collect()
}

fn find(call: &Call, name: &str) -> Result<Member, Error> {
    let member = call.view.members.values().find(|m| m.name.as_str() == name);
    member.cloned().ok_or_else(|| Error::NotFound("Cluster member".into()))
}

fn compute_etag(member: &Member) -> String {
    etag::of(&(&member.failure_domain, &member.description, &member.config, &member.groups, &member.roles))
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Member> {
    filter.select(call.view.members.values().map(|m| (format!("/1.0/cluster/members/{}", m.name), to_wire(&call, m))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Member> {
    let member = find(&call, &name)?;
    outcome::with_etag(to_wire(&call, &member), &compute_etag(&member))
}

/// Creates a join token. Its secret is not stored, so clients must read the whole token from this response.
pub async fn create_join_token(call: Call, body: wire::MemberName) -> Outcome {
    let name = MemberName::new(body.server_name).map_err(|e| Error::invalid("server_name", e))?;
    let now = clock::now();
    let secret = random_secret();
    let stored_token = Token {
        id: TokenId(new_id(call.local_member_id())),
        secret_hash: token::hash_secret(&secret),
        grant: Grant::Join(name),
        created_at: now,
        expires_at: now.plus_secs(keys::cluster::JOIN_TOKEN_EXPIRY.of(&call.view.config)),
    };
    call.propose(Command::Identity(IdentityCommand::AddToken(stored_token.clone()))).await?;
    call.publish_event("cluster-token-created", "/1.0/cluster/members".into(), None);
    outcome::started(&token_operation::token_operation(&call, &stored_token, Some(&secret)))
}

pub async fn put(call: Call, name: String, body: wire::MemberPut) -> Outcome {
    let member = find(&call, &name)?;
    let groups = body.groups.clone().unwrap_or_default();
    let config = body.config.clone().unwrap_or_default();
    let replaces_all = true;
    update(&call, &member, body, groups, config, replaces_all).await
}

pub async fn patch(call: Call, name: String, body: wire::MemberPut) -> Outcome {
    let member = find(&call, &name)?;
    let current_groups = member.groups.iter().map(ToString::to_string).collect();
    let groups = body.groups.clone().unwrap_or(current_groups);
    let config = spec::config_after_patch(&member.config, body.config.clone().unwrap_or_default());
    let replaces_all = false;
    update(&call, &member, body, groups, config, replaces_all).await
}

async fn update(
    call: &Call,
    member: &Member,
    body: wire::MemberPut,
    groups: Vec<String>,
    config: basalt_types::Map,
    replaces_all: bool,
) -> Outcome {
    call.check_etag(|| compute_etag(member))?;
    spec::check_changed_config(&call.view, keys::member::TABLE, &config, &member.config)?;
    let roles = body.roles.as_deref().map_or_else(|| Ok(member.roles.clone()), parse_assignable_roles)?;
    // As long as the default group has no stored record, it implicitly contains every member. If the request removes
    // the member from the default group, that record must therefore be stored first, which is done below.
    let omits_default_group = call.view.is_implicit_default_group(DEFAULT_GROUP)
        && body
            .groups
            .as_ref()
            .is_some_and(|requested_names| !requested_names.iter().any(|name| name == DEFAULT_GROUP));
    let groups: BTreeSet<GroupName> = groups
        .into_iter()
        // In LXD and Incus every member is in the default group, so clients may list that group in a request.
        .filter(|name| !call.view.is_implicit_default_group(name))
        .map(|g| GroupName::new(g).map_err(|e| Error::invalid("groups", e)))
        .collect::<Result<_, _>>()?;
    let field_value = |new_value: Option<String>, current_value: &str| match new_value {
        Some(text) => text,
        None if replaces_all => String::new(),
        None => current_value.to_owned(),
    };
    let domain = field_value(body.failure_domain, &member.failure_domain);
    let updated_member = Member {
        failure_domain: if domain.is_empty() { "default".to_owned() } else { domain },
        description: field_value(body.description, &member.description),
        groups,
        roles,
        config: config.into_iter().filter(|(_, value)| !value.is_empty()).collect(),
        ..member.clone()
    };
    // Clients send back the roles that they were shown, and the computed roles may have changed since. A difference in
    // computed roles is treated as intended only if the request changes nothing else.
    if let (true, Some(requested_names)) = (updated_member == *member && !omits_default_group, &body.roles)
        && let Some(role) = changed_computed_role(&role_names(call, member), requested_names)
    {
        let why = format!("{role:?} cannot be assigned or removed: the cluster chooses its voters and leader");
        return Err(Error::invalid("roles", why));
    }
    if omits_default_group {
        let Group { name, description, .. } = super::group::find_to_update(call, DEFAULT_GROUP)?;
        let store_default_group = MemberCommand::UpdateGroup { name, description, members: None, config: None };
        call.propose(Command::Member(store_default_group)).await?;
    }
    let update = MemberCommand::Update {
        id: member.id,
        failure_domain: updated_member.failure_domain,
        description: updated_member.description,
        groups: updated_member.groups,
        config: updated_member.config,
        roles: (updated_member.roles != member.roles).then_some(updated_member.roles),
    };
    call.propose(Command::Member(update)).await?;
    call.publish_event("cluster-member-updated", format!("/1.0/cluster/members/{}", member.name), None);
    outcome::done()
}

pub async fn rename(call: Call, name: String, body: wire::MemberName) -> Outcome {
    let member = find(&call, &name)?;
    let new_name = MemberName::new(body.server_name).map_err(|e| Error::invalid("server_name", e))?;
    let location = format!("/1.0/cluster/members/{new_name}");
    call.propose(Command::Member(MemberCommand::Rename { id: member.id, name: new_name })).await?;
    call.publish_event("cluster-member-renamed", location.clone(), None);
    outcome::created(&location)
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let member = find(&call, &name)?;
    let force = call.parameters.force;
    if force {
        // Refuse the removal while instances could still be taken over by other members. Apply makes the same check,
        // but only from feature level 10 on.
        call.view.check_forced_removal(member.id)?;
    }
    call.ports.membership.remove(member.id, force).await?;
    let view_after_removal = call.latest_view();
    for instance in call
        .view
        .instances_on_or_moving_to(member.id)
        .filter(|instance| !view_after_removal.instances.contains_key(&instance.id))
    {
        // Adds an audit record for the instance.
        call.audit_instance_action("deleted-with-member", instance);
    }
    for volume in call.view.volumes.values() {
        if volume.owner == member.id && !view_after_removal.volumes.contains_key(&volume.id) {
            call.audit_volume_action("deleted-with-member", volume);
        }
    }
    call.publish_event("cluster-member-removed", format!("/1.0/cluster/members/{}", member.name), None);
    outcome::done()
}

/// Returns the load of a member, which only that member and the leader know.
pub async fn get_state(call: Call, name: String) -> ObjectResult<wire::MemberState> {
    let member = find(&call, &name)?;
    if member.id != call.local_member_id() && !call.caller.is_from_member {
        return Err(Error::ForwardTo(member.id));
    }
    let telemetry = &call.ports.telemetry;
    let load = telemetry.load(member.id).unwrap_or_default();
    let device_numbers = telemetry.pool_device_numbers();
    let pools = telemetry.pool_space().into_iter().map(|(name, (free, total))| {
        let space = Usage { used: total.saturating_sub(free), total };
        let is_shared = PoolName::new(name.as_str()).is_ok_and(|pool| call.view.is_shared_pool(&pool));
        // Identifies the underlying storage: pools that share their space get the same text.
        let disk = match device_numbers.get(&name) {
            _ if is_shared => format!("pool {name}"),
            Some(device) => format!("device {device} of {}", member.name),
            None => format!("pool {name} of {}", member.name),
        };
        (name, wire::PoolState { space, inodes: Usage::default(), disk })
    });
    outcome::without_etag(wire::MemberState {
        sysinfo: wire::SysInfo {
            uptime: i64::try_from(load.uptime.as_secs()).unwrap_or(i64::MAX),
            load_averages: vec![load.load1],
            total_ram: member.announced.memory_bytes,
            free_ram: load.memory_available,
            logical_cpus: u64::from(member.announced.cpus),
            ..wire::SysInfo::default()
        },
        storage_pools: pools.collect(),
    })
}

/// Evacuates, restores or fences a member.
pub async fn set_state(call: Call, name: String, body: wire::MemberStatePost) -> Outcome {
    // A request with a plan from `plan_state_change` is handled by the leader, where plans are computed.
    if body.plan.is_some() {
        call.forward_to_leader()?;
    }
    let member = find(&call, &name)?;
    match body.action.as_str() {
        fence::ACTION => fence::fence_member(call, member, body.plan.as_deref()).await,
        _ => evacuation::evacuate_or_restore(call, member, &body).await,
    }
}

/// Returns what `set_state` would do with each affected instance, without changing anything.
pub async fn plan_state_change(
    call: Call,
    name: String,
    body: wire::MemberStatePost,
) -> ObjectResult<Vec<basalt_types::migration::Plan>> {
    call.forward_to_leader()?;
    let member = find(&call, &name)?;
    match body.action.as_str() {
        fence::ACTION => fence::plan(call, member).await,
        _ => evacuation::plan(call, member, &body).await,
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::command::WarningCommand;
    use basalt_model::evacuation::{Mode, Order, Task};
    use basalt_model::{NodeId, Timestamp, WarningId, testing};

    use super::*;

    #[test]
    fn the_message_reports_an_unreachable_or_fenced_member() {
        let mut state = ClusterState { feature_level: 2, ..ClusterState::default() };
        let member = testing::member(NodeId(2), "node2");
        assert_eq!(status_and_message(&state, &member), ("Online", "Fully operational".into()));
        let id = WarningId(uuid::Uuid::from_u128(1));
        let at = Timestamp(1);
        let message = "node1 cannot reach 127.0.0.2:8444; heartbeats arrive".to_owned();
        let raise =
            WarningCommand::Raise { id, cause: member.unreachable_warning_cause(), message: message.clone(), at };
        state.apply(&Command::Warning(raise)).unwrap();
        assert_eq!(status_and_message(&state, &member), ("Online", message.clone()));
        let offline = Member { health: Health::Offline { since: at }, ..member.clone() };
        assert_eq!(status_and_message(&state, &offline), ("Offline", message));
        state.apply(&Command::Warning(WarningCommand::Resolve { id, at })).unwrap();
        assert_eq!(status_and_message(&state, &member), ("Online", "Fully operational".into()));
        state.failover.fenced_members.insert(member.id, Timestamp(2_000_000));
        let (status, message) = status_and_message(&state, &offline);
        assert!(status == "Offline" && message.starts_with("No heartbeat since 1970-"), "{message}");
        assert!(message.ends_with("; fenced at 1970-01-01T00:00:02Z"), "{message}");
    }

    #[test]
    fn without_a_majority_other_members_are_not_known_to_be_online() {
        let state = ClusterState::default();
        let status = |number, stale, silence: Option<u64>| {
            let raft_status = RaftStatus {
                local_id: NodeId(1),
                leader: None,
                term: 1,
                voters: Vec::new(),
                learners: Vec::new(),
                since_leader_contact: silence.map(Duration::from_secs),
                is_view_stale: stale,
                last_log_index: 0,
                applied_index: basalt_model::Version(0),
            };
            status_without_quorum(&state, &raft_status, &testing::member(NodeId(number), "n")).map(|(status, _)| status)
        };
        assert_eq!([status(2, true, Some(20)), status(2, true, None)], [Some("Unknown"); 2]);
        assert_eq!([status(1, true, None), status(2, true, Some(1)), status(2, false, None)], [None; 3]);
    }

    #[test]
    fn the_message_says_whether_an_evacuation_is_done() {
        let state = ClusterState::default();
        let order = Order { task: Task::Evacuate(Mode::PerInstance), ordered_at: Timestamp(1) };
        let member = testing::member(NodeId(2), "node2");
        let shown = |order| {
            status_and_message(&state, &Member { duty: Duty::Evacuated, evacuation_order: order, ..member.clone() })
        };
        assert_eq!(shown(Some(order)), ("Evacuated", "Its instances are still being moved or stopped".into()));
        assert_eq!(shown(None), ("Evacuated", "Unavailable due to maintenance".into()));
    }
}
