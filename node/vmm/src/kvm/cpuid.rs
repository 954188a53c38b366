//! What the instruction CPUID tells the guest: all that KVM offers, but nested virtualisation and performance counters, whose
//! state is not saved. Each processor is a socket of its own. See Intel's SDM volume 2A and AMD's APM volume 3, appendix E.

use anyhow::Result;
use kvm_bindings::{KVM_MAX_CPUID_ENTRIES, kvm_cpuid_entry2};
use kvm_ioctls::{Cap, Kvm};

use crate::protocol::Processor;

const VMX: u32 = 1 << 5;
const PDCM: u32 = 1 << 15;
const TSC_DEADLINE: u32 = 1 << 24;
const HYPERVISOR: u32 = 1 << 31;
const HTT: u32 = 1 << 28;
const CMP_LEGACY: u32 = 1 << 1;
const SVM: u32 = 1 << 2;
const TOPOLOGY_EXTENSIONS: u32 = 1 << 22;
const PERFORMANCE_COUNTERS: u32 = 1 << 23;
/// Shadow stacks and branch tracking have a register that is not saved.
const SHADOW_STACK: u32 = 1 << 7;
const BRANCH_TRACKING: u32 = 1 << 20;
/// AMX has more state than is saved. Linux before 6.4 offers a part of it anyway, which crashes the guest.
const AMX: u32 = 1 << 22 | 1 << 24 | 1 << 25;
const AMX_FP16: u32 = 1 << 21;
const AMX_STATE: u32 = 1 << 17 | 1 << 18;

/// Registers with a bit for each feature: leaf, subleaf, and 0 to 3 for eax to edx.
const FEATURES: [(u32, u32, usize); 16] = [
    (1, 0, 2),
    (1, 0, 3),
    (7, 0, 1),
    (7, 0, 2),
    (7, 0, 3),
    (7, 1, 0),
    (7, 1, 3),
    (7, 2, 3),
    (0xd, 0, 0),
    (0xd, 1, 0),
    (0x4000_0001, 0, 0),
    (0x8000_0001, 0, 2),
    (0x8000_0001, 0, 3),
    (0x8000_0007, 0, 3),
    (0x8000_0008, 0, 1),
    (0x8000_0021, 0, 0),
];

/// What all processors of a guest have that boots on this host.
pub(crate) fn of_host(kvm: &Kvm) -> Result<Vec<kvm_cpuid_entry2>> {
    let mut entries = kvm.get_supported_cpuid(KVM_MAX_CPUID_ENTRIES)?.as_slice().to_vec();
    let timer = if kvm.check_extension(Cap::TscDeadlineTimer) { TSC_DEADLINE } else { 0 };
    for entry in &mut entries {
        match (entry.function, entry.index) {
            (1, _) => {
                entry.ecx = entry.ecx & !(VMX | PDCM) | timer | HYPERVISOR;
                entry.edx &= !HTT;
            }
            // No cache is shared.
            (4 | 0x8000_001d, _) => entry.eax &= 0x3fff,
            (7, 0) => (entry.ecx, entry.edx) = (entry.ecx & !SHADOW_STACK, entry.edx & !(BRANCH_TRACKING | AMX)),
            (7, 1) => entry.eax &= !AMX_FP16,
            (0xd, 0) => entry.eax &= !AMX_STATE,
            (0xa | 0xb | 0x1f | 0x8000_000a | 0x8000_001e | 0x8000_0022, _) | (0xd, 17 | 18) => {
                (entry.eax, entry.ebx, entry.ecx, entry.edx) = (0, 0, 0, 0);
            }
            (0x8000_0001, _) => entry.ecx &= !(CMP_LEGACY | SVM | TOPOLOGY_EXTENSIONS | PERFORMANCE_COUNTERS),
            // One core.
            (0x8000_0008, _) => entry.ecx = 0,
            _ => {}
        }
    }
    Ok(entries)
}

/// The same with the number of one processor.
pub(super) fn of_vcpu(common: &[kvm_cpuid_entry2], id: u32) -> Vec<kvm_cpuid_entry2> {
    let own = |entry: &kvm_cpuid_entry2| match entry.function {
        1 => kvm_cpuid_entry2 { ebx: entry.ebx & 0xffff | 1 << 16 | id << 24, ..*entry },
        0xb | 0x1f => kvm_cpuid_entry2 { edx: id, ..*entry },
        _ => *entry,
    };
    common.iter().map(own).collect()
}

pub(crate) fn describe(entries: &[kvm_cpuid_entry2]) -> Processor {
    let read = |leaf, subleaf| {
        let found = entries.iter().find(|entry| (entry.function, entry.index) == (leaf, subleaf));
        found.map_or([0; 4], |entry| [entry.eax, entry.ebx, entry.ecx, entry.edx])
    };
    let [_, first, last, middle] = read(0, 0);
    let vendor = String::from_utf8_lossy([first, middle, last].map(u32::to_le_bytes).as_flattened()).into_owned();
    let named = |(leaf, subleaf, register): (u32, u32, usize)| {
        (format!("{leaf:x}.{subleaf}:{}", ["eax", "ebx", "ecx", "edx"][register]), read(leaf, subleaf)[register])
    };
    // One bit for each physical address bit beyond 32: the guest may rely on all that it has seen.
    let width = ("address bits".to_owned(), !(u32::MAX << (read(0x8000_0008, 0)[0] & 0xff).saturating_sub(32).min(31)));
    Processor { vendor, features: FEATURES.map(named).into_iter().chain([width]).collect() }
}
