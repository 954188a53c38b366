//! Commands about members, and about who may do what.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::command::{IdentityCommand, MemberCommand};
use basalt_model::evacuation::{Mode, Order, Task};
use basalt_model::identity::{Certificate, CertificateKind, Grant, Token};
use basalt_model::member::{Duty, Group, Health, Role};
use basalt_model::{ClusterState, NodeId, ProjectName, Timestamp};

use crate::apply::values::{announcement, fingerprint, group, member, member_name, node, pick, project, token_id};

pub(crate) fn member_command(state: &ClusterState, kind: u8, [a, b, c, d, e]: [u8; 5], at: Timestamp) -> MemberCommand {
    let id = node(a);
    let name = group(b);
    match kind {
        3 | 13 => {
            let uses_issued_token = b % 8 != 0;
            let token = if uses_issued_token { state.tokens.values().nth(usize::from(a % 2)) } else { None };
            let name = match token.map(|t| &t.grant) {
                Some(Grant::Join(name)) if c % 8 != 0 => name.clone(),
                Some(Grant::Join(_) | Grant::Trust { .. }) | None => member_name(c),
            };
            let id = if d % 8 == 0 { node(d) } else { NodeId(state.next_node_id) };
            MemberCommand::Join {
                token: token.map_or(token_id(a), |t| t.id),
                secret_hash: token.map_or(fingerprint(a), |t| t.secret_hash.clone()),
                member: Box::new(member(id, name, e)),
                at,
            }
        }
        4 => MemberCommand::Announce { id, announcement: Box::new(announcement(u64::from(a), u32::from(b % 3))) },
        5 => MemberCommand::Update {
            id,
            failure_domain: "d".into(),
            description: String::new(),
            groups: [group(b), group(c)].into(),
            config: BTreeMap::new(),
            roles: (d % 2 == 0).then(|| Role::ALL.into_iter().take(usize::from(d % 3)).collect()),
        },
        6 => MemberCommand::Rename { id, name: member_name(b) },
        7 if d % 2 == 0 => {
            let task =
                if b % 3 == 0 { Task::Evacuate(*pick(&[Mode::PerInstance, Mode::Force], c)) } else { Task::Restore };
            MemberCommand::OrderEvacuationOrRestore {
                id,
                order: Order { task, ordered_at: at },
                planned_members: Default::default(),
            }
        }
        8 if d % 4 == 0 => {
            let held = state.members.get(&id).and_then(|m| m.evacuation_order);
            MemberCommand::OrderDone { id, ordered_at: held.map_or(at, |order| order.ordered_at) }
        }
        7 => MemberCommand::SetDuty { id, duty: if b % 3 == 0 { Duty::Evacuated } else { Duty::Active } },
        8 => MemberCommand::SetHealth {
            id,
            health: if b % 2 == 0 { Health::Online } else { Health::Offline { since: at } },
        },
        9 => MemberCommand::Remove { id, force: b % 2 == 0 },
        10 => MemberCommand::AddGroup(Group { name, description: String::new(), config: Default::default() }),
        11 if a % 2 == 0 => MemberCommand::RenameGroup { name, to: group(c) },
        11 => MemberCommand::UpdateGroup {
            name,
            description: "x".into(),
            members: (c % 2 == 0).then(|| [member_name(c), member_name(d)].into()),
            config: None,
        },
        _ => MemberCommand::RemoveGroup(name),
    }
}

pub(crate) fn identity_command(kind: u8, [a, b, c, d]: [u8; 4], at: Timestamp) -> IdentityCommand {
    let projects: BTreeSet<ProjectName> = [project(c), project(d)].into();
    let certificate = Certificate {
        fingerprint: fingerprint(a),
        name: "client".into(),
        kind: CertificateKind::Client,
        certificate: String::new(),
        restricted: b % 2 == 0,
        projects: projects.clone(),
        description: String::new(),
    };
    match kind {
        14 | 20 => IdentityCommand::AddToken(Token {
            id: token_id(a),
            secret_hash: fingerprint(a),
            grant: match b % 3 {
                0 => Grant::Trust { name: "t".into(), kind: CertificateKind::Client, restricted: true, projects },
                _ => Grant::Join(member_name(c)),
            },
            created_at: at,
            expires_at: if d % 2 == 0 { Timestamp::NEVER } else { Timestamp(at.0 + u64::from(d % 32)) },
        }),
        15 => IdentityCommand::RevokeToken(token_id(a)),
        16 => IdentityCommand::RedeemTrust {
            token: token_id(a),
            secret_hash: fingerprint(a),
            certificate: Box::new(Certificate { fingerprint: fingerprint(b), ..certificate }),
            at,
        },
        17 => IdentityCommand::AddCertificate(certificate),
        18 if b % 2 == 0 => IdentityCommand::UpdateCertificate(certificate),
        18 if b % 4 == 1 => IdentityCommand::ReplaceCertificate {
            old_fingerprint: fingerprint(a),
            new_fingerprint: fingerprint(c),
            certificate: "new".into(),
        },
        18 => IdentityCommand::RemoveCertificate(fingerprint(a)),
        _ => IdentityCommand::DropExpired { at },
    }
}
