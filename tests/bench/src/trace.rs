//! Times in what QEMU traces, and in what shells print.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};

/// A time as shells and QEMU write it, such as `1798128012.643186`.
pub(super) fn moment(text: &str) -> Option<SystemTime> {
    let micros = text.replace('.', "").parse().ok()?;
    Some(UNIX_EPOCH + Duration::from_micros(micros))
}

/// When QEMU has last traced a line with this end.
pub(super) fn last(log: &str, end: &str) -> Result<SystemTime> {
    let line = log.lines().rev().find(|line| line.ends_with(end));
    // PID@SECONDS:EVENT ...
    let time = line.and_then(|line| moment(line.split_once('@')?.1.split_once(':')?.0));
    time.with_context(|| format!("QEMU has not traced {end:?}"))
}

pub(super) fn between(from: SystemTime, to: SystemTime) -> Duration {
    to.duration_since(from).unwrap_or_default()
}
