//! This host's capabilities for virtual machines. Operators may change them while the agent runs.

use std::path::Path;

use basalt_model::member::VmCapabilities;
use basalt_runtime::fs;
use basalt_runtime::host_info::meminfo;

/// Reads the capabilities of this host. `emulates_vms` is true if it runs VMs without KVM.
pub(super) fn read(emulates_vms: bool) -> VmCapabilities {
    read_below(Path::new("/"), emulates_vms, meminfo("Hugepagesize").unwrap_or(0))
}

/// Reads the capabilities from the `sys` and `proc` directories below `root`. The files in them are missing if the
/// kernel lacks the KVM module or huge pages.
fn read_below(root: &Path, emulates_vms: bool, bytes_per_huge_page: u64) -> VmCapabilities {
    let read_text = |file: &str| fs::read_to_string(root.join(file)).unwrap_or_default();
    let allows_nesting =
        |module: &str| matches!(read_text(&format!("sys/module/{module}/parameters/nested")).trim(), "Y" | "1");
    // `HugePages_Total` in /proc/meminfo is unsuitable: it includes surplus pages, whose number varies.
    let huge_page_count: u64 = read_text("proc/sys/vm/nr_hugepages").trim().parse().unwrap_or(0);
    VmCapabilities {
        supports_nesting: !emulates_vms && ["kvm_intel", "kvm_amd"].into_iter().any(allows_nesting),
        huge_page_bytes: huge_page_count.saturating_mul(bytes_per_huge_page),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_read_from_kernel_files() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let capabilities = |emulates_vms| read_below(root.path(), emulates_vms, 2 << 20);
        write("sys/module/kvm_intel/parameters/nested", "N\n");
        assert_eq!(capabilities(false), VmCapabilities::default());
        write("sys/module/kvm_amd/parameters/nested", "1\n");
        write("proc/sys/vm/nr_hugepages", "512\n");
        assert_eq!(capabilities(false), VmCapabilities { supports_nesting: true, huge_page_bytes: 1 << 30 });
        assert!(!capabilities(true).supports_nesting, "KVM does not work there");
    }
}
