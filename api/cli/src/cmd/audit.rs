//! `basalt audit`: prints the audit log.

use std::collections::BTreeSet;

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::audit::{Kind, MAX_LIMIT, Missing, Page, Record};
use clap::Args;
use serde_json::Value;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::{Duration, OffsetDateTime};

use crate::context::Context;
use crate::output::{self, Format, Output};
use crate::table::Table;

#[derive(Debug, Args)]
pub(crate) struct Audit {
    /// Only records from this time on: a date, a time in RFC 3339, or an age such as 30m, 2h or 7d
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only records before this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only records of this identity and its API tokens: its name, or METHOD/ID
    #[arg(long)]
    identity: Option<String>,
    /// Only records of the object at this API path, and of those below it
    #[arg(long, value_name = "PATH")]
    object: Option<String>,
    /// Only records of this instance
    #[arg(long, value_name = "NAME", conflicts_with = "object")]
    instance: Option<String>,
    /// Only records that contain all of these words; the whole log is searched
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Number of records
    #[arg(short = 'n', long, value_name = "COUNT", default_value = "100", value_parser = parse_positive_count)]
    limit: usize,
    /// Print all records
    #[arg(short, long, conflicts_with = "limit")]
    all: bool,
    #[command(flatten)]
    output: Output,
}

/// Columns of CSV: the fields of a record.
const CSV_FIELD_NAMES: &str = "id time member kind identity name method role address verb route project object action keys \
                      program status error operation detail count credential owner description";

fn parse_positive_count(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|count| *count > 0).ok_or("must be a whole number from 1")
}

pub(crate) async fn audit(context: &Context, args: Audit) -> Result<()> {
    let client = context.client()?;
    let path = query_path(&args, &client, context.explicit_project());
    let client = client.in_project(None);
    let mut printer = Printer { output: args.output, printed_count: 0, buffered_records: Vec::new() };
    let mut remaining_records = if args.all { usize::MAX } else { args.limit };
    let mut cursor = None;
    let mut missing_record_warnings = BTreeSet::new();
    while remaining_records > 0 {
        let limit = remaining_records.min(MAX_LIMIT).to_string();
        let page: Page = client
            .get(path.clone().with_query("limit", &limit).with_optional_query("cursor", cursor.as_deref()))
            .await?;
        remaining_records = remaining_records.saturating_sub(page.records.len());
        missing_record_warnings.extend(page.missing.iter().map(missing_records_warning));
        printer.add(page.records)?;
        if page.cursor.is_empty() {
            break;
        }
        cursor = Some(page.cursor);
    }
    printer.finish()?;
    // Printed even with --quiet: an incomplete export must not look complete.
    missing_record_warnings.into_iter().for_each(output::eprint_line);
    Ok(())
}

fn query_path(args: &Audit, client: &Client, project: Option<&str>) -> Path {
    let instance = args.instance.as_ref().map(|name| Path::of_collection("instances").segment(name).to_string());
    let now = OffsetDateTime::now_utc();
    let [since, until] = [&args.since, &args.until].map(|text| text.as_deref().map(|text| absolute_time(text, now)));
    Path::of_collection("audit")
        .with_optional_query("since", since.as_deref())
        .with_optional_query("until", until.as_deref())
        .with_optional_query("project", if instance.is_some() { Some(client.project()) } else { project })
        .with_optional_query("identity", args.identity.as_deref())
        .with_optional_query("search", args.search.as_deref())
        .with_optional_query("object", instance.as_deref().or(args.object.as_deref()))
}

/// Converts an age such as `2h` into a time in RFC 3339. Other text is returned unchanged, for the server to check.
fn absolute_time(text: &str, now: OffsetDateTime) -> String {
    let subtract_age = |(unit, unit_seconds): (char, i64)| {
        let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
        now.checked_sub(Duration::seconds(i64::from(count) * unit_seconds))?.format(&Rfc3339).ok()
    };
    [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)]
        .into_iter()
        .find_map(subtract_age)
        .unwrap_or_else(|| text.to_owned())
}

fn missing_records_warning(missing: &Missing) -> String {
    match missing.member.as_str() {
        "" => format!("Warning: {}", missing.reason),
        member => format!("Warning: the records of {member} are missing: {}", missing.reason),
    }
}

/// Prints JSON and CSV page by page, since an export can have millions of records.
struct Printer {
    output: Output,
    printed_count: usize,
    /// Records buffered for the formats that cannot be printed page by page.
    buffered_records: Vec<Record>,
}

impl Printer {
    fn add(&mut self, records: Vec<Record>) -> Result<()> {
        let text = match self.output.format {
            _ if records.is_empty() => return Ok(()),
            Format::HeadedCsv if self.printed_count == 0 => csv_table(&records)?.render_csv_with_headings(),
            Format::Csv | Format::HeadedCsv => csv_table(&records)?.render_csv(),
            Format::Json => {
                let objects = records.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?;
                format!("{}{}", if self.printed_count == 0 { "[" } else { ",\n" }, objects.join(",\n"))
            }
            Format::Table | Format::Yaml | Format::Compact | Format::BareTable | Format::BareCompact => {
                self.buffered_records.extend(records);
                return Ok(());
            }
        };
        self.printed_count += records.len();
        output::print(&text)
    }

