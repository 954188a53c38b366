//! Commands about images, profiles, projects, pools and warnings.

use std::collections::BTreeMap;

use basalt_model::command::{
    ImageCommand, NetworkCommand, PoolCommand, ProfileCommand, ProjectCommand, WarningCommand,
};
use basalt_model::image::{Alias, Format, Image};
use basalt_model::instance::Kind;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::pool::{Pool, PoolKind, PoolStatus};
use basalt_model::profile::Profile;
use basalt_model::project::Project;
use basalt_model::warning::{self, WarningKey};
use basalt_model::{AliasKey, ClusterState, Command, Generation, InProject, Timestamp, WarningId};
use uuid::Uuid;

use crate::apply::values::{
    alias, bounds, config, device, devices, expect, fingerprint, network, node, owner, pick, pool, profile, project,
};

pub(crate) fn image_command(state: &ClusterState, kind: u8, [a, b, c]: [u8; 3]) -> ImageCommand {
    let project = if a % 64 == 63 { project(b) } else { owner(state, "features.images", a % 8 >= 4) };
    let fingerprint = fingerprint(a);
    let image = InProject { project: project.clone(), name: fingerprint.clone() };
    let named = |name| AliasKey { project: project.clone(), name };
    match kind {
        32 => ImageCommand::Add(Box::new(Image {
            project,
            fingerprint,
            kind: Kind::Container,
            architecture: "x86_64".into(),
            format: if c % 16 == 15 { Format::Split } else { Format::Unified },
            filename: String::new(),
            size: 1,
            public: false,
            properties: BTreeMap::new(),
            created_at: Timestamp(1),
            uploaded_at: Timestamp(1),
            expires_at: Timestamp::NEVER,
            last_used_at: Timestamp::NEVER,
            holders: [node(b), node(c)].into(),
            cached: c % 2 == 0,
            auto_update: false,
            update_source: None,
            tenant_project: None,
            profiles: None,
        })),
        33 if c % 4 == 0 => ImageCommand::Expire { image, unused_since: Timestamp(u64::from(b)) },
        33 => ImageCommand::Remove(image),
        34 => ImageCommand::AddHolder { fingerprint, node: node(b) },
        35 => ImageCommand::DropHolder { fingerprint, node: node(b) },
        36 => ImageCommand::SetAlias {
            alias: Alias { project, name: alias(b), description: String::new(), target: fingerprint },
            replace: c % 2 == 0,
        },
        37 if c % 4 == 0 => ImageCommand::RemoveAlias(named(alias(b))),
        37 => ImageCommand::RenameAlias { name: named(alias(b)), to: alias(c / 2) },
        _ => ImageCommand::Update { image, public: true, expires_at: Timestamp::NEVER, properties: BTreeMap::new() },
    }
}

pub(crate) fn profile_command(kind: u8, [a, b, c, d, e]: [u8; 5]) -> ProfileCommand {
    let project = project(a);
    let name = profile(b);
    match kind {
        39 => ProfileCommand::Add(Profile {
            project,
            name,
            description: String::new(),
            config: config(c),
            devices: devices(d),
            generation: Generation(9),
        }),
        40 => ProfileCommand::Update {
            project,
            name,
            expected_generation: expect(e),
            description: String::new(),
            config: config(c),
            devices: devices(d),
        },
        41 => ProfileCommand::Rename { project, name, to: profile(c) },
        _ => ProfileCommand::Remove { project, name },
    }
}

pub(crate) fn warning_command([a, b, c, d]: [u8; 4], at: Timestamp) -> WarningCommand {
    let id = WarningId(Uuid::from_u128(u128::from(a % 4)));
    match d % 4 {
        0 | 1 => WarningCommand::Raise {
            id,
            cause: WarningKey {
                kind: *pick(&[warning::Kind::OfflineMember, warning::Kind::PoolFilling], b),
                project: None,
                entity: (b / 2 % 2).to_string(),
                node: None,
            },
            message: (c % 2).to_string(),
            at,
        },
        2 if b % 2 == 0 => WarningCommand::Remove(id),
        2 => WarningCommand::Resolve { id, at },
        _ => WarningCommand::SetStatus {
            id,
            status: *pick(&[warning::Status::New, warning::Status::Acknowledged, warning::Status::Resolved], b),
        },
    }
}

pub(crate) fn other_command(kind: u8, [a, b, c, d]: [u8; 4]) -> Command {
    let subnet = device(&[("ipv4.address", *pick(&["10.1.0.1/24", "10.1.0.9/16", "10.2.0.1/24", "none", "x"], c))]);
    match kind {
        43 if b % 4 != 0 => Command::Project(ProjectCommand::Add(Project {
            name: project(a),
            description: String::new(),
            config: bounds(d),
            created_at: Timestamp(1),
            generation: Generation(9),
            traffic_excess: None,
        })),
        43 => Command::Project(ProjectCommand::Update {
            name: project(a),
            expected_generation: expect(c),
            description: "x".into(),
            config: bounds(d),
        }),
        44 if b % 2 == 0 => Command::Project(ProjectCommand::Remove(project(a))),
        44 => Command::Project(ProjectCommand::Rename { name: project(a), to: project(c) }),
        45 => Command::Network(NetworkCommand::Add(Network {
            config: subnet,
            generation: Generation(9),
            ovn_number: 77,
            ..Network::new(network(a), NetworkKind::Bridge)
        })),
        46 => {
            let mut config = subnet;
            if d % 4 == 0 {
                config.insert("security.acls".into(), pick(&["web", "db", "web,db"], a).to_string());
            }
            let name = InProject::in_default(network(a));
            let expect = expect(b);
            let description = String::new();
            Command::Network(NetworkCommand::Update { name, expected_generation: expect, description, config })
        }
        47 if b % 2 == 0 => Command::Network(NetworkCommand::Remove(InProject::in_default(network(a)))),
        47 => Command::Network(NetworkCommand::Rename { name: InProject::in_default(network(a)), to: network(c) }),
        48 => Command::Pool(PoolCommand::Add(Pool {
            name: pool(a),
            kind: PoolKind::Dir,
            description: String::new(),
            config: BTreeMap::new(),
            member_config: if b % 4 == 0 { [(node(c), BTreeMap::new())].into() } else { BTreeMap::new() },
            status: if b % 4 == 1 { [(node(c), PoolStatus::Ready { total_bytes: 1 })].into() } else { BTreeMap::new() },
            generation: Generation(9),
        })),
        49 if d % 4 == 0 => Command::Pool(PoolCommand::Remove(pool(a))),
        49 => Command::Pool(PoolCommand::Status {
            name: pool(a),
            node: node(b),
            status: if c % 2 == 0 {
                PoolStatus::Ready { total_bytes: 1 }
            } else {
                PoolStatus::Failed { reason: "x".into() }
            },
        }),
        _ if d % 2 == 0 => {
            Command::Pool(PoolCommand::SetMemberConfig { name: pool(a), node: node(b), config: BTreeMap::new() })
        }
        _ => Command::Pool(PoolCommand::Update {
            name: pool(a),
            expected_generation: expect(b),
            description: String::new(),
            config: BTreeMap::new(),
        }),
    }
}
