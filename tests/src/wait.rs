//! Waiting for a condition, with a deadline. This is the only place in the harness that sleeps, between two checks.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Time between two checks, early and late in a wait. The bench, a release build, measures how long waits take.
const SHORT_PAUSE: Duration = Duration::from_millis(50);
const LONG_PAUSE: Duration = if cfg!(debug_assertions) { Duration::from_secs(1) } else { SHORT_PAUSE };

/// Calls `look` until it returns a value, and once more after the deadline. An error of `look` counts as "not yet"; the
/// last one is part of the final error.
///
/// # Errors
/// If `within` has passed.
pub fn until<T>(what: &str, within: Duration, look: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    until_late(what, |waited| (waited > within).then(|| format!("{within:?}")), look)
}

/// Like [`until`], with a deadline that is not only one of the clock. `missed` gets the time since the start, and names the
/// limit once that is exceeded.
pub(crate) fn until_late<T>(
    what: &str,
    missed: impl Fn(Duration) -> Option<String>,
    mut look: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let begun = Instant::now();
    let mut pause = Duration::from_millis(2);
    loop {
        // Measured before the check: a slow check or a suspended host must not hide that the condition is met.
        let late = missed(begun.elapsed());
        let last = match look() {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => "not yet".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        if let Some(limit) = late {
            bail!("{what}: not within {limit} ({last})");
        }
        std::thread::sleep(pause);
        // A check may start a client, and would take a core from what it waits for, such as the boot of an emulated VM.
        pause = (pause * 2).min((begun.elapsed() / 20).clamp(SHORT_PAUSE, LONG_PAUSE));
    }
}

/// Like [`until`], for a condition without a value.
///
/// # Errors
/// If `within` has passed.
pub fn until_true(what: &str, within: Duration, mut look: impl FnMut() -> Result<bool>) -> Result<()> {
    until(what, within, || Ok(look()?.then_some(())))
}
