//! This host's capabilities for virtual machines. Operators may change them while the agent runs.

use std::path::Path;

use basalt_model::member::VmCapabilities;
use basalt_runtime::fs;
use basalt_runtime::host_info::meminfo;

/// Reads the capabilities of this host, which either `emulates` VMs or has KVM.
pub(super) fn read(emulates: bool) -> VmCapabilities {
    read_below(Path::new("/"), emulates, meminfo("Hugepagesize").unwrap_or(0))
}

/// Reads the capabilities below `root`. The files are missing if the kernel lacks the KVM module or huge pages.
fn read_below(root: &Path, emulates: bool, page_size: u64) -> VmCapabilities {
    let text = |file: &str| fs::read_to_string(root.join(file)).unwrap_or_default();
    let nests = |module: &str| matches!(text(&format!("sys/module/{module}/parameters/nested")).trim(), "Y" | "1");
    // Not `HugePages_Total`, which comes and goes with surplus pages.
    let pages: u64 = text("proc/sys/vm/nr_hugepages").trim().parse().unwrap_or(0);
    VmCapabilities {
        nested: !emulates && ["kvm_intel", "kvm_amd"].into_iter().any(nests),
        huge_pages: pages.saturating_mul(page_size),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_says_what_is_offered() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let offer = |emulates| read_below(root.path(), emulates, 2 << 20);
        write("sys/module/kvm_intel/parameters/nested", "N\n");
        assert_eq!(offer(false), VmCapabilities::default());
        write("sys/module/kvm_amd/parameters/nested", "1\n");
        write("proc/sys/vm/nr_hugepages", "512\n");
        assert_eq!(offer(false), VmCapabilities { nested: true, huge_pages: 1 << 30 });
        assert!(!offer(true).nested, "KVM does not work there");
    }
}
