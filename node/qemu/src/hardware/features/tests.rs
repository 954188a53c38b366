use std::path::Path;

use basalt_model::cpu::Baseline;
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use serde_json::{Value, json};

use super::*;
use crate::probe;

const GIB: u64 = 1 << 30;

fn on(names: &str) -> Features {
    names.split_whitespace().map(|name| (name.to_owned(), true)).collect()
}

/// A host whose kernel shows `flags`, and whose QEMU offers `features`.
fn host(model: u32, bits: u32, flags: &str, features: &str) -> HostCpu {
    let processor = Processor::parse(&format!(
        "vendor_id: AMD\ncpu family: 25\nmodel: {model}\nmodel name: EPYC\nstepping: 2\nflags: {flags}\n\
         address sizes: {bits} bits physical\n"
    ));
    HostCpu::new(processor, &on(features), &on("hv-crash hv-passthrough hv-relaxed hv-time"))
}

fn old() -> HostCpu {
    host(1, 43, "aes svm", "aes kvmclock perfctr-core")
}

fn new() -> HostCpu {
    host(17, 52, "aes avx512f md_clear svm", "aes auto-ibrs avx512f kvmclock md-clear perfctr-core svm")
}

fn with(cpu_baseline: Baseline) -> Vm {
    Vm { cpu_baseline: Box::new(cpu_baseline), ..Vm::default() }
}

/// Boots a VM. Returns its record and its CPU.
fn boot(host: &HostCpu, before: &Processor, vm: &Vm) -> (Processor, CpuModel) {
    let own = host.processor_to_record(before.clone(), vm);
    let cpu = host.cpu_for_boot(&own, vm, GIB, None).unwrap();
    (own, cpu)
}

