//! The last lines of the log, kept in memory for support bundles.

use std::collections::VecDeque;
use std::fmt::{self, Write};

use basalt_port::clock;
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// Number of lines that are kept.
const MAX_LINES: usize = 1000;

/// Fields whose values are kept, because they only name objects. Other fields, especially errors, may quote
/// configuration values that have since been removed, which must not reach a support bundle.
const SHOWN_FIELDS: &str = "address backup_target bridge code count device from health id image instance interface \
     leader member network node phase pool series snapshot task term to volume";

static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// Returns the kept lines, oldest first.
pub fn recent_lines() -> String {
    LINES.lock().iter().map(String::as_str).collect()
}

/// A tracing layer that keeps Basalt's own events at level `info` and above.
pub(super) struct RecentLinesLayer;

impl<S: Subscriber> Layer<S> for RecentLinesLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = event.metadata().level();
        let target = event.metadata().target();
        if *level > Level::INFO || !target.starts_with("basalt") {
            return;
        }
        let mut line = Line(format!("{} {level} {target}:", clock::now_text()));
        event.record(&mut line);
        let mut lines = LINES.lock();
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        lines.push_back(line.0 + "\n");
    }
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name if SHOWN_FIELDS.split(' ').any(|shown_field| shown_field == name) => {
                write!(self.0, " {name}={value:?}")
            }
            name => write!(self.0, " {name}=<omitted>"),
        };
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn the_last_lines_are_kept_with_the_allowed_fields() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(RecentLinesLayer), || {
            for count in 0..=MAX_LINES {
                tracing::warn!(count, error = "hunter2", "failed");
            }
            tracing::debug!("detail");
            tracing::warn!(target: "hyper", "foreign");
        });
        let text = recent_lines();
        assert_eq!(text.lines().count(), MAX_LINES);
        assert!(text.ends_with(" failed count=1000 error=<omitted>\n") && !text.contains("count=0 "), "{text}");
    }
}
