//! Restrictions on backup targets, standby copies, rates and address filters.

use basalt_model::command::VolumeCommand;
use basalt_model::device::{self, DiskLimits};
use basalt_model::instance::Devices;
use basalt_model::level::LEVEL_10;
use basalt_model::pool::{Pool, PoolKind};

use super::*;

const ID: InstanceId = InstanceId(Uuid::from_u128(1));

pub(super) fn restrict(keys: &[(&str, &str)]) -> Command {
    bound(&[&[("restricted", "true"), ("restricted.devices.nic", "allow")], keys].concat())
}

pub(super) fn set_nic(keys: &[(&str, &str)]) -> Command {
    let nic = map(&[&[("type", "nic"), ("nictype", "bridged"), ("parent", "br7")], keys].concat());
    let spec = Box::new(Spec { devices: [("eth0".to_owned(), nic)].into(), ..spec(&[]) });
    Command::Instance(InstanceCommand::UpdateSpec { id: ID, expected_generation: None, spec })
}

fn devices(state: &ClusterState) -> Devices {
    state.expanded_devices(&p(), &state.instances.get(&ID).unwrap().spec)
}

pub(super) fn nic(state: &ClusterState) -> device::Nic {
    device::parse(&devices(state)["eth0"]).unwrap().nic().unwrap().clone()
}

#[test]
fn backup_targets_and_standby_copies_can_be_restricted() {
    let mut state = begun(LEVEL_10);
    let foreign = ("backups.target", "other");
    let copy = ("replication.targets", "1");
    state.apply(&restrict(&[])).unwrap();
    state.apply(&create(1, &[foreign, copy])).unwrap();
    state.apply(&set(1, &[("backups.target", "nas"), ("replication.targets", "0")])).unwrap();
    state.apply(&restrict(&[("restricted.backups.targets", "s3, nas"), ("restricted.replication", "block")])).unwrap();
    let root = [("type", "disk"), ("path", "/"), ("pool", "default")];
    for (pair, key) in [(foreign, "restricted.backups.targets"), (copy, "restricted.replication")] {
        for command in [set(1, &[pair]), create(2, &[pair]), profile(&[pair], &root)] {
            refused(&mut state, &command, key, &[pair.0]);
        }
    }
    let id = stored::made(&mut state, "data").id;
    let update =
        VolumeCommand::Update { id, expected_generation: None, description: String::new(), config: map(&[foreign]) };
    refused(&mut state, &Command::Volume(update), "restricted.backups.targets", &["\"data\"", "s3, nas"]);
}

#[test]
fn rate_ceilings_are_the_default_and_cannot_be_lifted() {
    let mut state = begun(LEVEL_10);
    state.apply(&create(1, &[])).unwrap();
    let before = state.instances.get(&ID).unwrap().generation;
    let ceilings = [("restricted.devices.nic.limit", "10Mbit"), ("restricted.devices.disk.limit", "10MB")];
    state.apply(&restrict(&ceilings)).unwrap();
    assert!(state.instances.get(&ID).unwrap().generation > before, "its owner must apply them");
    let low = Some(1_000_000);
    let most = Some(10_000_000);
    for (own, expected) in [
        (&[][..], (most, most)),
        (&[("limits.max", "1Gbit"), ("limits.ingress", "1Mbit")], (most, most)),
        (&[("limits.max", "1Mbit")], (low, low)),
        (&[("limits.ingress", "1Mbit"), ("limits.egress", "1Gbit")], (low, most)),
    ] {
        state.apply(&set_nic(own)).unwrap();
        assert_eq!((nic(&state).rate_limits.ingress, nic(&state).rate_limits.egress), expected, "{own:?}");
    }
    refused(&mut state, &set_nic(&[("nictype", "macvlan")]), "restricted.devices.nic.limit", &["\"eth0\""]);
    for (own, read_bytes) in [("1MB", low), ("1GB", most), ("500iops", most)] {
        state
            .apply(&profile(&[], &[("type", "disk"), ("path", "/"), ("pool", "default"), ("limits.read", own)]))
            .unwrap();
        let expected = DiskLimits { read_bytes, written_bytes: most, ..DiskLimits::default() };
        assert_eq!(DiskLimits::of(&devices(&state)["root"]), expected, "{own}");
    }
    state.apply(&restrict(&[])).unwrap();
    assert_eq!(nic(&state).rate_limits.egress, Some(1_000_000_000));
}

#[test]
fn no_container_escapes_a_disk_ceiling_on_zfs() {
    let mut state = begun(LEVEL_10);
    let key = "restricted.devices.disk.limit";
    state.apply(&Command::Pool(PoolCommand::Add(Pool { kind: PoolKind::Zfs, ..testing::pool("tank") }))).unwrap();
    state.apply(&profile(&[], &[("type", "disk"), ("path", "/"), ("pool", "tank")])).unwrap();
    state.apply(&restrict(&[(key, "10MB")])).unwrap();
    refused(&mut state, &create(1, &[]), key, &["ZFS"]);
    state.apply(&restrict(&[("restricted.devices.nic.limit", "10Mbit")])).unwrap();
    state.apply(&create(1, &[])).unwrap();
    refused(&mut state, &restrict(&[(key, "10MB")]), key, &["ZFS"]);
}

#[test]
fn required_filters_cannot_be_switched_off() {
    let mut state = begun(LEVEL_10);
    let key = "restricted.devices.nic.filtering";
    state.apply(&create(1, &[])).unwrap();
    state.apply(&restrict(&[(key, "required")])).unwrap();
    refused(&mut state, &set_nic(&[]), key, &["\"eth0\"", "set ipv4.address"]);
    let off = [("ipv4.address", "10.0.0.5"), ("security.mac_filtering", "false"), ("security.ipv4_filtering", "false")];
    state.apply(&set_nic(&off)).unwrap();
    let filter = nic(&state).filter;
    assert_eq!((filter.filters_mac, filter.filters_ipv4, filter.filters_ipv6), (Some(true), true, true));
    assert_eq!(invariant::check(&state), Vec::<String>::new());
}

#[test]
fn the_mac_filter_cannot_be_switched_off_and_refuses_no_interface() {
    let mut state = begun(LEVEL_10);
    state.apply(&create(1, &[])).unwrap();
    state.apply(&restrict(&[("restricted.devices.nic.filtering", "mac")])).unwrap();
    state.apply(&set_nic(&[("nictype", "macvlan")])).unwrap();
    state.apply(&set_nic(&[("security.mac_filtering", "false")])).unwrap();
    let filter = nic(&state).filter;
    assert_eq!((filter.filters_mac, filter.filters_ipv4, filter.filters_ipv6), (Some(true), false, false));
}
