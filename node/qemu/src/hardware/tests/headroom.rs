//! VMs that can grow while running.

use basalt_model::device::DiskBus;

use super::*;

fn arguments_with(headroom: Option<Headroom>, accelerator: Accelerator) -> Vec<String> {
    arguments_of(&Devices { headroom, ..Devices::at_start(Vec::new()) }, accelerator)
}

fn arguments_of(devices: &Devices, accelerator: Accelerator) -> Vec<String> {
    let vsock = Vsock::Absent;
    let setup = LaunchSettings { accelerator, ..setup(&vsock, devices) };
    build_arguments(&guest(), &setup).unwrap()
}

#[test]
fn a_vm_starts_with_space_for_more() {
    let all = arguments_with(Some(Headroom { max_vcpu_count: 4, max_hotplug_bytes: 3 << 30 }), Accelerator::Kvm);
    assert!(all.contains(&"cpus=1,maxcpus=4,sockets=1,cores=4,threads=1".to_owned()), "{all:#?}");
    assert!(all.contains(&"1024M,maxmem=4096M".to_owned()), "{all:#?}");
    assert!(
        with(&all, "\"qom-type\":\"memory-backend-memfd\",\"share\":true,\"size\":3221225472").contains(VIRTIO_MEM_ID)
    );
    let device = with(&all, "virtio-mem-pci");
    assert!(device.contains("\"addr\":\"0.7\"") && device.contains("\"bus\":\"port0\""), "{device}");
    assert!(!all.iter().any(|word| word.contains("x-smi")));
    with(&all, "\"pvpanic\"");

    let emulated = arguments_with(Some(Headroom { max_vcpu_count: 4, max_hotplug_bytes: 0 }), Accelerator::Tcg);
    with(&emulated, "x-smi-cpu-hotplug=off");
    assert!(!emulated.iter().any(|word| word.contains("virtio-mem")));
}

#[test]
fn the_host_merges_only_memory_that_is_not_shared() {
    let headroom = Some(Headroom { max_vcpu_count: 1, max_hotplug_bytes: 1 << 30 });
    let merges = Devices { headroom, merges_memory: true, ..Devices::at_start(Vec::new()) };
    let all = arguments_of(&merges, Accelerator::Kvm);
    let backends: Vec<&String> = all.iter().filter(|word| word.contains("memory-backend-")).collect();
    assert_eq!(backends.len(), 2);
    assert!(backends.iter().all(|backend| backend.contains("\"merge\":true") && !backend.contains("share")));
}

#[test]
fn private_memory_is_not_merged_and_its_headroom_is_not_reserved() {
    let headroom = Some(Headroom { max_vcpu_count: 1, max_hotplug_bytes: 1 << 30 });
    for merges_memory in [false, true] {
        let private_memory = !merges_memory;
        let devices = Devices { headroom, merges_memory, private_memory, ..Devices::at_start(Vec::new()) };
        let all = arguments_of(&devices, Accelerator::Kvm);
        let backends = all.iter().filter(|word| word.contains("memory-backend-"));
        let backends: Vec<serde_json::Value> = backends.map(|word| serde_json::from_str(word).unwrap()).collect();
        let own = json!({ "qom-type": "memory-backend-ram", "id": "memory", "size": 1 << 30, "merge": merges_memory });
        let mut more = own.clone();
        more["id"] = VIRTIO_MEM_ID.into();
        more["reserve"] = false.into();
        assert_eq!(backends, [own, more]);
    }
}

/// Their systems would see other hardware.
#[test]
fn vms_of_earlier_releases_stay_as_they_are() {
    let record = r#"{"version":null,"board":"pc-q35-7.2","processor":null,"places":{"ports":9,"devices":{}}}"#;
    let recorded: HardwareRecord = serde_json::from_str(record).unwrap();
    assert_eq!(recorded.processor_slots, None);
    assert!(!serde_json::to_string(&recorded).unwrap().contains("processor_slots"));
    let all = arguments_with(None, Accelerator::Tcg);
    assert!(all.contains(&"cpus=1,sockets=1,cores=1,threads=1".to_owned()) && all.contains(&"1024M".to_owned()));
    assert!(!all.iter().any(|word| word.contains("x-smi") || word.contains("virtio-mem") || word.contains("panic")));
}

/// The guest OS has set up its disk queues, and finds the same ones wherever it resumes.
#[test]
fn disks_keep_their_queues_when_processors_are_added() {
    let io = DiskIo { bus: DiskBus::VirtioBlk, ..DiskIo::default() };
    let Device::Drive(data) = drive("data") else { unreachable!("it is a disk") };
    let started = Devices { disk_queue_count: Some(1), ..Devices::at_start(vec![Device::Drive(Drive { io, ..data })]) };
    let mut guest = guest();
    let vsock = Vsock::Absent;
    let Guest::Vm(vm) = &mut guest.kind_settings else { unreachable!("it is a VM") };
    vm.vcpu_count = 2;
    let all = build_arguments(&guest, &setup(&vsock, &started)).unwrap();
    assert!(with(&all, "\"virtio-scsi-pci\"").contains("\"num_queues\":1"), "{all:#?}");
    assert!(with(&all, "\"virtio-blk-pci\"").contains("\"num-queues\":1"), "{all:#?}");
}

#[test]
fn a_vm_has_the_same_space_at_its_next_owner() {
    let headroom = Some(Headroom { max_vcpu_count: 4, max_hotplug_bytes: 3 << 30 });
    let there = Devices { headroom, ..Devices::at_start(Vec::new()) };
    assert_eq!(Devices::arrange_like_source(&there, Vec::new()).unwrap(), there);
}

#[test]
fn a_resumed_vm_keeps_its_graphics_card() {
    for (field, card) in [("", "virtio-vga"), (r#","standard_vga":true"#, "VGA")] {
        let saved = serde_json::from_str(&format!(r#"{{"ports":8,"plugged":[],"revision":2{field}}}"#)).unwrap();
        let resumed = Devices::arrange_as_saved(&saved, Vec::new(), Path::new("/a"), Path::new("/b")).unwrap();
        assert!(with(&arguments_of(&resumed, Accelerator::Tcg), "graphics").contains(card));
    }
}
