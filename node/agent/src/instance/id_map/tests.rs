use std::sync::Arc;

use basalt_model::instance::{Phase, Placement, Report};
use basalt_model::testing::{self, map};
use basalt_model::{ClusterState, Epoch, Generation, ProjectName, Timestamp, Version};

use super::*;

const ME: NodeId = NodeId(1);
const WIDE: u32 = 1_000_000;

fn instance(name: &str, config: &[(&str, &str)]) -> Instance {
    let placement = Placement::On { node: ME, epoch: Epoch(1) };
    let mut instance = Instance { placement, ..testing::instance(name) };
    instance.spec.config = map(config);
    instance
}

fn running(mut instance: Instance) -> Instance {
    let epoch = Epoch(1);
    let generation = Generation(1);
    let at = Timestamp(1);
    let phase = Phase::Running;
    instance.report =
        Some(Report { epoch, generation, phase, is_root_created: true, request_number: 9, reason: None, at });
    instance
}

fn view(instances: &[&Instance]) -> StateView {
    let mut state = ClusterState::default();
    for instance in instances {
        state.instances.insert(instance.id, (*instance).clone());
    }
    StateView::new(Version::default(), Arc::new(state))
}

fn options(config: &[(&str, &str)]) -> IdMapOptions {
    IdMapOptions::from_config(&map(config), false)
}

fn range(base: u32, size: u32) -> IdMap {
    IdMap { base, size }
}

#[test]
fn ranges_of_different_sizes_do_not_overlap() {
    let old = instance("old", &[("volatile.idmap.base", "1000000")]);
    let new = instance("new", &[]);
    let view = view(&[&old, &new]);
    let maps = IdMaps::default();
    let choose = |instance, options: &IdMapOptions| maps.choose(&view, ME, instance, options).unwrap();
    assert_eq!(choose(&new, &options(&[])), range(1_065_536, WIDE));
    assert_eq!(choose(&new, &options(&[("security.idmap.size", "65536")])), range(1_065_536, LEGACY_RANGE_SIZE));
    assert_eq!(choose(&new, &options(&[("security.idmap.size", "3000000")])), range(3_000_000, 3_000_000));
    assert_eq!(choose(&new, &options(&[])), range(3_000_000, WIDE), "its own range, made smaller");
    // Where files would have to change owners, a container keeps the range that it has.
    assert_eq!(choose(&old, &IdMapOptions::from_config(&map(&[]), true)), range(1_000_000, LEGACY_RANGE_SIZE));
    assert_eq!(choose(&old, &options(&[])), range(1_000_000, WIDE), "it grows where it is");
    assert_eq!(choose(&new, &options(&[("raw.idmap", "uid 3000005 7")])), range(2_000_000, WIDE));
}

#[test]
fn a_container_keeps_its_numbers_rather_than_getting_more_of_others() {
    let with_base = |(name, base)| instance(name, &[("volatile.idmap.base", base)]);
    let [crowded, last] = [("crowded", "1000000"), ("last", "1065536")].map(with_base);
    let view = view(&[&crowded, &last]);
    let maps = IdMaps::default();
    for (instance, expected) in [(&crowded, range(1_000_000, LEGACY_RANGE_SIZE)), (&last, range(1_065_536, WIDE))] {
        assert_eq!(maps.choose(&view, ME, instance, &options(&[])).unwrap(), expected);
    }
    let asked = options(&[("security.idmap.size", "1000000")]);
    assert_eq!(maps.choose(&view, ME, &crowded, &asked).unwrap(), range(2_065_536, WIDE));
}

#[test]
fn numbers_of_running_containers_are_refused() {
    let held = [("volatile.idmap.base", "2000000"), ("volatile.idmap.size", "1000000")];
    let idle = instance("idle", &held);
    let new = instance("new", &[]);
    let busy = running(idle.clone());
    let far = Instance { project: ProjectName::new("far").unwrap(), ..busy.clone() };
    for (other, owner) in [(&busy, "instance idle"), (&far, "an instance of another project")] {
        for (config, key) in [
            (("security.idmap.base", "1500000"), "security.idmap.base: "),
            (("raw.idmap", "gid 2000007 7"), "raw.idmap: "),
        ] {
            let refused = IdMaps::default().choose(&view(&[other, &new]), ME, &new, &options(&[config]));
            let refused = refused.unwrap_err().to_string();
            assert!(refused.starts_with(key) && refused.ends_with(owner), "{refused}");
        }
    }
    let away = Instance { placement: Placement::On { node: NodeId(2), epoch: Epoch(1) }, ..busy.clone() };
    let maps = IdMaps::default();
    maps.choose(&view(&[&idle]), ME, &idle, &options(&[])).unwrap();
    let fixed = options(&[("security.idmap.base", "1500000")]);
    assert!(maps.choose(&view(&[&away, &new]), ME, &new, &fixed).is_ok(), "it runs on another member now");
    let found = IdMaps::default().choose(&view(&[&idle, &new]), ME, &new, &fixed).unwrap();
    assert_eq!(found, range(1_500_000, WIDE), "a stopped container gets another range at its next start");
}

#[test]
fn files_that_change_owners_need_a_range_above_all_ids() {
    let new = instance("new", &[]);
    let choose = |config: &[(&str, &str)]| {
        let options = IdMapOptions::from_config(&map(config), true);
        IdMaps::default().choose(&view(&[&new]), ME, &new, &options).map_err(|refused| refused.to_string())
    };
    assert_eq!(choose(&[("security.idmap.base", "100000")]), Ok(range(100_000, LEGACY_RANGE_SIZE)));
    let refused = choose(&[("security.idmap.base", "100000"), ("security.idmap.size", "200000")]).unwrap_err();
    assert!(refused.starts_with("security.idmap.base: must be at least security.idmap.size"), "{refused}");
}

#[test]
fn containers_share_numbers_on_request() {
    let held = [("volatile.idmap.base", "2146000000"), ("volatile.idmap.size", "1000000")];
    let other = running(instance("other", &held));
    let new = instance("new", &[]);
    let view = view(&[&other, &new]);
    let choose = |instance, config: &[(&str, &str)]| {
        IdMaps::default().choose(&view, ME, instance, &options(config)).map_err(|refused| refused.to_string())
    };
    let shares = ("security.idmap.isolated", "false");
    assert_eq!(choose(&new, &[shares]), Ok(SHARED_RANGE));
    assert_eq!(choose(&new, &[shares, ("security.idmap.base", "3000000")]), Ok(SHARED_RANGE));
    assert_eq!(choose(&other, &[]), Ok(range(1_000_000, WIDE)), "it no longer shares them");
    for (config, key) in [
        ([shares, ("raw.idmap", "uid 2146000007 7")], "raw.idmap: "),
        ([("security.idmap.size", "65536"), ("security.idmap.base", "2146900000")], "security.idmap.base: "),
    ] {
        let refused = choose(&other, &config).unwrap_err();
        assert!(refused.starts_with(key), "{refused}");
    }
}
