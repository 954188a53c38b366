//! Output of results: a table for people, or complete objects for programs.
//!
//! Names, descriptions and logs are untrusted. On a terminal, their control characters are escaped.

use std::io::{self, IsTerminal, Write};

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};
use serde::Serialize;
use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::{OffsetDateTime, UtcDateTime};

use crate::table::Table;
use crate::text::escape_controls;

/// Output formats of lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    #[default]
    Table,
    Json,
    Yaml,
    Csv,
    Compact,
    #[value(name = "table,noheader")]
    BareTable,
    #[value(name = "compact,noheader")]
    BareCompact,
    #[value(name = "csv,header")]
    HeadedCsv,
}

/// `--format`, for commands that print lists.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Output {
    /// Output format
    #[arg(short = 'f', long, value_enum, default_value_t)]
    pub(crate) format: Format,
}

impl Output {
    /// Prints the complete `objects`, or their table.
    pub(crate) fn print_list<T: Serialize>(self, objects: &[T], build_table: impl FnOnce() -> Table) -> Result<()> {
        match self.format {
            Format::Table => print(&match terminal_width() {
                Some(columns) => build_table().render_to_fit(columns),
                None => build_table().render_boxed(),
            }),
            Format::Compact => print(&build_table().render_compact()),
            Format::Csv => print(&build_table().render_csv()),
            Format::BareTable => print(&build_table().without_headings().render_boxed()),
            Format::BareCompact => print(&build_table().without_headings().render_compact()),
            Format::HeadedCsv => print(&build_table().render_csv_with_headings()),
            Format::Json => print(&(serde_json::to_string(objects)? + "\n")),
            Format::Yaml => print(&to_yaml(&objects)?),
        }
    }
}

/// The width of standard output, if that is a terminal that knows it.
fn terminal_width() -> Option<usize> {
    rustix::termios::tcgetwinsize(io::stdout()).ok().map(|size| usize::from(size.ws_col)).filter(|columns| *columns > 0)
}

/// Writes to standard output.
pub(crate) fn print(text: &str) -> Result<()> {
    if io::stdout().is_terminal() { print_unescaped(&escape_controls(text)) } else { print_unescaped(text) }
}

/// Writes to standard output without escaping control characters. Returns an error where `print!` would panic, for
/// example on a closed pipe.
pub(crate) fn print_unescaped(text: &str) -> Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()?;
    Ok(())
}

/// Writes a line to standard output.
pub(crate) fn print_line(text: impl AsRef<str>) -> Result<()> {
    print(&format!("{}\n", text.as_ref()))
}

/// Writes a line to standard error.
pub(crate) fn eprint_line(text: impl AsRef<str>) {
    eprint_text(format!("{}\n", text.as_ref()));
}

/// Writes to standard error, and ignores failures: there is no other place to report them.
pub(crate) fn eprint_text(text: impl AsRef<str>) {
    let _ = write!(io::stderr(), "{}", escape_controls(text.as_ref()));
}

/// An object as YAML.
pub(crate) fn to_yaml<T: Serialize>(object: &T) -> Result<String> {
    let mut text = serde_saphyr::to_string(object).context("cannot convert the object to YAML")?;
    if !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(text)
}

/// A number of bytes with a readable unit.
pub(crate) fn format_bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut unit = 0;
    let mut value = count as f64;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count}B") } else { format!("{value:.2}{}", UNITS[unit]) }
}

/// A time of the API as `2026-11-23 01:02 UTC`; empty for "never", which is the year 1 or the Unix epoch.
pub(crate) fn format_date_time(text: &str) -> String {
    if parse_time(text).is_some_and(|time| time.year() == 1 || time.unix_timestamp() == 0) {
        return String::new();
    }
    format_time(text, format_description!("[year]-[month]-[day] [hour]:[minute] UTC"))
}

/// A time of the API as `01:02:03`, in UTC.
pub(crate) fn format_time_of_day(text: &str) -> String {
    format_time(text, format_description!("[hour]:[minute]:[second]"))
}

/// Formats a time of the API in UTC. Any other text is returned unchanged.
pub(crate) fn format_time(text: &str, format: &[BorrowedFormatItem<'_>]) -> String {
    parse_time(text).and_then(|time| time.format(format).ok()).unwrap_or_else(|| text.to_owned())
}

fn parse_time(text: &str) -> Option<UtcDateTime> {
    OffsetDateTime::parse(text, &Rfc3339).ok()?.checked_to_utc()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_times_are_readable() {
        assert_eq!(format_bytes(512), "512B");
        assert_eq!(format_bytes(3 << 29), "1.50GiB");
        assert_eq!(format_date_time("2026-11-23T01:02:03.123Z"), "2026-11-23 01:02 UTC");
        assert_eq!(format_date_time("0001-01-01T00:00:00Z"), "");
        assert_eq!(format_date_time("1970-01-01T00:00:00Z"), "");
        assert_eq!(format_date_time(""), "");
        assert_eq!(format_date_time("2026-11-23T01:02:03+02:00"), "2026-11-22 23:02 UTC");
    }

    #[test]
    fn yaml_round_trip() {
        let map = std::collections::BTreeMap::from([
            ("user.a".to_owned(), "true".to_owned()),
            ("b".to_owned(), "1: x".to_owned()),
        ]);
        let text = to_yaml(&map).unwrap();
        assert_eq!(crate::yaml::read::<basalt_types::Map>(&text, &serde_json::Value::Null).unwrap(), map);
    }
}
