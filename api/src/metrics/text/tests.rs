//! Lines of the metrics page.

use basalt_port::{LiveCpuTime, LiveDisk};

use super::*;

/// What a VM itself reports replaces what its host observes.
#[test]
fn vms_have_the_metrics_of_incus() {
    let seen = LiveState { cpu_ns: 3_000_000_000, steal_ns: 500_000_000, memory_total: 100, ..LiveState::default() };
    let root = LiveFileSystem {
        path: "/".into(),
        size_bytes: 9,
        free_bytes: 7,
        available_bytes: 5,
        ..LiveFileSystem::default()
    };
    let reported = LiveState {
        cpu_times: vec![LiveCpuTime { cpu: 1, mode: "iowait".into(), ns: 250_000_000 }],
        memory_free_and_available: Some((20, 30)),
        file_systems: vec![root],
        disk_total: 50,
        ..seen.clone()
    };
    let page = |live| {
        let sample =
            InstanceSample { name: "v1".into(), project: "default".into(), kind: "virtual-machine", live_state: live };
        render_page(NamingScheme::Incus, &[sample], None, None)
    };
    let own = "name=\"v1\",project=\"default\",type=\"virtual-machine\"}";
    let seen = page(seen);
    let reported = page(reported);
    for (page, line) in [
        (&seen, format!("incus_cpu_seconds_total{{cpu=\"0\",mode=\"steal\",{own} 0.5\n")),
        (&seen, format!("incus_memory_MemAvailable_bytes{{{own} 100\n")),
        (&reported, format!("incus_cpu_seconds_total{{cpu=\"1\",mode=\"iowait\",{own} 0.25\n")),
        (&reported, format!("incus_memory_MemAvailable_bytes{{{own} 30\n")),
        (&reported, format!("incus_memory_MemFree_bytes{{{own} 20\n")),
        (&reported, format!("incus_filesystem_avail_bytes{{device=\"\",fstype=\"\",mountpoint=\"/\",{own} 5\n")),
    ] {
        assert!(page.contains(&line), "{line} {page}");
    }
    assert!(!reported.contains("mode=\"user\"") && !reported.contains("device=\"root\""), "{reported}");
}

#[test]
fn labels_are_sorted_and_the_page_ends() {
    let memory_parts = [("active_anon", 3), ("active_file", 4)].map(|(part, bytes)| (part.to_owned(), bytes)).into();
    let known = LiveState {
        memory_used_bytes: 10,
        memory_total: 100,
        memory_bytes_by_use: memory_parts,
        cpu_count: 2,
        ..LiveState::default()
    };
    let used = LiveDisk { read_bytes: 1, read_count: 2, written_bytes: 3, write_count: 4 };
    let disks = [("vda".to_owned(), used)].into();
    let live = LiveState { cpu_user_ns: 1_500_000_000, disks, ..known };
    let sample = InstanceSample { name: "c1".into(), project: "default".into(), kind: "container", live_state: live };
    let all = [sample];
    let page = render_page(NamingScheme::Lxd, &all, Some(DaemonSample::default()), None);
    assert!(
        page.contains(
            "lxd_cpu_seconds_total{cpu=\"0\",mode=\"user\",name=\"c1\",project=\"default\",type=\"container\"} 1.5\n"
        ),
        "{page}"
    );
    assert!(page.contains("lxd_memory_MemAvailable_bytes{name=\"c1\",project=\"default\",type=\"container\"} 90\n"));
    let labels = "{name=\"c1\",project=\"default\",type=\"container\"}";
    assert!(page.contains(&format!("lxd_memory_Active_bytes{labels} 7\n")), "{page}");
    assert!(page.contains(&format!("lxd_cpu_effective_total{labels} 2\n")), "{page}");
    let labels = "{device=\"vda\",name=\"c1\",project=\"default\",type=\"container\"}";
    for (name, value) in [("read_bytes", 1), ("reads_completed", 2), ("written_bytes", 3), ("writes_completed", 4)] {
        assert!(page.contains(&format!("lxd_disk_{name}_total{labels} {value}\n")), "{page}");
    }
    // Unknown values are left out.
    assert!(!page.contains("lxd_memory_Cached_bytes"), "{page}");
    let uncounted = InstanceSample {
        live_state: LiveState { disks: BTreeMap::new(), ..all[0].live_state.clone() },
        ..all[0].clone()
    };
    assert!(!render_page(NamingScheme::Incus, &[uncounted], None, None).contains("incus_disk_"));
    assert!(page.ends_with("# EOF\n"));
    let ours = render_page(NamingScheme::Basalt, &all, Some(DaemonSample::default()), None);
    for name in ["instance_cpu_seconds_total", "instance_memory_limit_bytes", "instance_processes", "operations"] {
        assert!(ours.contains(&format!("# TYPE basalt_{name} ")), "{name}: {ours}");
    }
    assert!(ours.contains("# TYPE basalt_instance_memory_active_bytes "), "{ours}");
    assert!(!ours.contains("lxd_") && !ours.contains("Mem"), "{ours}");
}
