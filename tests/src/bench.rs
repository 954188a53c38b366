//! The parts of `make bench`; its rules are in `bin/bench.rs`.

pub mod backups;
pub mod cluster;
pub mod comparison;
pub mod disk;
pub mod earlier;
pub mod engine;
pub mod etcd;
pub mod front;
pub mod incus;
pub mod listen;
pub mod live;
pub mod machines;
pub mod moves;
pub mod northbound;
pub mod ovsdb;
pub mod parity;
pub mod plug;
pub mod pools;
pub mod raft;
pub mod snapshots;
pub mod streams;
pub mod tls;
mod trace;

use std::time::Duration;

use anyhow::Result;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

/// Measured values of one figure; reports show their median.
#[derive(Debug, Clone, Default)]
pub struct Sample(Vec<f64>);

impl Sample {
    pub fn push(&mut self, value: f64) {
        self.0.push(value);
    }

    /// Adds a duration, in milliseconds.
    pub fn push_time(&mut self, time: Duration) {
        self.push(time.as_secs_f64() * 1000.0);
    }

    /// The quantile for a share from 0 to 1: `0.5` is the median. NaN if there are no values.
    pub fn quantile(&self, share: f64) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)] // an index
        let at = (share * sorted.len() as f64) as usize;
        sorted.get(at.min(sorted.len().saturating_sub(1))).copied().unwrap_or(f64::NAN)
    }

    pub fn median(&self) -> f64 {
        self.quantile(0.5)
    }

    fn spread(&self) -> String {
        format!("{:.1}..{:.1}, n={}", self.quantile(0.0), self.quantile(1.0), self.0.len())
    }
}

/// One line of the summary.
#[derive(Debug)]
struct Row {
    figure: String,
    text: String,
    reached: Option<bool>,
}

/// The results, printed at the end.
#[derive(Debug, Default)]
pub struct Report {
    rows: Vec<Row>,
    raw: Vec<String>,
}

impl Report {
    /// Adds a figure without a target.
    pub fn note(&mut self, figure: &str, sample: &Sample, unit: &str) {
        eprintln!("  {figure}: {:.2} {unit}", sample.median());
        self.add_raw(figure, sample, unit);
        let text = format!("{:.2} {unit} ({})", sample.median(), sample.spread());
        self.rows.push(Row { figure: figure.into(), text, reached: None });
    }

    /// Adds a figure with a target for its own value.
    pub fn check(&mut self, figure: &str, sample: &Sample, unit: &str, target: Target) {
        eprintln!("  {figure}: {:.2} {unit}", sample.median());
        self.add_raw(figure, sample, unit);
        let text = format!("{:.2} {unit} ({}); target {target}", sample.median(), sample.spread());
        self.rows.push(Row { figure: figure.into(), text, reached: Some(target.is_met_by(sample.median())) });
    }

    /// Adds a figure with a target for its median and for its worst value, which is the highest.
    pub fn check_worst(&mut self, figure: &str, sample: &Sample, unit: &str, target: Target) {
        self.check(figure, sample, unit, target);
        let mut worst = Sample::default();
        worst.push(sample.quantile(1.0));
        self.check(&format!("{figure}, worst"), &worst, unit, target);
    }

    /// Adds the ratio of our median to theirs, with a target for that ratio. `figure` is its name and unit.
    pub fn ratio(&mut self, figure: (&str, &str), ours: &Sample, theirs: (&str, &Sample), target: Target) {
        let (figure, unit) = figure;
        let (name, other) = theirs;
        let ratio = ours.median() / other.median();
        eprintln!("  {figure}: {:.2} {unit}, {name} {:.2} {unit}, ratio {ratio:.2}", ours.median(), other.median());
        self.add_raw(figure, ours, unit);
        self.add_raw(&format!("{figure}, {name}"), other, unit);
        let text = format!(
            "{ratio:.2}x = {:.2} {unit} ({}) / {name} {:.2} {unit} ({}); target {target}",
            ours.median(),
            ours.spread(),
            other.median(),
            other.spread()
        );
        self.rows.push(Row { figure: figure.into(), text, reached: Some(target.is_met_by(ratio)) });
    }

    /// Adds a figure that could not be measured.
    pub fn skip(&mut self, figure: &str, why: &str) {
        self.rows.push(Row { figure: figure.into(), text: format!("skipped: {why}"), reached: None });
    }

    /// Marks a comparison as unfair, because our response lacks something that theirs has.
    pub fn not_comparable(&mut self, figure: &str, missing: &str) {
        eprintln!("  {figure}: not compared, ours lacks {missing}");
        let text = format!("not compared: ours lacks {missing}");
        self.rows.push(Row { figure: figure.into(), text, reached: Some(false) });
    }

    fn add_raw(&mut self, figure: &str, sample: &Sample, unit: &str) {
        const SHOWN: usize = 120;
        let mut values: Vec<String> = sample.0.iter().take(SHOWN).map(|v| format!("{v:.2}")).collect();
        if sample.0.len() > SHOWN {
            values.push(format!("and {} more", sample.0.len() - SHOWN));
        }
        self.raw.push(format!("{figure} [{unit}]: {}", values.join(" ")));
    }

    pub fn print(&self) {
        println!("\nraw values");
        self.raw.iter().for_each(|row| println!("  {row}"));
        println!("\nmedians (min..max)");
        for row in &self.rows {
            let verdict = match row.reached {
                Some(true) => "reached",
                Some(false) => "MISSED",
                None => "",
            };
            println!("  {:7} {:34} {}", verdict, row.figure, row.text);
        }
    }
}

/// The target of a measurement.
#[derive(Debug, Clone, Copy)]
pub enum Target {
    AtMost(f64),
    AtLeast(f64),
}

impl Target {
    fn is_met_by(self, value: f64) -> bool {
        match self {
            Target::AtMost(limit) => value <= limit,
            Target::AtLeast(limit) => value >= limit,
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Target::AtMost(limit) => write!(f, "<= {limit}"),
            Target::AtLeast(limit) => write!(f, ">= {limit}"),
        }
    }
}

/// CPU time that this process has used so far, in user and system mode.
fn cpu_time() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let micros = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
    Ok(Duration::from_micros(u64::try_from(micros)?))
}
