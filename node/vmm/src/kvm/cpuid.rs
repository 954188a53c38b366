//! What the CPUID instruction reports to the guest: all that KVM supports, except nested virtualisation and performance
//! counters, whose state is not saved. Each processor is a separate socket. See Intel's SDM volume 2A and AMD's APM
//! volume 3, appendix E.

use anyhow::Result;
use kvm_bindings::{KVM_MAX_CPUID_ENTRIES, Msrs, kvm_cpuid_entry2, kvm_msr_entry};
use kvm_ioctls::{Cap, Kvm};

use crate::protocol::Processor;

// Feature bits of CPUID.
const VMX: u32 = 1 << 5;
const PDCM: u32 = 1 << 15;
const TSC_DEADLINE: u32 = 1 << 24;
const HYPERVISOR: u32 = 1 << 31;
const HTT: u32 = 1 << 28;
const CMP_LEGACY: u32 = 1 << 1;
const SVM: u32 = 1 << 2;
const TOPOLOGY_EXTENSIONS: u32 = 1 << 22;
const PERFORMANCE_COUNTERS: u32 = 1 << 23;
/// Shadow stacks and branch tracking are hidden, because they use a register that is not saved with the guest's state.
const SHADOW_STACK: u32 = 1 << 7;
const BRANCH_TRACKING: u32 = 1 << 20;
/// AMX is hidden, because its registers are not saved with the guest's state. KVM in Linux before 6.4 reports some AMX
/// features as supported anyway, and a guest that sees them crashes.
const AMX: u32 = 1 << 22 | 1 << 24 | 1 << 25;
const AMX_FP16: u32 = 1 << 21;
const AMX_STATE: u32 = 1 << 17 | 1 << 18;
/// A model-specific register that extends CPUID: it says which mitigations of speculative execution a guest can omit.
pub(super) const ARCH_CAPABILITIES: u32 = 0x10a;
/// The bits RSBA and RRSBA of that register, which have the opposite meaning: a mitigation is needed.
const VULNERABILITY_BITS: u64 = 1 << 2 | 1 << 19;

