//! Decides which configuration values a support bundle shows, and removes the other values from messages that quote
//! them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use basalt_model::instance::Config;
use basalt_model::keys::check::Check;
use basalt_model::keys::{self, Entry, OBJECTS, instance};

const OMITTED: &str = "<omitted>";
/// Shorter values, in bytes, are not looked for in messages: they would match ordinary words.
const MIN_SECRET_BYTES: usize = 6;

/// Keys whose values are free text, but only name an object or a path, and can therefore be shown.
const NAME_KEYS: &[&str] =
    &["type", "nictype", "name", "network", "parent", "path", "pool", "source", instance::BACKUPS_TARGET.name()];

/// Whether values of this format cannot hold a secret. Free text, URLs and any format that is not listed here can.
/// `Check` names the format of a key's values: for example, `Allowance` is a CPU limit, `Remotes` are addresses of an
/// OVN database, `Lease` and `Span` are durations, and `Times` is a cron schedule.
fn cannot_hold_secret(check: Check) -> bool {
    use Check::{
        Address, Addresses, Allowance, Architecture, Bool, Cpu, DiskRate, Domain, Domains, Expiry, Gateway4, Gateway6,
        Interface, Interval, Lease, Listen, Mac, Memory, Mode, NetworkName, Networks, Networks4, Networks6, NextHop,
        Number, OneOf, Ranges4, Ranges6, Rate, Remotes, Rlimit, Schedule, Size, Span, Subnet4, Subnet6, Times,
    };
    matches!(check, Bool | Number(..) | OneOf(_) | Cpu | Allowance | Memory | Size | Rate | DiskRate | Rlimit | Mode)
        || matches!(check, Address | Addresses | Gateway4 | Gateway6 | NextHop | Ranges4 | Ranges6 | Subnet4 | Subnet6)
        || matches!(check, Networks | Networks4 | Networks6 | NetworkName | Interface | Mac | Listen | Remotes)
        || matches!(check, Domain | Domains | Expiry | Interval | Lease | Span | Schedule | Times | Architecture)
}

/// The values that have been omitted so far, indexed by their first `MIN_SECRET_BYTES` bytes.
#[derive(Debug, Default)]
pub(super) struct SecretScrubber(HashMap<[u8; MIN_SECRET_BYTES], BTreeSet<String>>);

impl SecretScrubber {
    /// Returns a configuration with only the allowed values. An omitted key that matches a wildcard entry, such as
    /// `user.*`, is shown under the name of that entry.
    pub(super) fn redact_config(&mut self, config: &Config) -> BTreeMap<String, String> {
        let mut redacted_config = BTreeMap::new();
        for (key, value) in config {
            // `OBJECTS` has the table of keys of each kind of object.
            let matching_entries = || OBJECTS.iter().filter_map(|object| keys::find(object.keys, key));
            let is_allowed_by = |entry: &Entry| cannot_hold_secret(entry.check) && entry.check.accepts(value).is_ok();
            let is_name = NAME_KEYS.contains(&key.as_str()) && !value.contains([':', '@']);
            if is_name || matching_entries().any(is_allowed_by) {
                redacted_config.insert(key.clone(), value.clone());
            } else {
                redacted_config.insert(
                    matching_entries().next().map_or("<unknown>", |entry| entry.name).to_owned(),
                    OMITTED.to_owned(),
                );
                self.record_secret(value);
            }
        }
        redacted_config
    }

    /// Records a secret in every form in which messages may quote it: each line, and the value that a line assigns,
    /// both verbatim and escaped.
    fn record_secret(&mut self, value: &str) {
        let lines = value
            .lines()
            .flat_map(|line| [line, line.split_once('=').map_or("", |(_, assigned_value)| assigned_value)]);
        for part in lines.map(str::trim) {
            let escaped_text = format!("{part:?}");
            for form in [part, &escaped_text[1..escaped_text.len() - 1]] {
                if let Some(prefix) = form.as_bytes().first_chunk() {
                    self.0.entry(*prefix).or_default().insert(form.to_owned());
                }
            }
        }
    }

