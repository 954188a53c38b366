//! Records that hold the name of a renamed object.

use basalt_model::acl::Acl;
use basalt_model::backup::{Backup, Options, Subject};
use basalt_model::command::{
    AclCommand, Expect, InstanceCommand, MemberCommand, NetworkCommand, ProfileCommand, VolumeCommand,
};
use basalt_model::instance::{MovePlan, Spec};
use basalt_model::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use basalt_model::member::Group;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::snapshot::Stage;
use basalt_model::target::PlacementTarget;
use basalt_model::{
    AclName, BackupName, Command, GroupName, InstanceName, MemberName, NetworkName, ProfileName, ProjectName,
    Timestamp, VolumeName, testing,
};

use crate::records::world::{A, B, World, id, landed, shot};

/// Returns a cluster at each feature level, with the name that records hold after `old` has become `new`.
fn worlds() -> [(World, &'static str); 2] {
    [(LEVEL_9, "old"), (LEVEL_10, "new")].map(|(level, expected)| {
        let mut world = World::new();
        world.0.feature_level = level;
        (world, expected)
    })
}

#[test]
fn projects_and_targets_follow_a_group() {
    const KEY: &str = "restricted.cluster.groups";
    let group = |name: &str| GroupName::new(name).unwrap();
    let project = ProjectName::default_project();
    for (mut world, expected) in worlds() {
        world.ok(Command::Member(MemberCommand::AddGroup(Group {
            name: group("old"),
            description: String::new(),
            config: testing::map(&[]),
        })));
        world.0.projects.get_mut(&project).unwrap().config.insert(KEY.into(), "older,old".into());
        world.0.instances.get_mut(&id("a")).unwrap().placement_target = PlacementTarget::Group(group("old"));
        world.ok(Command::Member(MemberCommand::RenameGroup { name: group("old"), to: group("new") }));
        assert_eq!(world.0.projects.get(&project).unwrap().config[KEY], format!("older,{expected}"));
        assert_eq!(world.get("a").placement_target, PlacementTarget::Group(group(expected)));
    }
}

#[test]
fn targets_follow_a_member() {
    let member = |name: &str| MemberName::new(name).unwrap();
    for (mut world, expected) in worlds() {
        world.ok(Command::Member(MemberCommand::Rename { id: A, name: member("old") }));
        world.0.instances.get_mut(&id("a")).unwrap().placement_target = PlacementTarget::Member(member("old"));
        world.ok(Command::Member(MemberCommand::Rename { id: A, name: member("new") }));
        assert_eq!(world.get("a").placement_target, PlacementTarget::Member(member(expected)));
    }
}

#[test]
fn images_and_moves_follow_a_profile() {
    let profile = |name: &str| ProfileName::new(name).unwrap();
    for (mut world, expected) in worlds() {
        world.ok(Command::Profile(ProfileCommand::Add(testing::profile("old"))));
        let mut image = testing::image("a");
        (image.profiles, image.holders) = (Some(vec![profile("old")]), [A].into());
        world.0.images.insert(image.id(), image.clone());
        let mut plan = world.plan();
        plan.spec.profiles.push(profile("old"));
        world.ok(world.relocate(B, plan));
        let project = ProjectName::default_project();
        world.ok(Command::Profile(ProfileCommand::Rename { project, name: profile("old"), to: profile("new") }));
        assert_eq!(world.0.images.get(&image.id()).unwrap().profiles, Some(vec![profile(expected)]));
        assert_eq!(
            world.get("a").placement.current_move().unwrap().plan.spec.profiles.last(),
            Some(&profile(expected))
        );
    }
}

#[test]
fn a_renamed_instance_is_new_to_cloud_init() {
    const KEY: &str = "volatile.cloud-init.instance-id";
    for moves in [false, true] {
        for (mut world, expected) in worlds() {
            world.0.instances.get_mut(&id("a")).unwrap().spec.config.insert(KEY.into(), "old".into());
            let name = InstanceName::new("b").unwrap();
            if moves {
                world.ok(world.relocate(B, MovePlan { name, ..world.plan() }));
                world.ok(landed(2));
            } else {
                world.ok(Command::Instance(InstanceCommand::Rename { id: id("a"), name }));
            }
            assert_eq!(world.get("a").spec.config.get(KEY).map_or("new", String::as_str), expected, "{moves}");
        }
    }
}

/// Like [`worlds`], for the records that follow from level 11.
fn later_worlds() -> [(World, &'static str); 2] {
    [(LEVEL_10, "old"), (LEVEL_11, "new")].map(|(level, expected)| {
        let mut world = World::new();
        world.0.feature_level = level;
        (world, expected)
    })
}

/// Gives the instance a snapshot and a backup from a time at which it had another configuration.
fn save(world: &mut World, change: impl Fn(&mut Spec)) {
    world.snapshot(1);
    let spec = &mut world.0.snapshots.get_mut(&(id("a"), shot(1))).unwrap().spec;
    change(spec);
    let backup = Backup {
        id: shot(2),
        volume: id("a").into(),
        name: BackupName::new("b").unwrap(),
        created_at: Timestamp(5),
        expires_at: Timestamp::NEVER,
        options: Options::default(),
        subject: Subject::Instance(Box::new(spec.clone())),
        stage: Stage::Ready,
    };
    world.0.backups.insert((backup.volume, backup.id), backup);
}

fn save_device(world: &mut World, properties: &[(&str, &str)]) {
    save(world, |spec| drop(spec.devices.insert("saved".into(), testing::map(properties))));
}

/// Returns the configurations of that snapshot and that backup.
fn saved(world: &World) -> [&Spec; 2] {
    let Subject::Instance(of_backup) = &world.0.backups_of(id("a")).next().unwrap().subject else { panic!() };
    [&world.0.snapshots_of_instance(id("a")).next().unwrap().spec, of_backup]
}

#[test]
fn restrictions_and_saved_configurations_follow_a_network() {
    for (mut world, expected) in later_worlds() {
        let network = Network::new(NetworkName::new("old").unwrap(), NetworkKind::Bridge);
        world.ok(Command::Network(NetworkCommand::Add(network.clone())));
        save_device(&mut world, &[("type", "nic"), ("network", "old")]);
        let restrictions = |name: &str| {
            testing::map(&[
                ("restricted.networks.access", &format!("older,{name}")),
                ("restricted.networks.uplinks", name),
                ("restricted.networks.subnets", &format!("{name}:2001:db8::/64,older:192.0.2.0/28")),
            ])
        };
        let project = ProjectName::default_project();
        world.0.projects.get_mut(&project).unwrap().config = restrictions("old");
        world.ok(Command::Network(NetworkCommand::Rename { name: network.id(), to: NetworkName::new("new").unwrap() }));
        assert_eq!(world.0.projects.get(&project).unwrap().config, restrictions(expected));
        assert_eq!(saved(&world).map(|spec| spec.devices["saved"]["network"].as_str()), [expected; 2]);
    }
}

#[test]
fn saved_configurations_follow_an_acl() {
    for (mut world, expected) in later_worlds() {
        let acl = Acl::new(AclName::new("old").unwrap());
        world.ok(Command::Acl(AclCommand::Put { acl: Box::new(acl.clone()), expect: Expect::Absent }));
        save_device(&mut world, &[("type", "nic"), ("network", "lab"), ("security.acls", "old,older")]);
        world.ok(Command::Acl(AclCommand::Rename { name: acl.id(), to: AclName::new("new").unwrap() }));
        for spec in saved(&world) {
            assert_eq!(spec.devices["saved"]["security.acls"], format!("{expected},older"));
        }
    }
}

#[test]
fn saved_configurations_follow_a_detached_volume() {
    for (mut world, expected) in later_worlds() {
        let volume = testing::volume("p", "old");
        world.0.volume_names.insert((volume.pool.clone(), volume.project.clone(), volume.name.clone(), A), volume.id);
        world.0.volumes.insert(volume.id, volume.clone());
        save_device(&mut world, &[("type", "disk"), ("pool", "p"), ("source", "old"), ("path", "/data")]);
        world.ok(Command::Volume(VolumeCommand::Rename { id: volume.id, name: VolumeName::new("new").unwrap() }));
        assert_eq!(saved(&world).map(|spec| spec.devices["saved"]["source"].as_str()), [expected; 2]);
    }
}

#[test]
fn backups_follow_a_profile() {
    let profile = |name: &str| ProfileName::new(name).unwrap();
    for (mut world, expected) in later_worlds() {
        world.ok(Command::Profile(ProfileCommand::Add(testing::profile("old"))));
        save(&mut world, |spec| spec.profiles.push(profile("old")));
        let project = ProjectName::default_project();
        world.ok(Command::Profile(ProfileCommand::Rename { project, name: profile("old"), to: profile("new") }));
        let [_, of_backup] = saved(&world);
        assert_eq!(of_backup.profiles.last(), Some(&profile(expected)));
    }
}

#[test]
fn the_origin_of_an_evacuation_follows_its_member() {
    const KEY: &str = "volatile.evacuate.origin";
    let rename = |name: &str| Command::Member(MemberCommand::Rename { id: B, name: MemberName::new(name).unwrap() });
    for (mut world, expected) in later_worlds() {
        world.ok(rename("old"));
        world.0.instances.get_mut(&id("a")).unwrap().spec.config.insert(KEY.into(), "old".into());
        world.0.apply(&rename("new")).unwrap();
        assert_eq!(world.get("a").spec.config[KEY], expected);
    }
}