/// Registers with a bit for each feature: leaf, subleaf, and 0 to 3 for eax to edx.
const FEATURE_REGISTERS: [(u32, u32, usize); 16] = [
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

/// Returns the CPUID entries that all processors share in a guest that boots on this host.
pub(crate) fn entries_for_host(kvm: &Kvm) -> Result<Vec<kvm_cpuid_entry2>> {
    let supported = kvm.get_supported_cpuid(KVM_MAX_CPUID_ENTRIES)?.as_slice().to_vec();
    Ok(filter_for_guest(supported, kvm.check_extension(Cap::TscDeadlineTimer)))
}

/// What guests of this host read in [`ARCH_CAPABILITIES`]; 0 if KVM has no such register.
pub(crate) fn read_arch_capabilities(kvm: &Kvm) -> Result<u64> {
    let mut msrs = Msrs::from_entries(&[kvm_msr_entry { index: ARCH_CAPABILITIES, ..kvm_msr_entry::default() }])?;
    Ok(if kvm.get_msrs(&mut msrs) == Ok(1) { msrs.as_slice()[0].data } else { 0 })
}

fn filter_for_guest(mut entries: Vec<kvm_cpuid_entry2>, has_tsc_deadline: bool) -> Vec<kvm_cpuid_entry2> {
    let timer = if has_tsc_deadline { TSC_DEADLINE } else { 0 };
    for entry in &mut entries {
        match (entry.function, entry.index) {
            (1, _) => {
                entry.ecx = entry.ecx & !(VMX | PDCM) | timer | HYPERVISOR;
                entry.edx &= !HTT;
            }
            // Cache parameters: clear the counts of processors and cores that share a cache.
            (4 | 0x8000_001d, _) => entry.eax &= 0x3fff,
            (7, 0) => {
                entry.ecx &= !SHADOW_STACK;
                entry.edx &= !(BRANCH_TRACKING | AMX);
            }
            (7, 1) => entry.eax &= !AMX_FP16,
            (0xd, 0) => entry.eax &= !AMX_STATE,
            // Hide the leaves for performance counters, topology, SVM and the state of AMX.
            (0xa | 0xb | 0x1f | 0x8000_000a | 0x8000_001e | 0x8000_0022, _) | (0xd, 17 | 18) => {
                entry.eax = 0;
                entry.ebx = 0;
                entry.ecx = 0;
                entry.edx = 0;
            }
            (0x8000_0001, _) => entry.ecx &= !(CMP_LEGACY | SVM | TOPOLOGY_EXTENSIONS | PERFORMANCE_COUNTERS),
            // Report one core per socket.
            (0x8000_0008, _) => entry.ecx = 0,
            _ => {}
        }
    }
    entries
}

/// Returns `common_entries` with the APIC ID of one processor.
pub(super) fn entries_for_vcpu(common_entries: &[kvm_cpuid_entry2], id: u32) -> Vec<kvm_cpuid_entry2> {
    let with_apic_id = |entry: &kvm_cpuid_entry2| match entry.function {
        // Bits 16 to 23 are the number of logical processors in the socket, and bits 24 to 31 the APIC ID.
        1 => kvm_cpuid_entry2 { ebx: entry.ebx & 0xffff | 1 << 16 | id << 24, ..*entry },
        // The topology leaves report the x2APIC ID in edx.
        0xb | 0x1f => kvm_cpuid_entry2 { edx: id, ..*entry },
        _ => *entry,
    };
    common_entries.iter().map(with_apic_id).collect()
}

/// Describes a processor as sets of feature bits, so that hosts can be compared. `capabilities` is the value of
/// [`ARCH_CAPABILITIES`].
pub(crate) fn describe(entries: &[kvm_cpuid_entry2], capabilities: u64) -> Processor {
    let read_leaf = |leaf, subleaf| {
        let leaf_entry = entries.iter().find(|entry| (entry.function, entry.index) == (leaf, subleaf));
        leaf_entry.map_or([0; 4], |entry| [entry.eax, entry.ebx, entry.ecx, entry.edx])
    };
    let [_, ebx, ecx, edx] = read_leaf(0, 0);
    let vendor = String::from_utf8_lossy([ebx, edx, ecx].map(u32::to_le_bytes).as_flattened()).into_owned();
    let named_register = |(leaf, subleaf, register): (u32, u32, usize)| {
        (
            format!("CPUID {leaf:x}.{subleaf}:{}", ["eax", "ebx", "ecx", "edx"][register]),
            read_leaf(leaf, subleaf)[register],
        )
    };
    // Encode the address width as one feature bit for each physical address bit beyond 32, because a guest cannot
    // resume on a host with fewer.
    let address_width =
        ("address bits".to_owned(), !(u32::MAX << (read_leaf(0x8000_0008, 0)[0] & 0xff).saturating_sub(32).min(31)));
    // Invert the vulnerability bits, so that every set bit is a guarantee on which a guest may rely.
    let safety_bits = capabilities ^ VULNERABILITY_BITS;
    let halves = [("eax", safety_bits as u32), ("edx", (safety_bits >> 32) as u32)];
    let safety_bits = halves.map(|(half, bits)| (format!("IA32_ARCH_CAPABILITIES:{half}"), bits));
    Processor {
        vendor,
        features: FEATURE_REGISTERS.map(named_register).into_iter().chain([address_width]).chain(safety_bits).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry_with_all_bits(function: u32, index: u32) -> kvm_cpuid_entry2 {
        kvm_cpuid_entry2 { function, index, eax: !0, ebx: !0, ecx: !0, edx: !0, ..kvm_cpuid_entry2::default() }
    }

    #[test]
    fn features_whose_state_is_not_saved_are_not_offered() {
        let all = [(1, 0), (7, 0), (0xd, 0), (0xd, 18), (0x8000_0001, 0)]
            .map(|(leaf, subleaf)| entry_with_all_bits(leaf, subleaf));
        let [basic, extended, xsave, amx_tiles, amd] = filter_for_guest(all.into(), true).try_into().unwrap();
        assert_eq!([basic.ecx & VMX, extended.edx & AMX, extended.ecx & SHADOW_STACK, amd.ecx & SVM], [0; 4]);
        assert_eq!([xsave.eax & AMX_STATE, amx_tiles.eax], [0; 2]);
        // All other features are still offered.
        assert_eq!(extended.ebx, !0, "the rest is");
    }

    #[test]
    fn a_guest_cannot_move_to_a_host_that_needs_mitigations_which_the_guest_omits() {
        let missing = |guest, host| describe(&[], guest).describe_missing_features(&describe(&[], host));
        let no_meltdown = 1;
        let rsba = 1 << 2;
        assert_eq!([missing(0, no_meltdown), missing(rsba, 0), missing(rsba, rsba)], [None, None, None]);
        assert!(missing(no_meltdown, 0).unwrap().ends_with("(IA32_ARCH_CAPABILITIES:eax, 0x1)"));
        assert!(missing(0, rsba).is_some() && missing(1 << 62, 0).is_some());
    }

    #[test]
    fn a_guest_cannot_move_to_a_host_with_fewer_address_bits() {
        let with_width = |bits| describe(&[kvm_cpuid_entry2 { eax: bits, ..entry_with_all_bits(0x8000_0008, 0) }], 0);
        assert_eq!(with_width(39).describe_missing_features(&with_width(46)), None);
        assert!(with_width(46).describe_missing_features(&with_width(39)).unwrap().contains("address bits"));
    }
}
