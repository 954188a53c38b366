//! Splits the configuration file of a Proxmox VM into its description and its keys.

use std::collections::BTreeMap;

pub(super) type Keys<'a> = BTreeMap<&'a str, &'a str>;

/// The active configuration of a VM.
#[derive(Debug, Default)]
pub(super) struct ConfigFile<'a> {
    pub(super) description: String,
    /// If a key occurs on several lines, the last value is kept.
    pub(super) keys: Keys<'a>,
    /// Descriptions of the ignored sections and malformed lines.
    pub(super) omissions: Vec<String>,
}

impl<'a> ConfigFile<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        let mut file = ConfigFile::default();
        let mut section = None;
        let mut description_lines = Vec::new();
        let mut pending_keys = Vec::new();
        let is_pending = |section: &str| section.eq_ignore_ascii_case("pending");
        let lines = text.lines().map(str::trim);
        for (number, line) in (1..).zip(lines).filter(|(_, line)| !line.is_empty()) {
            if let Some(name) = line.strip_circumfix('[', ']') {
                section = Some(name);
                // Proxmox uses the pending and special sections internally. All others are snapshots.
                if !is_pending(name) && !name.starts_with("special:") {
                    file.omissions.push(format!("snapshot {name}"));
                }
                continue;
            }
            match (section, line.strip_prefix('#'), split_key_value(line)) {
                // Skip the comments that a Proxmox backup adds, because they are not part of the description.
                (None, Some(comment), _) if comment.starts_with("qmdump#") || comment.starts_with("vzdump#") => {}
                (None, Some(comment), _) | (None, None, Some(("description", comment))) => {
                    description_lines.push(basalt_types::percent_decode(comment));
                }
                // In Proxmox, `cdrom` is an alias of `ide2`.
                (None, None, Some(("cdrom", value))) => _ = file.keys.insert("ide2", value),
                (None, None, Some((key, value))) => _ = file.keys.insert(key, value),
                (None, None, None) => file.omissions.push(format!("line {number}, which is not KEY: VALUE")),
                (Some(name), None, Some((key, value))) if is_pending(name) => {
                    // The section `pending` holds changes for the next start. Its line `delete` names the keys that
                    // will be removed.
                    pending_keys.push(if key == "delete" { value } else { key });
                }
                (Some(_), ..) => {}
            }
        }
        if !pending_keys.is_empty() {
            file.omissions.push(format!("changes pending until its next start ({})", pending_keys.join(", ")));
        }
        file.description = description_lines.join("\n").trim().to_owned();
        file
    }
}

fn split_key_value(line: &str) -> Option<(&str, &str)> {
    let (key, value) = line.split_once(':')?;
    let is_word = |key: &&str| !key.is_empty() && key.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    Some((Some(key.trim()).filter(is_word)?, value.trim()))
}

/// Removes the keys that consist of `prefix` and a number, and returns them with their values, in numeric order.
pub(super) fn take_numbered<'a>(keys: &mut Keys<'a>, prefix: &str) -> Vec<(&'a str, &'a str)> {
    let key_number = |key: &str| key.strip_prefix(prefix)?.parse::<u32>().ok();
    let mut entries: Vec<_> =
        keys.iter().map(|(key, value)| (*key, *value)).filter(|(key, _)| key_number(key).is_some()).collect();
    entries.sort_by_key(|(key, _)| key_number(key));
    keys.retain(|key, _| key_number(key).is_none());
    entries
}
