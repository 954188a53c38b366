//! Random commands against the state machine. Names and ids come from small pools, so that commands collide, repeat
//! themselves, name what is gone and come too late.
//!
//! After each one: the invariants hold, a refusal has changed nothing, a second replica agrees to the byte, what is
//! stored can be read back, and no counter has gone backwards.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]
#![allow(clippy::manual_is_multiple_of, reason = "bytes are cut into fields by their remainders")]

mod commands;
mod failover;
mod history;
mod instances;
mod members;
mod networks;
mod objects;
mod states;
mod values;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::command::{
    AclCommand, AddressSetCommand, ImageCommand, InstanceCommand, NetworkCommand, ProjectCommand, VolumeCommand,
};
use basalt_model::image::Image;
use basalt_model::instance::{Intent, Origin, StopMode};
use basalt_model::level::LEVEL_9;
use basalt_model::quota::{self, Resource};
use basalt_model::{ClusterState, Command, InstanceId, Timestamp, invariant};
use proptest::prelude::*;
use uuid::Uuid;

use crate::apply::commands::{OPS, Op, command};
use crate::apply::history::History;
use crate::apply::instances::refreshing;
use crate::apply::states::{begun, divided, inhabited, paired, stocked, supplied, watched};
use crate::apply::values::instance;

fn encode(state: &ClusterState) -> Vec<u8> {
    rmp_serde::to_vec_named(state).unwrap()
}

/// Images, what is made from them, and projects.
fn imaging() -> impl Strategy<Value = Op> {
    let rest = any::<[u8; 5]>();
    prop_oneof![(32u8..39, rest), (32u8..39, rest), (21u8..24, rest), (43u8..45, rest)]
        .prop_map(|(kind, [a, b, c, d, e])| [kind, a, b, c, d, e])
}

/// Profiles, projects, networks and what is beside them.
fn networking() -> impl Strategy<Value = Op> {
    let rest = any::<[u8; 5]>();
    prop_oneof![(21u8..26, rest), (39u8..48, rest), (62u8..74, rest), (63u8..71, rest), (74u8..80, rest)]
        .prop_map(|(kind, [a, b, c, d, e])| [kind, a, b, c, d, e])
}

/// Applies `ops` to two replicas and holds everything against them.
fn run(state: ClusterState, ops: &[Op]) -> Result<(), TestCaseError> {
    run_as(state, ops, command)
}

/// The same with the commands that `command` makes of them.
fn run_as(
    mut state: ClusterState,
    ops: &[Op],
    command: fn(&ClusterState, Op, u64) -> Command,
) -> Result<(), TestCaseError> {
    let mut other = state.clone();
    let mut history = History::default();
    history.check(&ClusterState::default(), &state)?;
    let mut bytes = encode(&state);
    for (now, op) in ops.iter().enumerate() {
        let command = command(&state, *op, now as u64 + 10);
        let before = state.clone();
        let verdict = state.apply(&command);
        prop_assert_eq!(&verdict, &other.apply(&command), "two replicas disagree on {:?}", command);
        let after = encode(&state);
        prop_assert_eq!(&after, &encode(&other), "two replicas differ after {:?}", command);
        if verdict.is_err() {
            prop_assert_eq!(&after, &bytes, "refused, but changed: {:?}", command);
        }
        let logged = Command::decode(&rmp_serde::to_vec_named(&command).unwrap()).unwrap();
        prop_assert_eq!(&logged, &command);
        // Most commands are refused, and the previous round has checked this state.
        if now > 0 && after == bytes && state == before && other == state {
            continue;
        }
        prop_assert_eq!(invariant::check(&state), Vec::<String>::new(), "after {:?}", command);
        // The invariant tolerates an excess, which for these only a recovery may cause.
        for shares in state.projects.values().map(|project| quota::limits_and_use(&state, project)) {
            for resource in [Resource::Containers, Resource::Cpu, Resource::Instances, Resource::Networks] {
                let share = shares[&resource];
                prop_assert!(share.limit.is_none_or(|limit| share.used <= limit), "{:?} after {:?}", resource, command);
            }
        }
        history.check(&before, &state)?;
        // From here on the second replica is one that was restored from a snapshot.
        other = ClusterState::decode(&after).unwrap();
        prop_assert_eq!(&other, &state);
        bytes = after;
    }
    Ok(())
}