    /// Returns free text without the omitted values, and without the credentials, paths and queries of URLs.
    pub(super) fn scrub(&self, text: &str) -> String {
        // All secrets and private parts of URLs are marked before any of them is removed, because they may overlap.
        let mut is_hidden = vec![false; text.len()];
        for (offset, _) in text.char_indices() {
            let remaining_text = &text[offset..];
            let candidates =
                remaining_text.as_bytes().first_chunk::<MIN_SECRET_BYTES>().and_then(|start| self.0.get(start));
            // The set is sorted, so the last match is the longest.
            if let Some(secret) =
                candidates.into_iter().flatten().rfind(|secret| remaining_text.starts_with(secret.as_str()))
            {
                is_hidden[offset..offset + secret.len()].fill(true);
            }
        }
        for (offset, separator) in text.match_indices("://") {
            let start = offset + separator.len();
            let url = text[start..].split(char::is_whitespace).next().unwrap_or_default();
            let host = host_range(url);
            is_hidden[start..start + host.start].fill(true);
            is_hidden[start + host.end..start + url.len()].fill(true);
        }
        let mut scrubbed_text = String::new();
        for (offset, character) in text.char_indices() {
            if !is_hidden[offset] {
                scrubbed_text.push(character);
            } else if offset == 0 || !is_hidden[offset - 1] {
                scrubbed_text.push_str(OMITTED);
            }
        }
        scrubbed_text
    }
}

/// Returns the range of the host in a URL without its scheme, including the characters that delimit it; empty if the
/// host is ambiguous.
fn host_range(url: &str) -> Range<usize> {
    let start = url.rfind('@').unwrap_or_default();
    let end = url.find(['/', '?', '#']).map_or(url.len(), |offset| offset + 1);
    if start < end { start..end } else { 0..0 }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn only_allowed_values_are_shown() {
        let config =
            [("limits.cpu", "2"), ("limits.memory", "hunter2"), ("user.pin", "7"), ("odd", "x"), ("pool", "p")];
        let expected = [
            ("limits.cpu", "2"),
            ("limits.memory", OMITTED),
            ("user.*", OMITTED),
            ("<unknown>", OMITTED),
            ("pool", "p"),
        ];
        assert_eq!(SecretScrubber::default().redact_config(&map(&config)), map(&expected));
    }

    #[test]
    fn no_key_for_secrets_has_an_allowed_format() {
        let words = ["user.", "environment.", "raw.", "cloud-init.", "smbios11.", "core.proxy_http"];
        for entry in OBJECTS.iter().flat_map(|object| object.keys) {
            let is_secret = words.iter().any(|word| entry.name.starts_with(word))
                || ["secret", "_key", "password"].iter().any(|word| entry.name.ends_with(word));
            assert!(!(is_secret && cannot_hold_secret(entry.check)), "{}", entry.name);
        }
    }

    #[test]
    fn quoted_secrets_are_removed_from_messages() {
        let mut secrets = SecretScrubber::default();
        secrets.redact_config(&map(&[("raw.lxc", "lxc.a = pässword\nlxc.b = say \"hello\""), ("user.a", "pässword2")]));
        let text = r#"bad pässword2, "lxc.b = say \"hello\"" and pässword at https://u:p@example.org/a?t=1 today"#;
        assert_eq!(
            secrets.scrub(text),
            r#"bad <omitted>, "<omitted>" and <omitted> at https://<omitted>@example.org/<omitted> today"#
        );
        secrets.redact_config(&map(&[("user.a", "https://"), ("user.b", "http://example.org")]));
        let text = "https://u:p@a.example http://example.org/?t=1 ftp://u:p/w@b.example";
        assert_eq!(secrets.scrub(text), "<omitted>@a.example <omitted>/<omitted> ftp://<omitted>");
    }
}
