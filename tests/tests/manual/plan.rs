//! Combines a page with its script, and with its rows in the table of commands that are not run.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use super::page::{self, Command};

const PAGES: &str = "node/docs";
const SCRIPTS: &str = "tests/tests/manual/pages";
const TABLE: &str = "tests/docs/manual.md";

/// What a page needs besides members that run containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Feature {
    Btrfs,
    Ceph,
    Incus,
    Lxd,
    Oidc,
    Ovn,
    Vm,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Lines of the script.
    Script(String),
    /// A command of the page, and the shell words through which it is called.
    Page {
        command: Command,
        wrapper: String,
    },
    /// The following steps run on the host with this number.
    Host(usize),
    /// Waits until the instance with this name would fail over.
    AwaitStandby(String),
    CutPower,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The path of the page in the repository.
    pub(super) page: String,
    pub(super) hosts: usize,
    /// Whether the hosts are a cluster before the first step.
    pub(super) is_cluster: bool,
    pub(super) features: Vec<Feature>,
    pub(super) steps: Vec<Step>,
    /// The commands that the table accounts for.
    pub(super) listed: Vec<String>,
    /// The commands that are neither run nor listed.
    pub(super) forgotten: Vec<String>,
}

/// The plans of all pages.
pub(super) fn all(repository: &Path) -> Result<Vec<Plan>> {
    let read = |path: &str| std::fs::read_to_string(repository.join(path)).with_context(|| format!("read {path}"));
    let table = read(TABLE)?;
    let rows = rows(&table, &read("tests/deep.toml")?)?;
    let mut scripts = file_stems(&repository.join(SCRIPTS), ".sh")?;
    let mut pages = file_stems(&repository.join(PAGES), ".md")?;
    // That of the directory is only an index, so the name stands for that of the repository.
    ensure!(page::commands(&read(&format!("{PAGES}/README.md"))?).is_empty(), "the index has commands");
    pages.insert("README".to_owned());
    let mut plans = Vec::new();
    for name in &pages {
        let path = if name == "README" { "README.md".to_owned() } else { format!("{PAGES}/{name}.md") };
        let script = if scripts.remove(name) { read(&format!("{SCRIPTS}/{name}.sh"))? } else { String::new() };
        let listed: Vec<&str> = rows.iter().filter(|row| row.page == name).map(|row| row.first_words).collect();
        let plan = Plan::new(&read(&path)?, &script, &listed).with_context(|| format!("{path}; see {TABLE}"))?;
        plans.push(Plan { page: path, ..plan });
    }
    ensure!(scripts.is_empty(), "these scripts have no page: {scripts:?}");
    for row in &rows {
        ensure!(pages.contains(row.page), "{TABLE} names the page {}, which does not exist", row.page);
    }
    Ok(plans)
}

fn file_stems(directory: &Path, extension: &str) -> Result<BTreeSet<String>> {
    let mut stems = BTreeSet::new();
    for entry in std::fs::read_dir(directory)? {
        stems.extend(entry?.file_name().to_string_lossy().strip_suffix(extension).map(str::to_owned));
    }
    Ok(stems)
}

struct Row<'a> {
    page: &'a str,
    first_words: &'a str,
}

