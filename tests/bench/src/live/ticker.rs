//! A container whose init notes the time every millisecond, and ends at once when it is asked to.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::trace::moment;
use basalt_tests::api::Api;
use basalt_tests::testbed::Node;
use basalt_tests::wait;

/// Where it notes the time, below the guest's root.
pub(super) const TICKS: &str = "root/ticks";
const TICK: &str = "echo $EPOCHREALTIME >> /root/ticks";
const LIMIT: Duration = Duration::from_secs(30);

/// The init process. `meanwhile` runs alongside it, and `last` on shutdown. Its shell needs no other process to tick:
/// it times out reading a line from a pipe.
pub(super) fn program(meanwhile: &str, last: &str) -> String {
    format!(
        "mknod /run/never p\nexec 3<> /run/never\nrm /run/never\ntrap '{last}\n{TICK}\nexit' USR2\n{meanwhile}\n\
         while :; do\n{TICK}\nread -t 0.001 <&3\ndone\n"
    )
}

/// Makes such a container, and waits until it ticks.
pub(super) fn start(owner: &Node, name: &str, program: &str, mut config: Value) -> Result<()> {
    let api = owner.api();
    config["raw.lxc"] = json!("lxc.init.cmd = /bin/sh /root/ticker");
    api.create(name, "busybox", Some(&owner.name), &config)?;
    api.write_file(name, "/root/ticker", program.as_bytes())?;
    api.act(name, "start", false)?;
    wait::until_true(&format!("{name} ticks"), LIMIT, || Ok(last(&ticks(&api, name)?).is_some()))
}

fn ticks(api: &Api, name: &str) -> Result<String> {
    api.read_file(name, &format!("/{TICKS}"))
}

/// All times in such a file, without one that is being written.
fn times(ticks: &str) -> impl DoubleEndedIterator<Item = SystemTime> {
    ticks[..ticks.rfind('\n').unwrap_or_default()].lines().filter_map(moment)
}

/// The last time in such a file.
pub(super) fn last(ticks: &str) -> Option<SystemTime> {
    times(ticks).next_back()
}

/// The longest gap between two ticks since that moment, once the container ticks again.
pub(super) fn gap(api: &Api, name: &str, since: SystemTime) -> Result<Duration> {
    let now = SystemTime::now();
    let ticks = wait::until(&format!("{name} ticks again"), LIMIT, || {
        let ticks = ticks(api, name)?;
        Ok(last(&ticks).is_some_and(|last| last > now).then_some(ticks))
    })?;
    longest(&ticks, since).with_context(|| format!("{name} has not ticked"))
}

fn longest(ticks: &str, since: SystemTime) -> Option<Duration> {
    let times: Vec<SystemTime> = times(ticks).filter(|time| *time >= since).collect();
    // The clock may have been set back.
    times.windows(2).map(|pair| pair[1].duration_since(pair[0]).unwrap_or_default()).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_ticks_since_then_count() {
        let ticks =
            "1798128010.000000\n1798128012.643186\n1798128012.644291\n1798128012.994291\n1798128012.995376\n17981";
        let since = moment("1798128012.643186").unwrap();
        assert_eq!(longest(ticks, since), Some(Duration::from_millis(350)));
        assert_eq!(last(ticks), moment("1798128012.995376"));
        assert_eq!((longest("17981", since), last("17981")), (None, None));
    }
}
