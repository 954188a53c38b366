//! Disks that are storage volumes.

use basalt_schema::id::VolumeName;

use super::*;

fn volume(pairs: &[(&str, &str)]) -> Result<VolumeDisk, String> {
    let device = parse(&map(&[&[("type", "disk"), ("pool", "p")], pairs].concat())).map_err(|wrong| wrong.key)?;
    Ok(device.volume().unwrap_or_else(|| panic!("{device:?} is no volume")).clone())
}

#[test]
fn a_disk_with_a_pool_is_a_volume_or_a_part_of_it() {
    let whole = VolumeDisk {
        pool: PoolName::new("p").unwrap(),
        volume: VolumeName::new("old data").unwrap(),
        subpath: String::new(),
        path: Some("/mnt".into()),
        readonly: false,
        required: true,
        options: MountOptions::default(),
    };
    let path = ("path", "/mnt");
    assert_eq!(volume(&[path, ("source", "old data")]), Ok(whole.clone()));
    let part = VolumeDisk { subpath: "a/b".into(), readonly: true, required: false, ..whole.clone() };
    let read = volume(&[path, ("source", "old data/a/b/"), ("readonly", "true"), ("required", "false")]);
    assert_eq!(read, Ok(part));
    assert_eq!(volume(&[("source", "old data")]), Ok(VolumeDisk { path: None, ..whole }));
}

#[test]
fn it_leads_nowhere_else() {
    let path = ("path", "/mnt");
    for source in ["/srv", "..", "a/../../b", "a/..", "a\nb"] {
        assert_eq!(volume(&[path, ("source", source)]), Err("source".into()), "{source}");
    }
    assert_eq!(volume(&[path]), Err("source".into()));
    for key in ["shift", "recursive"] {
        assert_eq!(volume(&[path, ("source", "a"), (key, "true")]), Err(key.into()));
    }
    let at = |pairs: &[(&str, &str)]| validate(&map(&[VOLUME, pairs].concat()), LEVEL_9).unwrap_err().key;
    assert_eq!(at(&[("path", "/proc")]), "path", "the container has its own");
    assert_eq!(at(&[("size", "1GiB")]), "size", "that is a key of the volume");
}

#[test]
fn devices_follow_their_volume() {
    let pool = PoolName::new("p").unwrap();
    let name = VolumeName::new("old data").unwrap();
    for (pairs, is_it) in [
        (&[("type", "disk"), ("pool", "p"), ("source", "old data")][..], true),
        (VOLUME, true),
        (&[("type", "disk"), ("pool", "q"), ("source", "old data")], false),
        (&[("type", "disk"), ("pool", "p"), ("source", "old")], false),
        (&[("type", "disk"), ("pool", "p"), ("path", "/")], false),
        (&[("type", "none"), ("pool", "p"), ("source", "old data")], false),
    ] {
        assert_eq!(refers_to_volume(&map(pairs), &pool, &name), is_it, "{pairs:?}");
    }
    let mut device = map(VOLUME);
    set_volume(&mut device, &PoolName::new("q").unwrap(), &VolumeName::new("new").unwrap());
    assert_eq!(device, map(&[("type", "disk"), ("path", "/mnt"), ("pool", "q"), ("source", "new/a/b")]));
    set_volume(&mut device, &pool, &name);
    assert_eq!(device, map(VOLUME));
}
