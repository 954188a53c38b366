//! All commands.

use basalt_model::command::{ClusterCommand, Init};
use basalt_model::network::check::NORTHBOUND_KEY;
use basalt_model::secrets::Secrets;
use basalt_model::{ClusterState, Command, NodeId, Timestamp};
use uuid::Uuid;

use crate::apply::instances::{instance_command, move_command, snapshot_command};
use crate::apply::members::{identity_command, member_command};
use crate::apply::networks::{beside_command, network_command, set_command, zone_command};
use crate::apply::objects::{image_command, other_command, profile_command, warning_command};
use crate::apply::values::{expect, member, member_name};

/// One command to be, as bytes: the first picks the variant, the rest its fields. Shrinks well.
pub(crate) type Op = [u8; 6];

pub(crate) const OPS: u8 = 80;

/// The command that `op` stands for in `state`. Counters that a proposer would read are mostly read right.
pub(crate) fn command(state: &ClusterState, op: Op, now: u64) -> Command {
    let [kind, a, b, c, d, e] = op;
    let at = Timestamp(now);
    match kind % OPS {
        0 => Command::Cluster(ClusterCommand::Init(Box::new(Init {
            cluster_id: Uuid::from_u128(7),
            secrets: Secrets::default(),
            member: member(NodeId(1), member_name(a), b),
            at,
        }))),
        1 => Command::Cluster(ClusterCommand::SetConfig {
            changes: [
                ("user.x".to_owned(), (a % 2 == 0).then(|| a.to_string())),
                (NORTHBOUND_KEY.to_owned(), (c % 4 != 0).then(|| "unix:/nb".to_owned())),
            ]
            .into(),
            expected_generation: expect(b),
        }),
        2 if b % 4 == 0 => {
            Command::Cluster(ClusterCommand::SetApiCertificate { certificate: a.to_string(), key: c.to_string() })
        }
        2 => Command::Cluster(ClusterCommand::RaiseFeatureLevel { level: u32::from(a % 3) }),
        kind @ 3..=13 => Command::Member(member_command(state, kind, [a, b, c, d, e], at)),
        kind @ 14..=20 => Command::Identity(identity_command(kind, [a, b, c, d], at)),
        kind @ 21..=31 => Command::Instance(instance_command(state, kind, [a, b, c, d, e], at)),
        kind @ 32..=38 => Command::Image(image_command(state, kind, [a, b, c])),
        kind @ 78.. => Command::AddressSet(set_command(state, kind, [a, b, c, d, e])),
        kind @ 74.. => Command::Zone(zone_command(state, kind, [a, b, c, d, e])),
        kind @ 68.. => beside_command(state, kind, [a, b, c, d, e]),
        kind @ 62.. => Command::Network(network_command(state, kind, [a, b, c, d, e])),
        60.. => Command::Warning(warning_command([a, b, c, d], at)),
        kind @ 57..=59 => Command::Instance(move_command(state, kind, [a, b, c, d, e], at)),
        kind @ 51.. => snapshot_command(state, kind, [a, b, c, d, e], at),
        kind @ 39..=42 => Command::Profile(profile_command(kind, [a, b, c, d, e])),
        kind => other_command(kind, [a, b, c, d]),
    }
}