fn names(cpu: &CpuModel) -> String {
    cpu.features.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_vm_that_boots_on_a_newer_member_can_move_to_an_older_one() {
    let old = old();
    let new = new();
    let (_, all) = boot(&new, &new.processor, &Vm::default());
    assert_eq!(all.incompatibility_with(&new.model), None);
    assert!(all.features.contains(PMU) && all.incompatibility_with(&old.model).is_some());

    let vm = with(Baseline { common_cpu: Some(old.model.clone()), ..Baseline::default() });
    let (own, cpu) = boot(&new, &new.processor, &vm);
    assert_eq!(
        (names(&cpu).as_str(), cpu.address_bits, cpu.incompatibility_with(&old.model)),
        ("aes kvmclock", 43, None)
    );
    let options = ",family=25,model=17,stepping=2,model-id=EPYC,enforce,host-phys-bits-limit=43,aes=on,\
                   hv-relaxed=off,hv-time=off,kvmclock=on,perfctr-core=off,pmu=off";
    assert_eq!(old.cpu_options(&own, &cpu), options);
    assert_eq!(new.cpu_for_boot(&own, &vm, 8192 * GIB, None).unwrap().address_bits, 44, "its memory needs them");
    assert_eq!(boot(&new, &own, &Vm::default()).1, all, "once the older member is gone");
}

#[test]
fn a_vm_gains_features_only_on_its_own_model() {
    let old = old();
    let new = new();
    let (own, _) = boot(&old, &old.processor, &Vm::default());
    assert_eq!(names(&boot(&new, &own, &Vm::default()).1), "aes kvmclock md-clear");
    let nested = boot(&new, &own, &Vm { needs_nested_virtualization: true, ..Vm::default() }).1;
    assert!(nested.features.contains("svm") && !nested.features.contains("avx512f"));
    let updated = host(1, 43, "aes svm", "aes kvmclock perfctr-core verw-clear");
    assert_eq!(names(&boot(&updated, &own, &Vm::default()).1), "aes kvmclock perfctr-core pmu verw-clear");
    // An earlier release has recorded only the kernel's flags. The VM keeps what it saw there.
    assert_eq!(names(&boot(&new, &old.processor, &Vm::default()).1), "aes auto-ibrs kvmclock md-clear svm");
}

#[test]
fn windows_gets_enlightenments_that_can_be_migrated() {
    let host = old();
    let (_, cpu) = boot(&host, &host.processor, &Vm { is_windows: true, ..Vm::default() });
    assert_eq!(names(&cpu), "aes hv-relaxed hv-time kvmclock perfctr-core pmu");
}

#[test]
fn a_group_defines_the_features() {
    let host = new();
    let boot = |flags: &[(&str, bool)]| {
        let flags = flags.iter().map(|(name, on)| ((*name).to_owned(), *on)).collect();
        let vm = with(Baseline { flags, ..Baseline::default() });
        host.cpu_for_boot(&host.processor, &vm, GIB, Some(&on("aes md-clear topoext"))).map(|cpu| names(&cpu))
    };
    assert_eq!(boot(&[]).unwrap(), "aes kvmclock md-clear");
    assert_eq!(boot(&[("md_clear", true), ("kvmclock", false), ("pmu", true)]).unwrap(), "aes md-clear pmu");
    assert!(boot(&[("topoext", true)]).unwrap_err().starts_with("not all members can give topoext"));
}

/// Creates a paused VM with this `-cpu`. Returns which of `names` its processor has, or QEMU's complaint.
async fn created(qemu: CpuModelExpander<'_>, cpu: &str, names: &BTreeSet<String>) -> Result<BTreeSet<String>, String> {
    let path = "/machine/unattached/device[0]";
    let get = |name| json!({ "execute": "qom-get", "arguments": { "path": path, "property": name }, "id": name });
    let commands = [json!({ "execute": "qmp_capabilities" })].into_iter().chain(names.iter().map(get));
    let commands: Vec<String> = commands.chain([json!({ "execute": "quit" })]).map(|line| line.to_string()).collect();
    let invocation = Invocation::new(qemu.qemu.to_string_lossy())
        .args(["-S", "-nodefaults", "-display", "none", "-machine", "q35", "-m", "16", "-qmp", "stdio"])
        .args(["-accel", qemu.accelerator, "-cpu", cpu])
        .stdin(commands.join("\n") + "\n");
    let output = HostRunner.run(invocation).await.map_err(|error| error.stderr().to_owned())?.stdout_text();
    let answers = output.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    Ok(answers.filter(|answer| answer["return"] == true).map(|answer| answer["id"].as_str().unwrap().into()).collect())
}

#[tokio::test]
async fn qemu_creates_exactly_the_chosen_cpu() {
    let Some(program) = probe::find_qemu() else {
        return basalt_facility::skip(module_path!(), "qemu-system-x86 is not installed");
    };
    // KVM answers these questions even where it cannot run a guest.
    let has_kvm = std::fs::File::options().read(true).write(true).open(Path::new("/dev/kvm")).is_ok();
    for (accelerator, model) in [("tcg", "max")].into_iter().chain(has_kvm.then_some(("kvm", "host"))) {
        let qemu = CpuModelExpander { runner: &HostRunner, qemu: &program, accelerator };
        let host = HostCpu::query(qemu, model).await.unwrap();
        let flags: Features = [("lahf-lm".to_owned(), true), ("cx16".to_owned(), false)].into();
        let defined = qemu.query_features("kvm64", &flags).await.unwrap();
        let vm = with(Baseline { flags, ..Baseline::default() });
        let cpu = host.cpu_for_boot(&host.processor, &vm, GIB, Some(&defined)).unwrap();
        let has = |name: &str| cpu.features.contains(name);
        assert!(has("sse2") && has("lahf-lm") && !has("cx16") && !has("clflushopt"), "{cpu}");
        let option = format!("{model}{}", host.cpu_options(&host.processor, &cpu));
        assert_eq!(created(qemu, &option, &host.known_feature_names).await.unwrap(), cpu.features, "{accelerator}");
        if host.model.features.contains("npt") {
            let mut without = host.model.clone();
            without.features.retain(|name| name != "svm");
            let left = host.drop_dependent_features(qemu, model, without).await.unwrap().features;
            assert!(left.contains("sse2") && left.contains(PMU) && !left.contains("npt"), "{left:?}");
        }
        let refused = created(qemu, &format!("{option},ia64=on"), &BTreeSet::new()).await.unwrap_err();
        assert!(refused.contains("ia64"), "{refused}");
        assert!(qemu.query_features("none-such", &Features::new()).await.unwrap_err().contains("none-such"));
    }
}
