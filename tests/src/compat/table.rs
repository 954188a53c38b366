//! The table of clients: parsing it, updating it from the results of the tests, and comparing it with them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::{Client, Outcome, Record};

const BEGIN: &str = "<!-- compat -->\n";
const END: &str = "<!-- /compat -->";
const YES: &str = "yes";
const NO: &str = "**no**";
/// The client has no such command, or no test covers it.
const NOTHING: &str = "";

/// Whether each feature works with each client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Table {
    cells: BTreeMap<(String, Client), bool>,
}

impl Table {
    /// The results of tests: a cell is `true` if all its tests passed.
    pub fn of(records: &[Record]) -> Self {
        let mut table = Self::default();
        for record in records.iter().filter(|r| r.outcome != Outcome::Skipped) {
            let works = record.outcome == Outcome::Works;
            let cell = table.cells.entry((record.feature.clone(), record.client)).or_insert(true);
            *cell = *cell && works;
        }
        table
    }

    /// Parses the table in the text of a page.
    ///
    /// # Errors
    /// If the page has no table, or one with other content.
    pub fn parse(page: &str) -> Result<Self> {
        let (_, body, _) = split(page)?;
        let mut table = Self::default();
        for line in body.lines().skip(2) {
            let mut fields = line.trim_matches('|').split('|').map(str::trim);
            let feature = fields.next().context("a row without a feature")?;
            for (client, text) in Client::ALL.into_iter().zip(fields) {
                let works = match text {
                    YES => true,
                    NO => false,
                    NOTHING => continue,
                    other => bail!("{feature} with {client}: unexpected {other:?}"),
                };
                table.cells.insert((feature.to_owned(), client), works);
            }
        }
        Ok(table)
    }

    /// The table as Markdown.
    pub fn render(&self) -> String {
        let titles: Vec<&str> = Client::ALL.iter().map(|c| c.title()).collect();
        let mut text = format!("| feature | {} |\n|---|{}\n", titles.join(" | "), "---|".repeat(titles.len()));
        let features: BTreeSet<&String> = self.cells.keys().map(|(feature, _)| feature).collect();
        for feature in features {
            let cell = |client| match self.cells.get(&(feature.clone(), client)) {
                Some(true) => YES,
                Some(false) => NO,
                None => NOTHING,
            };
            let cells: Vec<&str> = Client::ALL.into_iter().map(cell).collect();
            text.push_str(&format!("| {feature} | {} |\n", cells.join(" | ")));
        }
        text
    }

    /// Takes the values of `found` where it has some, and drops features that no test declares.
    #[must_use]
    pub fn updated(mut self, found: &Self, declared: impl Fn(&str) -> bool) -> Self {
        self.cells.extend(found.cells.iter().map(|(key, works)| (key.clone(), *works)));
        self.cells.retain(|(feature, _), _| declared(feature));
        self
    }

    /// Lists the differences from the results in `found`, one a line.
    pub fn faults(&self, found: &Self, declared: impl Fn(&str) -> bool) -> Vec<String> {
        let mut faults = Vec::new();
        for ((feature, client), works) in &found.cells {
            let written = self.cells.get(&(feature.clone(), *client));
            if written != Some(works) {
                let word = |w: Option<&bool>| w.map_or("nothing", |w| if *w { "yes" } else { "no" });
                faults.push(format!(
                    "{feature} with {client}: the page says {}, the tests {}",
                    word(written),
                    word(Some(works))
                ));
            }
        }
        faults.extend(self.undeclared(declared).iter().map(|feature| format!("{feature}: no test declares it")));
        faults
    }

    /// Features of this table that no test declares.
    pub fn undeclared(&self, declared: impl Fn(&str) -> bool) -> BTreeSet<&str> {
        self.cells.keys().map(|(feature, _)| feature.as_str()).filter(|feature| !declared(feature)).collect()
    }

    /// Number of cells of this table that `found` has no result for.
    pub fn not_run(&self, found: &Self) -> usize {
        self.cells.keys().filter(|key| !found.cells.contains_key(key)).count()
    }
}

fn split(page: &str) -> Result<(&str, &str, &str)> {
    let (head, rest) = page.split_once(BEGIN).context("no <!-- compat --> in the page")?;
    let (body, tail) = rest.split_once(END).context("no <!-- /compat --> in the page")?;
    Ok((head, body, tail))
}

/// Replaces the table in the text of a page.
///
/// # Errors
/// If the page has no place for one.
pub fn replace(page: &str, table: &Table) -> Result<String> {
    let (head, _, tail) = split(page)?;
    Ok(format!("{head}{BEGIN}{}{END}{tail}", table.render()))
}

/// The sources of the suites, which contain every feature as a literal.
///
/// # Errors
/// If they cannot be read.
pub fn sources(directory: &Path) -> Result<String> {
    let mut text = String::new();
    for entry in std::fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            text.push_str(&sources(&path)?);
        } else if path.extension().is_some_and(|e| e == "rs" || e == "py" || e == "yml") {
            text.push_str(&std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?);
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(cells: &[(&str, Client, Outcome)]) -> Table {
        let record = |(feature, client, outcome): &(&str, Client, Outcome)| Record {
            feature: (*feature).into(),
            client: *client,
            outcome: *outcome,
        };
        Table::of(&cells.iter().map(record).collect::<Vec<_>>())
    }

    #[test]
    fn a_rendered_table_can_be_parsed() {
        let table = found(&[
            ("exec: pty", Client::Lxc, Outcome::Works),
            ("exec: pty", Client::Incus, Outcome::Fails),
            ("top", Client::Incus, Outcome::Works),
        ]);
        let page = replace("# Title\n<!-- compat -->\n<!-- /compat -->\nrest\n", &table).unwrap();
        assert!(page.starts_with("# Title\n") && page.ends_with("-->\nrest\n"), "{page}");
        assert_eq!(Table::parse(&page).unwrap(), table);
        assert!(Table::parse(&page.replace("yes", "surely")).is_err(), "typed by hand");
        assert!(Table::parse("nothing").is_err());
    }

    #[test]
    fn one_failed_test_of_two_fails_the_cell() {
        let both = [("a", Client::Lxc, Outcome::Works), ("a", Client::Lxc, Outcome::Fails)];
        assert_eq!(found(&both), found(&both[1..]));
    }

    #[test]
    fn only_cells_with_results_can_differ() {
        let page = found(&[("a", Client::Lxc, Outcome::Works), ("b", Client::Lxc, Outcome::Works)]);
        let ran = found(&[("a", Client::Lxc, Outcome::Works), ("b", Client::Lxc, Outcome::Skipped)]);
        assert_eq!(page.faults(&ran, |_| true), Vec::<String>::new());
        assert_eq!(page.not_run(&ran), 1);
        assert_eq!(page.clone().updated(&ran, |_| true), page, "a cell without a result is kept");
        let ran = found(&[("a", Client::Lxc, Outcome::Fails), ("c", Client::Incus, Outcome::Works)]);
        let faults = page.faults(&ran, |feature| feature != "b");
        assert_eq!(faults.len(), 3, "{faults:?}");
        let updated = page.updated(&ran, |feature| feature != "b");
        assert_eq!(updated, ran);
    }
}