/// Reads the table of commands that are not run. A row may name several beginnings, each between backticks.
fn rows<'a>(table: &'a str, deep_parts: &str) -> Result<Vec<Row<'a>>> {
    let quoted = |cell: &'a str| cell.split('`').skip(1).step_by(2);
    let (_, table) = table.split_once("## Not run").context("the table has no heading")?;
    let mut rows = Vec::new();
    for line in table.lines().filter(|line| line.starts_with('|')).skip(2) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", page, beginnings, reason, parts, ""] = cells[..] else { bail!("a row needs four cells: {line}") };
        ensure!(!reason.is_empty(), "a row needs a reason: {line}");
        for part in quoted(parts) {
            ensure!(deep_parts.contains(&format!("\n{part} = {{")), "there is no part {part}: {line}");
        }
        rows.extend(quoted(beginnings).map(|first_words| Row { page, first_words }));
    }
    Ok(rows)
}

impl Plan {
    pub(super) fn needs(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// `listed` has the beginnings of the commands that the table names.
    fn new(page: &str, script: &str, listed: &[&str]) -> Result<Self> {
        let commands = page::commands(page);
        let mut listed_starts = BTreeSet::new();
        for first_words in listed {
            let found: Vec<usize> = beginning_with(&commands, first_words).collect();
            ensure!(!found.is_empty(), "the table lists `{first_words}`, but no command begins so");
            listed_starts.extend(found);
        }
        // Where the commands of a `page` line end is known only once all such lines are found.
        let mut script_starts: Vec<usize> = Vec::new();
        for arguments in script.lines().filter_map(|line| line.strip_prefix("page ")) {
            let (first_words, _) = split_quoted(arguments)?;
            let is_free = |index: &usize| !listed_starts.contains(index) && !script_starts.contains(index);
            let found: Vec<usize> = beginning_with(&commands, first_words).filter(is_free).collect();
            let following = found.iter().find(|index| Some(*index) > script_starts.last()).or(found.first());
            script_starts.push(*following.with_context(|| format!("no further command begins with `{first_words}`"))?);
        }
        let range = |start: usize| {
            let is_start = |index: &usize| listed_starts.contains(index) || script_starts.contains(index);
            let is_end = |index: &usize| is_start(index) || commands[*index].block != commands[start].block;
            start..(start + 1..commands.len()).find(is_end).unwrap_or(commands.len())
        };

        let mut plan = Self { hosts: 1, is_cluster: true, ..Self::default() };
        let mut ranges = script_starts.iter().map(|start| range(*start));
        for line in script.lines() {
            match line.split_once(' ').unwrap_or((line, "")) {
                ("page", arguments) => {
                    let (_, mut wrapper) = split_quoted(arguments)?;
                    for command in &commands[ranges.next().context("each line has a range")?] {
                        plan.steps.extend(command.host.map(Step::Host));
                        let wrapper = std::mem::take(&mut wrapper).to_owned();
                        plan.steps.push(Step::Page { command: command.clone(), wrapper });
                    }
                }
                ("cluster", count) => plan.hosts = count.parse()?,
                ("hosts", count) => {
                    plan.hosts = count.parse()?;
                    plan.is_cluster = false;
                }
                ("needs", names) => plan.features = names.split(' ').map(feature).collect::<Result<_>>()?,
                ("on", host) => plan.steps.push(Step::Host(host.trim_prefix("node").parse()?)),
                ("await-standby", name) => plan.steps.push(Step::AwaitStandby(name.to_owned())),
                ("cut-power", _) => plan.steps.push(Step::CutPower),
                // A step of its own, which the testbed carries out.
                ("systemctl", _) => plan.steps.push(Step::Script(line.to_owned())),
                _ if line.is_empty() || line.starts_with('#') => {}
                _ => match plan.steps.last_mut() {
                    Some(Step::Script(lines)) if !lines.starts_with("systemctl") => lines.extend(["\n", line]),
                    _ => plan.steps.push(Step::Script(line.to_owned())),
                },
            }
        }
        let listed: BTreeSet<usize> = listed_starts.iter().flat_map(|start| range(*start)).collect();
        let scripted: BTreeSet<usize> = script_starts.iter().flat_map(|start| range(*start)).collect();
        for (index, command) in commands.iter().enumerate() {
            if listed.contains(&index) {
                plan.listed.push(command.text.clone());
            } else if !scripted.contains(&index) {
                plan.forgotten.push(command.text.clone());
            }
        }
        Ok(plan)
    }
}

fn beginning_with(commands: &[Command], first_words: &str) -> impl Iterator<Item = usize> {
    (0..commands.len()).filter(move |index| commands[*index].text.starts_with(first_words))
}

/// Splits `'TEXT' REST`.
fn split_quoted(arguments: &str) -> Result<(&str, &str)> {
    let split = arguments.strip_prefix('\'').and_then(|rest| rest.split_once('\''));
    split.with_context(|| format!("write `page 'FIRST WORDS'`, not `page {arguments}`"))
}

fn feature(name: &str) -> Result<Feature> {
    Ok(match name {
        "btrfs" => Feature::Btrfs,
        "ceph" => Feature::Ceph,
        "incus" => Feature::Incus,
        "lxd" => Feature::Lxd,
        "oidc" => Feature::Oidc,
        "ovn" => Feature::Ovn,
        "vm" => Feature::Vm,
        _ => bail!("a page cannot need {name:?}"),
    })
}

#[test]
fn a_command_is_run_listed_or_forgotten() {
    let page = "    one\n    two\n    three\n    four\n\nText\n\n    five\n";
    let plan = Plan::new(page, "first\npage 'one' retry\nsecond\npage 'four'\n", &["three"]).unwrap();
    let describe = |step: &Step| match step {
        Step::Page { command, wrapper } => format!("{}{wrapper}", command.text),
        other => format!("{other:?}"),
    };
    let steps: Vec<String> = plan.steps.iter().map(describe).collect();
    assert_eq!(steps, [r#"Script("first")"#, "one retry", "two", r#"Script("second")"#, "four"]);
    assert_eq!(plan.listed, ["three"]);
    assert_eq!(plan.forgotten, ["five"]);
    assert!(Plan::new(page, "page 'six'", &[]).is_err());
    assert!(Plan::new(page, "", &["six"]).is_err());
}
