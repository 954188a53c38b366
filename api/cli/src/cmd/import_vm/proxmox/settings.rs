//! Translates the lines of a Proxmox VM configuration other than those for disks, interfaces, CPU count, memory and
//! operating system.

use super::super::vm::{DELETE_PROTECTION_KEY, Vm};
use super::options::{Options, parse_flag, parse_scaled};

/// Keys that are skipped without a warning: Proxmox's own bookkeeping, and `vmgenid`, the VM generation ID, which must
/// change when a VM is copied.
const INTERNAL_KEYS: [&str; 4] = ["digest", "meta", "parent", "vmgenid"];
/// Lines that match the behavior of Basalt, and so need no translation.
const DEFAULT_SETTINGS: &[(&str, &str)] = &[
    ("acpi", "1"),
    ("agent", "0"),
    ("balloon", "0"),
    ("cpu", "cputype=host"),
    ("cpu", "host"),
    ("cpulimit", "0"),
    ("kvm", "1"),
    ("machine", "q35"),
    ("numa", "0"),
    ("rng0", "source=/dev/urandom"),
    ("serial0", "socket"),
    ("tablet", "1"),
    ("template", "0"),
];
/// Keys that are not imported, without their numeric suffix, and their descriptions for the warning.
const OMITTED_KEYS: &[(&[&str], &str)] = &[
    (&["affinity"], "its pinning to CPUs of the host"),
    (&["agent"], "the QEMU guest agent"),
    (&["args"], "extra arguments for QEMU"),
    (&["audio"], "a sound card"),
    (&["balloon", "shares"], "automatic ballooning"),
    (
        &[
            "cicustom",
            "cipassword",
            "citype",
            "ciupgrade",
            "ciuser",
            "ipconfig",
            "nameserver",
            "searchdomain",
            "sshkeys",
        ],
        "settings for cloud-init",
    ),
    (&["cpu"], "the model of its CPUs"),
    (&["hostpci"], "a PCI device of the host"),
    (&["hugepages", "keephugepages"], "huge pages"),
    (&["machine"], "its machine type"),
    (&["parallel"], "a parallel port"),
    (&["runningcpu", "runningmachine", "vmstate"], "its saved memory"),
    (&["serial"], "a serial port"),
    (&["unused"], "a disk that it does not use"),
    (&["usb"], "a USB device"),
    (&["vga"], "its graphics card model"),
    (&["virtiofs"], "a shared directory"),
];
/// The highest `boot.autostart.priority`. Basalt starts high priorities first, whereas Proxmox starts VMs with a low
/// `order` first and VMs without an `order` last. The priority is therefore this value minus the `order`.
const MAX_PRIORITY: u32 = 1_000_000;

/// Converts one line, or lists it as omitted.
pub(super) fn convert_line(vm: &mut Vm, key: &str, value: &str) {
    if INTERNAL_KEYS.contains(&key)
        || DEFAULT_SETTINGS.contains(&(key, value))
        || translate_key(vm, key, value).is_some()
    {
        return;
    }
    let base_key = key.trim_end_matches(|c: char| c.is_ascii_digit());
    match OMITTED_KEYS.iter().find(|(keys, _)| keys.contains(&base_key)) {
        Some((_, description)) => vm.record_omitted(format!("{description} ({key})")),
        None => vm.record_omitted(format!("the line {key}")),
    }
}

/// Applies one line to the VM. Returns `None` if the line is not understood. The second argument of `Options::parse` is
/// the option to which a value without a name belongs.
fn translate_key(vm: &mut Vm, key: &str, value: &str) -> Option<()> {
    match key {
        "onboot" | "protection" => {
            let name = if key == "onboot" { "boot.autostart" } else { DELETE_PROTECTION_KEY };
            if parse_flag(value)? {
                vm.set_config(name, true);
            }
        }
        "cpulimit" => vm.set_config("limits.cpu.allowance", format!("{}ms/100ms", parse_scaled(value, 100)?)),
        "tags" => vm.set_config("user.tags", value),
        "startup" => read_startup(vm, Options::parse(value, "order")),
        "smbios1" => read_smbios(vm, Options::parse(value, "uuid")),
        "efidisk0" => {
            vm.secure_boot = Options::parse(value, "file").take_flag("pre-enrolled-keys");
            vm.record_omitted("the UEFI variables (efidisk0)");
        }
        "tpmstate0" => {
            vm.has_tpm = true;
            vm.record_omitted("the keys in its TPM (tpmstate0)");
        }
        "watchdog" => {
            let mut options = Options::parse(value, "model");
            options.remove_defaults(&[("model", "i6300esb"), ("action", "reset")]);
            options.report_as_omitted(vm, key);
            vm.set_config("hardware.watchdog", true);
        }
        _ => return None,
    }
    Some(())
}

/// Translates the `startup` line. The limits of `up` and `down` are the highest values, in seconds, that Basalt's keys
/// accept.
fn read_startup(vm: &mut Vm, mut options: Options<'_>) {
    let mut take_number =
        |name, max| options.take_as(name, |text| text.parse::<u32>().ok().filter(|number| *number <= max));
    for (key, value) in [
        ("boot.autostart.priority", take_number("order", MAX_PRIORITY - 1).map(|order| MAX_PRIORITY - order)),
        ("boot.autostart.delay", take_number("up", 3600)),
        ("boot.host_shutdown_timeout", take_number("down", 86_400)),
    ] {
        if let Some(value) = value {
            vm.set_config(key, value);
        }
    }
    options.report_as_omitted(vm, "startup");
}

/// Keeps the VM's SMBIOS UUID, by which software licences and cloud-init identify it.
fn read_smbios(vm: &mut Vm, mut options: Options<'_>) {
    let is_uuid = |text: &&str| {
        let lengths = text.split('-').map(str::len);
        lengths.eq([8, 4, 4, 4, 12]) && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
    };
    if let Some(uuid) = options.take_as("uuid", |text| Some(text).filter(is_uuid)) {
        vm.set_config("volatile.uuid", uuid.to_lowercase());
    }
    // Discard `base64`, which only says how the other options are encoded.
    options.take("base64");
    if !options.is_empty() {
        vm.record_omitted("its SMBIOS strings (smbios1)");
    }
}
