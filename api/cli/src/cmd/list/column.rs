//! Columns of the instance list: built-in columns, which are selected by letter, and configuration keys.

use anyhow::{Result, bail};
use basalt_types::instance::Full;
use basalt_types::protection::{Protection, Verdict};

use crate::output;

/// Number of characters of an abbreviated image fingerprint.
const SHORT_FINGERPRINT_CHARS: usize = 12;

pub(super) struct Column {
    pub(super) heading: String,
    source: CellSource,
    /// Maximum number of characters in a cell.
    max_width: Option<usize>,
}

enum CellSource {
    /// A function that formats the cell. `Full` is an instance with its state and snapshots.
    BuiltIn(fn(&Full) -> String),
    /// The summary of the verdict that a function selects.
    Verdict(fn(&Protection) -> &Verdict),
    /// The value of a configuration key of the instance.
    Key(String),
    /// The value of a key of the device `name`.
    Device { name: String, key: String },
}

/// A column's letter, its heading, and the function that formats its cell.
type BuiltInColumn = (char, &'static str, fn(&Full) -> String);

const BUILT_IN_COLUMNS: &[BuiltInColumn] = &[
    ('n', "NAME", |i| i.instance.name.clone()),
    ('s', "STATE", |i| i.instance.status.to_uppercase()),
    ('4', "IPV4", |i| addresses(i, "inet")),
    ('6', "IPV6", |i| addresses(i, "inet6")),
    ('t', "TYPE", kind),
    ('S', "SNAPSHOTS", |i| i.snapshots.len().to_string()),
    ('L', "LOCATION", |i| i.instance.location.clone()),
    ('p', "PID", |i| positive_number_text(i.state.pid)),
    ('P', "PROFILES", |i| i.instance.profiles.join("\n")),
    ('m', "MEMORY USAGE", |i| size_text(i.state.memory.usage)),
    ('M', "MEMORY USAGE%", memory_percent),
    ('D', "DISK USAGE", |i| size_text(i.state.disk.get("root").map_or(0, |d| d.usage))),
    ('N', "PROCESSES", |i| positive_number_text(i.state.processes)),
    ('u', "CPU USAGE", cpu_time),
    ('U', "STARTED AT", |i| output::format_date_time(&i.state.started_at)),
    ('c', "CREATED AT", |i| output::format_date_time(&i.instance.created_at)),
    ('l', "LAST USED AT", |i| output::format_date_time(&i.instance.last_used_at)),
    ('a', "ARCHITECTURE", |i| i.instance.architecture.clone()),
    ('b', "STORAGE POOL", root_pool),
    ('f', "BASE IMAGE", |i| base_image(i).chars().take(SHORT_FINGERPRINT_CHARS).collect()),
    ('F', "BASE IMAGE", |i| base_image(i).to_owned()),
    ('d', "DESCRIPTION", |i| i.instance.description.clone()),
    ('e', "PROJECT", |i| i.instance.project.clone()),
    ('r', "COPY AGE", standby_age),
];

/// A column's letter, its heading, and the function that selects its verdict.
type VerdictColumn = (char, &'static str, fn(&Protection) -> &Verdict);

const VERDICT_COLUMNS: &[VerdictColumn] =
    &[('o', "FAILOVER", |protection| &protection.failover), ('B', "BACKUP", |protection| &protection.backup)];

/// Parses a comma-separated list of columns, such as `ns4` or `n,user.role:ROLE`. Each entry is either a run of letters
/// of built-in columns, or one configuration key.
pub(super) fn parse(text: &str) -> Result<Vec<Column>> {
    let mut columns = Vec::new();
    for entry in text.split(',') {
        if entry.contains(['.', ':']) {
            columns.push(parse_key_column(entry)?);
            continue;
        }
        for letter in entry.chars() {
            columns.push(parse_letter_column(letter)?);
        }
    }
    Ok(columns)
}

fn parse_letter_column(letter: char) -> Result<Column> {
    let column = |heading: &str, source| Column { heading: heading.to_owned(), source, max_width: None };
    if let Some((_, heading, format_cell)) = BUILT_IN_COLUMNS.iter().find(|(known, ..)| *known == letter) {
        return Ok(column(heading, CellSource::BuiltIn(*format_cell)));
    }
    if let Some((_, heading, select_verdict)) = VERDICT_COLUMNS.iter().find(|(known, ..)| *known == letter) {
        return Ok(column(heading, CellSource::Verdict(*select_verdict)));
    }
    bail!("unknown column {letter:?}: see `basalt list --help`")
}

/// Parses `[config:]KEY[:HEADING[:WIDTH]]` or `devices:DEVICE.KEY[:HEADING[:WIDTH]]`. The width -1 means no limit, and
/// 0 means the width of the heading.
fn parse_key_column(entry: &str) -> Result<Column> {
    let (is_device_key, rest) = match (entry.strip_prefix("devices:"), entry.strip_prefix("config:")) {
        (Some(rest), _) => (true, rest),
        (None, Some(rest)) => (false, rest),
        (None, None) => (false, entry),
    };
    let mut parts = rest.splitn(3, ':');
    let key = parts.next().unwrap_or_default();
    let heading = parts.next().filter(|heading| !heading.is_empty()).map_or_else(|| key.to_uppercase(), str::to_owned);
    let width = match parts.next() {
        None | Some("-1") => None,
        Some("0") => Some(heading.chars().count()),
        Some(width) => match width.parse() {
            Ok(width) => Some(width),
            Err(_) => bail!("column {entry:?}: the width {width:?} is not a whole number"),
        },
    };
    let source = match (is_device_key, key.split_once('.')) {
        (false, _) => CellSource::Key(key.to_owned()),
        (true, Some((name, key))) => CellSource::Device { name: name.to_owned(), key: key.to_owned() },
        (true, None) => bail!("column {entry:?} must be devices:DEVICE.KEY"),
    };
    Ok(Column { heading, source, max_width: width })
}

impl Column {
    pub(super) fn shows_verdict(&self) -> bool {
        matches!(self.source, CellSource::Verdict(_))
    }

    pub(super) fn cell(&self, full_instance: &Full) -> String {
        let instance = &full_instance.instance;
        let text = match &self.source {
            CellSource::BuiltIn(format_cell) => format_cell(full_instance),
            CellSource::Verdict(select_verdict) => {
                let verdict = full_instance.protection.as_ref().map(select_verdict);
                verdict.map(|verdict| verdict.summary.to_uppercase()).unwrap_or_default()
            }
            CellSource::Key(key) => {
                instance.config.get(key).or_else(|| instance.expanded_config.get(key)).cloned().unwrap_or_default()
            }
            CellSource::Device { name, key } => {
                instance.expanded_devices.get(name).and_then(|device| device.get(key)).cloned().unwrap_or_default()
            }
        };
        match self.max_width {
            Some(width) => text.chars().take(width).collect(),
            None => text,
        }
    }
}

fn kind(full: &Full) -> String {
    let kind = full.instance.kind.replace('-', " ").to_uppercase();
    if full.instance.ephemeral { format!("{kind} (EPHEMERAL)") } else { kind }
}

/// Global addresses with their interface, one for each line.
fn addresses(full: &Full, family: &str) -> String {
    let mut lines = Vec::new();
    for (name, interface) in &full.state.network {
        let global_addresses = interface.addresses.iter().filter(|a| a.family == family && a.scope == "global");
        lines.extend(global_addresses.map(|a| format!("{} ({name})", a.address)));
    }
    lines.join("\n")
}

fn positive_number_text(value: i64) -> String {
    if value > 0 { value.to_string() } else { String::new() }
}

fn size_text(value: i64) -> String {
    u64::try_from(value).ok().filter(|&v| v > 0).map_or_else(String::new, output::format_bytes)
}

fn memory_percent(full: &Full) -> String {
    let memory = &full.state.memory;
    if memory.usage > 0 && memory.total > 0 {
        format!("{:.1}%", memory.usage as f64 * 100.0 / memory.total as f64)
    } else {
        String::new()
    }
}

fn cpu_time(full: &Full) -> String {
    let nanoseconds = full.state.cpu.usage;
    if nanoseconds > 0 { format!("{}s", nanoseconds / 1_000_000_000) } else { String::new() }
}

fn standby_age(full: &Full) -> String {
    full.state.standby_age.map_or_else(String::new, |age| format!("{age}s"))
}

fn root_pool(full: &Full) -> String {
    let root =
        full.instance.expanded_devices.values().find(|device| device.get("path").is_some_and(|path| path == "/"));
    root.and_then(|device| device.get("pool")).cloned().unwrap_or_default()
}

fn base_image(full: &Full) -> &str {
    full.instance.config.get("volatile.base_image").map_or("", String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn web() -> Full {
        let text = r#"{"name":"web1","config":{"volatile.base_image":"0123456789abcdef"},
            "expanded_config":{"user.role":"front"},
            "expanded_devices":{"root":{"path":"/","pool":"fast"},"eth0":{"network":"lan"}},
            "state":{"status":"Running","pid":7,"standby_age":12,"cpu":{"usage":2500000000},"memory":{"usage":1,"total":4},"network":{
                "lo":{"addresses":[{"family":"inet","address":"127.0.0.1","scope":"local"}]},
                "eth0":{"addresses":[{"family":"inet","address":"10.0.0.2","scope":"global"},
                                     {"family":"inet6","address":"fe80::1","scope":"link"}]}}}}"#;
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn only_reachable_addresses_are_shown() {
        assert_eq!(addresses(&web(), "inet"), "10.0.0.2 (eth0)");
        assert_eq!(addresses(&web(), "inet6"), "");
    }

    #[test]
    fn columns_are_letters_or_keys() {
        let columns = parse("nbfuMr,user.role,user.role:ROLE:2,devices:eth0.network:NET,config:user.none").unwrap();
        let shown: Vec<(String, String)> = columns.iter().map(|c| (c.heading.clone(), c.cell(&web()))).collect();
        let expected = [
            ("NAME", "web1"),
            ("STORAGE POOL", "fast"),
            ("BASE IMAGE", "0123456789ab"),
            ("CPU USAGE", "2s"),
            ("MEMORY USAGE%", "25.0%"),
            ("COPY AGE", "12s"),
            ("USER.ROLE", "front"),
            ("ROLE", "fr"),
            ("NET", "lan"),
            ("USER.NONE", ""),
        ];
        assert_eq!(shown, expected.map(|(heading, cell)| (heading.to_owned(), cell.to_owned())));
        for bad in ["?", "n,z", "user.a:A:wide", "devices:eth0"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
