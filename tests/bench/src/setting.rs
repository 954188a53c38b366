//! What a reader needs to know about a run: date, commit, hardware, and the versions of the peers.

use basalt_tests::host;

const PEERS: [(&str, &str); 6] = [
    ("etcd", "etcd"),
    ("Incus", "incus"),
    ("LXC", "lxc-start"),
    ("QEMU", "qemu-system-x86_64"),
    ("Open vSwitch", "ovsdb-server"),
    ("restic", "restic"),
];

/// Describes a run of `command` that starts now, in two lines.
pub(super) fn describe(command: &str) -> String {
    let date = host::try_run(&["date", "--utc", "+%Y-%m-%d %H:%M UTC"]).unwrap_or_default();
    let peers = PEERS.iter().filter_map(|(name, program)| Some(format!("; {name} {}", version(program)?)));
    format!("`{command}`, {}, {}.\n{}{}.", date.trim(), commit(), hardware(), peers.collect::<String>())
}

fn commit() -> String {
    let Some(id) = host::try_run(&["git", "rev-parse", "--short", "HEAD"]) else { return "unknown commit".into() };
    // An earlier run may have changed the pages with figures.
    let but_pages = ":(top,exclude)*.md";
    let changes = host::try_run(&["git", "status", "--porcelain", "--untracked-files=no", "--", ":/", but_pages]);
    format!("commit {}{}", id.trim(), if changes.is_some_and(|c| c.is_empty()) { "" } else { " with changes" })
}

fn hardware() -> String {
    let model = field("/proc/cpuinfo", "model name").unwrap_or_else(|| std::env::consts::ARCH.into());
    // A hypervisor may give all generations of a processor the same name.
    let generation = field("/proc/cpuinfo", "cpu family").zip(field("/proc/cpuinfo", "model"));
    let generation = generation.map(|(family, model)| format!(" (family {family}, model {model})")).unwrap_or_default();
    let is_vm = field("/proc/cpuinfo", "flags").is_some_and(|flags| flags.split(' ').any(|flag| flag == "hypervisor"));
    let kind = if is_vm { "A VM on " } else { "" };
    let disk = host::try_run(&["findmnt", "-no", "FSTYPE", "-T", "/var/lib"]).unwrap_or_default();
    let disk = disk.lines().last().unwrap_or("unknown file system");
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let kib = field("/proc/meminfo", "MemTotal").and_then(|total| total.strip_suffix(" kB")?.parse::<f64>().ok());
    let gib = kib.unwrap_or(f64::NAN) / 1024.0 / 1024.0;
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{kind}{model}{generation}, {cores} core(s), {gib:.1} GiB, {disk}, Linux {}", kernel.trim())
}

/// The value of the first line `name: value` in a file.
fn field(file: &str, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    let (_, value) = text.lines().filter_map(|line| line.split_once(':')).find(|(key, _)| key.trim() == name)?;
    Some(value.trim().to_owned())
}

/// `None` if the program is not installed.
fn version(program: &str) -> Option<String> {
    let argument = if program == "restic" { "version" } else { "--version" };
    let text = host::try_run(&[host::which(program)?.to_str()?, argument])?;
    text.split_whitespace().find(|word| word.starts_with(|c: char| c.is_ascii_digit())).map(str::to_owned)
}