/// A quarter of the usual number of cases, which is 256 unless `PROPTEST_CASES` is set: each is long.
fn config() -> ProptestConfig {
    let usual = ProptestConfig::default();
    ProptestConfig { cases: usual.cases.div_ceil(4), ..usual }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn any_commands_keep_the_state_whole(ops in prop::collection::vec(any::<Op>(), 1..150)) {
        run(inhabited(), &ops)?;
    }

    /// The same with the commands about networks only, of two projects.
    #[test]
    fn networks_of_projects_stay_whole(ops in prop::collection::vec(networking(), 1..150)) {
        run(divided("features.networks"), &ops)?;
    }

    /// The same with the commands about images, of two projects.
    #[test]
    fn images_of_projects_stay_whole(ops in prop::collection::vec(imaging(), 1..150)) {
        run(stocked(), &ops)?;
    }

    /// The same with the commands about members and instances only: deeper into their collisions.
    #[test]
    fn members_and_instances_stay_whole(ops in prop::collection::vec(
        prop_oneof![
            (21u8..32, any::<[u8; 5]>()), (21u8..32, any::<[u8; 5]>()), (51u8..60, any::<[u8; 5]>()), (3u8..15, any::<[u8; 5]>()), (32u8..43, any::<[u8; 5]>())
        ].prop_map(|(kind, [a, b, c, d, e])| [kind, a, b, c, d, e]), 1..200,
    )) {
        run(inhabited(), &ops)?;
    }

    /// The same with the commands about instances only, where a rebuild keeps the old root file system until
    /// it is done.
    #[test]
    fn rebuilt_instances_stay_whole(ops in prop::collection::vec(
        prop_oneof![(21u8..32, any::<[u8; 5]>()), (51u8..60, any::<[u8; 5]>()), (58u8..59, any::<[u8; 5]>())]
            .prop_map(|(kind, [a, b, c, d, e])| [kind, a, b, c, d, e]), 1..200,
    )) {
        run(ClusterState { feature_level: LEVEL_9, ..inhabited() }, &ops)?;
    }

    /// The same where they are refreshed instead.
    #[test]
    fn refreshed_instances_stay_whole(ops in prop::collection::vec(
        prop_oneof![(26u8..28, any::<[u8; 5]>()), (51u8..59, any::<[u8; 5]>()), (58u8..59, any::<[u8; 5]>())]
            .prop_map(|(kind, [a, b, c, d, e])| [kind, a, b, c, d, e]), 1..200,
    )) {
        run_as(paired(), &ops, refreshing)?;
    }

    /// The same with storage volumes, half of the commands.
    #[test]
    fn volumes_stay_whole(ops in prop::collection::vec(any::<Op>(), 1..200)) {
        run_as(supplied(), &ops, volumes::any_command)?;
    }

    /// The same with members that are lost, and others that take over, half of the commands.
    #[test]
    fn instances_of_lost_members_stay_whole(ops in prop::collection::vec(any::<Op>(), 1..200)) {
        run_as(watched(), &ops, failover::any_command)?;
    }
}

/// Each of them is made in the project now and then, too.
#[test]
fn projects_come_to_networks_of_their_own() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut made = BTreeMap::from([("network", 0), ("list", 0), ("set", 0), ("peer", 0)]);
    for _ in 0..500 {
        let ops = prop::collection::vec(networking(), 150).new_tree(&mut runner).unwrap().current();
        let mut state = divided("features.networks");
        for (now, op) in ops.iter().enumerate() {
            let command = command(&state, *op, now as u64 + 10);
            if state.apply(&command).is_err() {
                continue;
            }
            let (what, project) = match &command {
                Command::Network(NetworkCommand::Add(network)) => ("network", &network.project),
                Command::Network(NetworkCommand::PutPeer { network, .. }) => ("peer", &network.project),
                Command::Acl(AclCommand::Put { acl, .. }) => ("list", &acl.project),
                Command::AddressSet(AddressSetCommand::Put { set, .. }) => ("set", &set.project),
                _ => continue,
            };
            *made.entry(what).or_default() += u32::from(!project.is_default());
        }
        if made.values().all(|often| *often > 3) {
            break;
        }
    }
    assert!(made.values().all(|often| *often > 3), "{made:?}");
}

/// The same for images: exclusive to a project, sharing files with other projects, and moved along with a renamed
/// project.
#[test]
fn projects_come_to_images_of_their_own() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut made = BTreeMap::from([("alone", 0), ("shared", 0), ("alias", 0), ("instance", 0), ("renamed", 0)]);
    for _ in 0..500 {
        let ops = prop::collection::vec(imaging(), 150).new_tree(&mut runner).unwrap().current();
        let mut state = stocked();
        for (now, op) in ops.iter().enumerate() {
            let command = command(&state, *op, now as u64 + 10);
            let before = state.clone();
            if state.apply(&command).is_err() {
                continue;
            }
            let own = |image: &Image| !image.project.is_default();
            let what = match &command {
                Command::Image(ImageCommand::Add(image)) if own(image) => {
                    if before.image_with_fingerprint(&image.fingerprint).is_some() { "shared" } else { "alone" }
                }
                Command::Image(ImageCommand::SetAlias { alias, .. }) if !alias.project.is_default() => "alias",
                Command::Instance(InstanceCommand::Create(instance)) => match &instance.spec.origin {
                    Origin::Image(_) if !state.image_project(&instance.project).is_default() => "instance",
                    _ => continue,
                },
                Command::Project(ProjectCommand::Rename { to, .. }) if state.images_of(to).next().is_some() => {
                    "renamed"
                }
                _ => continue,
            };
            *made.entry(what).or_default() += 1;
        }
        if made.values().all(|often| *often > 3) {
            break;
        }
    }
    assert!(made.values().all(|often| *often > 3), "{made:?}");
}

