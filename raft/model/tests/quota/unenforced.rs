//! A tenant does not escape `limits.disk` through a `dir` pool.

use basalt_model::level::LEVEL_10;
use basalt_model::pool::{Pool, PoolKind};
use basalt_model::volume::{Content, CopyOf, CustomVolume, Origin};

use super::stored::{ROOT, made, volume, with_snapshots};
use super::*;

#[test]
fn a_tenant_puts_no_new_files_into_a_dir_pool_if_it_has_another() {
    let tenant = |more: &[(&str, &str)]| bound(&[&[("restricted", "true"), ("limits.disk", "1GiB")], more].concat());
    let mut state = begun(LEVEL_9);
    let btrfs = Command::Pool(PoolCommand::Add(Pool { kind: PoolKind::Btrfs, ..testing::pool("safe") }));
    for command in [profile(&[], &ROOT), btrfs, tenant(&[]), create(1, &[])] {
        state.apply(&command).unwrap();
    }
    let data = made(&mut state, "data");
    state.feature_level = LEVEL_10;
    let advice = "use pool safe, or allow this one by setting limits.disk.pool.default";
    refused(&mut state, &create(2, &[]), "limits.disk", &["container \"c2\"", advice]);
    let copy = |moves| {
        let origin = Origin::Copy(Box::new(CopyOf {
            source: data.id,
            source_snapshot: None,
            snapshot_id_pairs: Vec::new(),
            replaces_source: moves,
        }));
        with_snapshots(&CustomVolume { origin, ..volume("other") }, Vec::new())
    };
    refused(&mut state, &copy(false), "limits.disk", &["storage volume \"other\"", advice]);
    for command in [
        set(1, &[("limits.cpu", "1")]),
        copy(true),
        with_snapshots(&CustomVolume { content: Content::Block, ..volume("disk") }, Vec::new()),
        tenant(&[("limits.disk.pool.default", "1GiB")]),
        create(2, &[]),
        tenant(&[("limits.disk.pool.safe", "0")]),
        create(3, &[]),
        tenant(&[]),
    ] {
        state.apply(&command).unwrap();
    }
}
