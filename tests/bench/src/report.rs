//! The rows of one part: figures, their targets, and whether the host was busy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::busy::Watch;
use super::{Sample, Target, number};

/// Rows that follow each other within this time come from one measurement.
const TOGETHER: Duration = Duration::from_millis(500);

/// One figure.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) figure: String,
    pub(super) result: String,
    /// Empty if there is none.
    pub(super) target: String,
    pub(super) verdict: Option<Verdict>,
    /// The share of a core that other processes used, if that made the host busy.
    pub(super) busy: Option<f64>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Verdict {
    Reached,
    Missed,
    Failed,
}

impl Row {
    /// Figure, result, target, verdict and busy mark, as text.
    pub(super) fn cells(&self) -> [String; 5] {
        let verdict = self.verdict.map_or("", |verdict| match verdict {
            Verdict::Reached => "reached",
            Verdict::Missed => "MISSED",
            Verdict::Failed => "FAILED",
        });
        let busy = self.busy.map(|share| format!("busy ({:.0} %)", share * 100.0)).unwrap_or_default();
        [self.figure.clone(), self.result.clone(), self.target.clone(), verdict.into(), busy]
    }
}

impl std::fmt::Display for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [figure, result, target, verdict, busy] = self.cells();
        let separator = if target.is_empty() { "" } else { "; target " };
        write!(f, "  {verdict:7} {busy:12} {figure}: {result}{separator}{target}")
    }
}

/// The results of one part. Add each row right after its measurement: the busy mark covers the time since the rows
/// before.
#[derive(Debug)]
pub struct Report {
    pub(super) rows: Vec<Row>,
    /// The single values of each figure.
    pub(super) raw: Vec<String>,
    /// Sentences about the conditions of this part.
    pub(super) remarks: Vec<String>,
    watch: Arc<Watch>,
    measured_since: Instant,
    last_row: Instant,
}

impl Report {
    pub(super) fn new(watch: Arc<Watch>) -> Self {
        let now = Instant::now();
        Self { rows: Vec::new(), raw: Vec::new(), remarks: Vec::new(), watch, measured_since: now, last_row: now }
    }

    /// Adds a figure without a target.
    pub fn note(&mut self, figure: &str, sample: &Sample, unit: &str) {
        self.check(figure, sample, unit, None);
    }

    /// Adds a figure with a target for its own value.
    pub fn check(&mut self, figure: &str, sample: &Sample, unit: &str, target: impl Into<Option<Target>>) {
        self.add_raw(figure, sample, unit);
        self.add_judged(figure, sample.text(unit), (sample.median(), &format!(" {unit}")), target.into());
    }

    /// Adds a figure with a target for its median and for its worst value, which is the highest.
    pub fn check_worst(&mut self, figure: &str, sample: &Sample, unit: &str, target: Target) {
        self.check(figure, sample, unit, target);
        self.check(&format!("{figure}, worst"), &Sample::one(sample.quantile(1.0)), unit, target);
    }

    /// Adds the ratio of our median to theirs, with a target for that ratio. `figure` is its name and unit.
    pub fn ratio(
        &mut self,
        figure: (&str, &str),
        ours: &Sample,
        theirs: (&str, &Sample),
        target: impl Into<Option<Target>>,
    ) {
        let (figure, unit) = figure;
        let (name, other) = theirs;
        let ratio = ours.median() / other.median();
        self.add_raw(figure, ours, unit);
        self.add_raw(&format!("{figure}, {name}"), other, unit);
        let result = format!("{ratio:.2}x: {}; {name}: {}", ours.text(unit), other.text(unit));
        self.add_judged(figure, result, (ratio, "x"), target.into());
    }

    /// Adds a figure that was measured in pairs, ours first: the median of their ratios, with its confidence interval. A
    /// change of the host's speed affects both values of a pair, so this shows smaller differences than [`Report::ratio`].
    pub fn pairs(&mut self, figure: (&str, &str), samples: &[Sample; 2], name: &str, target: Target) {
        let (figure, unit) = figure;
        let [ours, theirs] = samples;
        let ratios = ratios(ours, theirs);
        let ratio = ratios.median();
        let [low, high] = ratios.median_interval();
        self.add_raw(figure, ours, unit);
        self.add_raw(&format!("{figure}, {name}"), theirs, unit);
        let result = format!("{ratio:.2}x [{low:.2}, {high:.2}]: {}; {name}: {}", ours.text(unit), theirs.text(unit));
        self.add_judged(figure, result, (ratio, "x"), Some(target));
    }