/// The same of storage volumes: each command, each end of their work, and devices that followed a volume.
#[test]
fn volumes_come_to_everything() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut kinds = BTreeSet::new();
    let mut ends = BTreeSet::new();
    let mut followed = 0;
    for _ in 0..2000 {
        let ops = prop::collection::vec(any::<Op>(), 150).new_tree(&mut runner).unwrap().current();
        let mut state = supplied();
        for (now, op) in ops.iter().enumerate() {
            let command = volumes::any_command(&state, *op, now as u64 + 10);
            let before = state.clone();
            if state.apply(&command).is_err() {
                continue;
            }
            match &command {
                Command::Volume(VolumeCommand::Report { report, .. }) => {
                    ends.insert(format!("{report:?}").split(|c: char| !c.is_alphanumeric()).next().unwrap().to_owned());
                }
                Command::Volume(_) | Command::Instance(InstanceCommand::Import { .. }) => {}
                _ => continue,
            }
            kinds.insert(kind(&command));
            let sources = |state: &ClusterState| {
                let devices = state.instances.values().filter_map(|i| i.spec.devices.get("data").cloned());
                devices.collect::<Vec<_>>()
            };
            followed += u32::from(sources(&before) != sources(&state) && kind(&command) != "Instance::Import");
        }
        if (kinds.len(), ends.len()) == (10, 7) && followed > 3 {
            break;
        }
    }
    assert_eq!((kinds.len(), ends.len()), (10, 7), "{kinds:#?} {ends:#?}");
    assert!(followed > 3, "{followed}");
}

/// The same of failover: each command, and snapshots that are lost with a member.
#[test]
fn members_come_to_take_over() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut kinds = BTreeSet::new();
    let mut lost = 0;
    for _ in 0..2000 {
        let ops = prop::collection::vec(any::<Op>(), 150).new_tree(&mut runner).unwrap().current();
        let mut state = watched();
        for (now, op) in ops.iter().enumerate() {
            let command = failover::any_command(&state, *op, now as u64 + 10);
            let before = state.snapshots.len();
            if state.apply(&command).is_ok() && matches!(command, Command::Failover(_)) {
                kinds.insert(kind(&command));
                lost += before - state.snapshots.len();
            }
        }
        if kinds.len() == 5 && lost > 3 {
            break;
        }
    }
    assert!(kinds.len() == 5 && lost > 3, "{kinds:?}, {lost} snapshots");
}

/// What a command is, without what it is about.
fn kind(command: &Command) -> String {
    let text = format!("{command:?}");
    text.split(|c: char| !c.is_alphanumeric()).take(2).collect::<Vec<_>>().join("::")
}

/// The generator is worth nothing if its commands are all refused.
#[test]
fn every_kind_of_command_is_accepted_now_and_then() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut accepted = BTreeSet::new();
    // All but Init, which is accepted once, before the run.
    let all = 93;
    for _ in 0..4000 {
        let ops = prop::collection::vec(any::<Op>(), 150).new_tree(&mut runner).unwrap().current();
        // The other tests check the invariants after each command.
        let mut state = inhabited();
        for (now, op) in ops.iter().enumerate() {
            let command = command(&state, *op, now as u64 + 10);
            if state.apply(&command).is_ok() {
                accepted.insert(kind(&command));
            }
        }
        if accepted.len() == all {
            break;
        }
    }
    assert_eq!(accepted.len(), all, "{accepted:#?}");
}

#[test]
fn nothing_is_accepted_before_the_cluster_has_begun() {
    for kind in 1..OPS {
        let mut state = ClusterState::default();
        let command = command(&state, [kind, 1, 1, 1, 1, 1], 5);
        assert!(state.apply(&command).is_err(), "{command:?}");
        assert_eq!(state, ClusterState::default());
    }
}

/// A creation whose first try got through, against all odds, once more after the deletion.
#[test]
fn an_instance_does_not_come_back_from_the_dead() {
    let mut state = begun();
    let create = |state: &ClusterState, id: u128| {
        let mut fresh = instance(state, [0, 0, 0, 1, 2]);
        fresh.id = InstanceId(Uuid::from_u128(id));
        Command::Instance(InstanceCommand::Create(Box::new(fresh)))
    };
    let delete = |id: u128| {
        let id = InstanceId(Uuid::from_u128(id));
        let stop = StopMode::default();
        let intent = Intent::Deleted;
        Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop_mode: stop, at: Timestamp(1) })
    };
    for id in 0..1100 {
        let create = create(&state, id);
        state.apply(&create).unwrap();
        state.apply(&create).unwrap();
        state.apply(&delete(id)).unwrap();
        assert!(state.apply(&create).is_err());
    }
    assert_eq!((state.instances.len(), state.instance_tombstones.len()), (0, 1024));
}
