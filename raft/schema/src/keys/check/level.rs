//! Checks of configuration values whose validity depends on the feature level of the cluster.
//!
//! A `Check` names the syntax of a key's values. `Span` is a calendar duration such as `1w 3d`, as in
//! `snapshots.expiry`. `Schedule` is a cron schedule, and `Times` is a schedule that must contain at least one time and
//! may not contain `@startup`.

use super::Check;
use crate::keys::parse::{Span, parse_span};
use crate::level::LEVEL_9;
use crate::schedule::Schedule;

impl Check {
    /// Checks that all members of a cluster at this feature level can read and accept a syntactically valid value.
    pub(in crate::keys) fn check_known_at_level(self, value: &str, level: u32) -> Result<(), String> {
        // Earlier releases accepted a zero span, so it is refused only from level 9.
        if self == Check::Span && level >= LEVEL_9 && parse_span(value) == Ok(Span::default()) {
            return Err(format!("{value:?} would delete each snapshot at once: unset the key to keep them"));
        }
        // A leader of an earlier release takes no snapshots at all if it cannot parse the schedule. `Schedule::since`
        // returns the lowest feature level that can parse it. The unit `S` (seconds) of a span needs level 9.
        let needs_higher_level = matches!(self, Check::Schedule | Check::Times)
            && level < Schedule::required_feature_level(value)
            || self == Check::Span && level < LEVEL_9 && value.contains('S');
        if needs_higher_level {
            Err("some members run a release that does not know this value: upgrade them first".into())
        } else {
            Ok(())
        }
    }
}