    /// Adds a sentence above the table, about something of this host that the figures depend on.
    pub fn remark(&mut self, sentence: &str) {
        self.remarks.push(sentence.into());
    }

    /// Adds a figure that could not be measured.
    pub fn skip(&mut self, figure: &str, why: &str) {
        self.add_unmeasured(figure, format!("skipped: {}", without_paths(why)), None);
    }

    /// Marks a comparison as unfair because our response is missing something that theirs has.
    pub fn not_comparable(&mut self, figure: &str, missing: &str) {
        self.add_unmeasured(figure, format!("not compared: ours lacks {missing}"), Some(Verdict::Missed));
    }

    /// Says that the part ended early. The row leaves out the error, which may name paths and quote logs.
    pub(super) fn fail(&mut self) {
        self.add_unmeasured("the rest of this part", "not measured".into(), Some(Verdict::Failed));
    }

    /// `judged` is the value that the target is for, and what follows that number in text.
    fn add_judged(&mut self, figure: &str, result: String, judged: (f64, &str), target: Option<Target>) {
        if self.last_row.elapsed() > TOGETHER {
            self.measured_since = self.last_row;
        }
        let (value, unit) = judged;
        let verdict = target.map(|target| if target.is_met_by(value) { Verdict::Reached } else { Verdict::Missed });
        let target = target.map(|target| format!("{target}{unit}").trim_end().to_owned()).unwrap_or_default();
        let busy = self.watch.busy_since(self.measured_since);
        self.last_row = Instant::now();
        self.add(Row { figure: figure.into(), result, target, verdict, busy });
    }

    fn add_unmeasured(&mut self, figure: &str, result: String, verdict: Option<Verdict>) {
        self.add(Row { figure: figure.into(), result, target: String::new(), verdict, busy: None });
    }

    fn add(&mut self, row: Row) {
        eprintln!("{row}");
        self.rows.push(row);
    }

    fn add_raw(&mut self, figure: &str, sample: &Sample, unit: &str) {
        const SHOWN: usize = 120;
        let mut values: Vec<String> = sample.0.iter().take(SHOWN).map(|value| number(*value)).collect();
        if sample.0.len() > SHOWN {
            values.push(format!("and {} more", sample.0.len() - SHOWN));
        }
        self.raw.push(format!("{figure} [{unit}]: {}", values.join(" ")));
    }
}

fn ratios(ours: &Sample, theirs: &Sample) -> Sample {
    ours.0.iter().zip(&theirs.0).map(|(ours, theirs)| ours / theirs).collect()
}

/// Shortens each absolute path to its last component: rows are published, and paths are host-specific.
fn without_paths(text: &str) -> String {
    let shorten = |word: &str| match (word.split_once('/'), word.rsplit_once('/')) {
        (Some((before, _)), Some((_, name))) if !before.ends_with(char::is_alphanumeric) => format!("{before}{name}"),
        _ => word.to_owned(),
    };
    text.split_whitespace().map(shorten).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_show_a_small_difference_on_a_host_whose_speed_changes() {
        let theirs: Sample = (1..=40).map(f64::from).collect();
        let mut ours: Sample = theirs.0.iter().map(|time| time * 1.0625).collect();
        ours.0[..5].fill(500.0);
        let ratios = ratios(&ours, &theirs);
        assert_eq!((ratios.median(), ratios.median_interval()), (1.0625, [1.0625; 2]));
        // The ranks that tables of the sign test give for 40 values.
        assert_eq!(theirs.median_interval(), [14.0, 27.0]);
    }

    #[test]
    fn reasons_lose_their_paths_and_line_breaks() {
        let why = "mount \"/var/lib/t1/pool.img\" on /mnt/a:\nI/O error (dir=/home/me/x)";
        assert_eq!(without_paths(why), "mount \"pool.img\" on a: I/O error (dir=x)");
    }
}
