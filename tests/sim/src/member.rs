//! Members that join the cluster, and those that are lost.

use std::collections::BTreeSet;

use basalt_model::command::{IdentityCommand, MemberCommand};
use basalt_model::identity::{Grant, Token};
use basalt_model::member::Member;
use basalt_model::{Command, NodeId, Timestamp, TokenId, testing};

use super::node::{AgentState, Node};
use super::world::World;

/// A joining host: 4 CPUs, 4 GiB, in one of two failure domains.
pub(super) fn member(id: NodeId) -> Member {
    let mut member = testing::member(id, &format!("node{id}"));
    member.failure_domain = format!("d{}", id.0 % 2);
    member.announced.cpus = 4;
    member.announced.memory_bytes = 4 << 30;
    member.announced.engine_versions = testing::map(&[("container", "sim")]);
    member
}

/// Lets a member join at once, for the initial cluster.
pub(super) fn join(world: &mut World) {
    let id = NodeId(world.log.head().next_node_id);
    let (token, joined) = join_commands(id, Timestamp(1));
    for command in [token, joined] {
        world.log.commit(command);
    }
    world.nodes.insert(id, Node::new(id));
}

/// The token for a new member, and its redemption.
pub(super) fn join_commands(id: NodeId, at: Timestamp) -> (Command, Command) {
    let token = TokenId(uuid::Uuid::from_u128(u128::from(id.0)));
    let secret_hash = testing::fingerprint("f");
    let member = member(id);
    let granted = Token {
        id: token,
        secret_hash: secret_hash.clone(),
        grant: Grant::Join(member.name.clone()),
        created_at: at,
        expires_at: Timestamp::NEVER,
    };
    let join = MemberCommand::Join { token, secret_hash, member: Box::new(member), at };
    (Command::Identity(IdentityCommand::AddToken(granted)), Command::Member(join))
}

/// Members whose host is lost, but which are not yet removed.
pub(super) fn lost(world: &World) -> BTreeSet<NodeId> {
    let members = world.log.head().members.keys();
    members.filter(|id| world.nodes.get(id).is_some_and(|n| n.state == AgentState::Gone)).copied().collect()
}