    fn finish(self) -> Result<()> {
        match (self.output.format, self.printed_count) {
            (Format::HeadedCsv, 0) => output::print(&csv_table(&[])?.render_csv_with_headings()),
            (_, 0) => self.output.print_list(&self.buffered_records, || summary_table(&self.buffered_records)),
            (Format::Json, _) => output::print("]\n"),
            _ => Ok(()),
        }
    }
}

/// Escapes line breaks and tabs, so that text in a name cannot look like another record.
fn escape_line_breaks(text: &str) -> String {
    text.replace('\n', "\\x0a").replace('\t', "\\x09")
}

fn csv_table(records: &[Record]) -> Result<Table> {
    let mut table = Table::new(CSV_FIELD_NAMES.split(' ').map(str::to_uppercase));
    for record in records {
        let object = serde_json::to_value(record)?;
        let format_cell = |name: &str| match &object[name] {
            Value::Null => String::new(),
            Value::String(text) => escape_line_breaks(text),
            // `keys`, the names of the changed keys, fields and devices, is the only array in a record.
            Value::Array(_) => escape_line_breaks(&record.keys.join(" ")),
            other => other.to_string(),
        };
        table.add_row(CSV_FIELD_NAMES.split(' ').map(format_cell));
    }
    Ok(table)
}

fn summary_table(records: &[Record]) -> Table {
    let mut table = Table::new(["TIME (UTC)", "IDENTITY", "ADDRESS", "PROJECT", "OBJECT", "ACTION", "RESULT"]);
    for record in records {
        let time =
            output::format_time(&record.time, format_description!("[year]-[month]-[day] [hour]:[minute]:[second]"));
        let object = record.object.trim_prefix("/1.0/");
        let cells = [
            time.as_str(),
            &caller_text(record),
            &record.address,
            &record.project,
            object,
            action_text(record),
            &result_text(record),
        ];
        table.add_row(cells.map(escape_line_breaks));
    }
    table
}

/// Returns the caller's name with the kind of its credential, because an API token may have the same name as a user.
fn caller_text(record: &Record) -> String {
    let name = if record.name.is_empty() { &record.identity } else { &record.name };
    if record.credential.is_empty() { name.clone() } else { format!("{name} ({})", record.credential) }
}

/// Returns the record's description. Falls back to its action or HTTP verb, because servers of release 0.1.0 send
/// no description.
fn action_text(record: &Record) -> &str {
    [&record.description, &record.action].into_iter().find(|text| !text.is_empty()).unwrap_or(&record.verb)
}

fn result_text(record: &Record) -> String {
    let result = match (record.kind, record.status, record.error.as_str()) {
        // The status is 0 if the client left before the response.
        (_, 0, error) => error.to_owned(),
        (Kind::Operation, 200, _) => "finished".into(),
        (Kind::Operation, _, error) => format!("failed: {error}"),
        (_, 202, _) => "started".into(),
        (_, ..400, "") => "ok".into(),
        (_, status, error) => format!("{status} {error}"),
    };
    if record.count > 1 { format!("{result} ({} times)", record.count).trim().to_owned() } else { result }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_become_times() {
        let now = OffsetDateTime::parse("2030-01-31T12:00:00Z", &Rfc3339).unwrap();
        let times = ["90m", "7d", "2030-01-01", "4294967295d"].map(|text| absolute_time(text, now));
        assert_eq!(times, ["2030-01-31T10:30:00Z", "2030-01-24T12:00:00Z", "2030-01-01", "4294967295d"]);
    }

    #[test]
    fn control_characters_and_formulas_in_records_are_escaped() {
        let records = [Record {
            id: "1-7".into(),
            identity: "=cmd()".into(),
            verb: "GET".into(),
            route: "/1.0/instances/{name}/files".into(),
            object: "/1.0/instances/a\n\x1b[2J".into(),
            keys: vec!["@a".into(), "b".into()],
            description: "Read file: @a, b".into(),
            status: 403,
            error: "no".into(),
            count: 5,
            ..Record::default()
        }];
        let csv = "1-7,,,request,'=cmd(),,,,,GET,/1.0/instances/{name}/files,,/1.0/instances/a\\x0a\\x1b[2J,,'@a b,,403,no,,,5,,,\"Read file: @a, b\"\n";
        assert_eq!(csv_table(&records).unwrap().render_csv(), csv);
        let table = summary_table(&records).render_boxed();
        assert!(table.contains("| instances/a\\x0a\\x1b[2J | Read file: @a, b | 403 no (5 times) |"), "{table}");
    }
}
