//! The user's lines for dnsmasq's configuration file (`raw.dnsmasq`). dnsmasq reads them when it starts.
//!
//! ```text
//!  candidate --dnsmasq --test--> accepted --start--> applied
//!                 |                 '-- the start fails --> failing: dnsmasq runs without the lines; retried later
//!                 '-- refused: the lines accepted earlier stay applied
//! ```

use std::time::Duration;

use basalt_model::keys::bridge::RAW_DNSMASQ;
use basalt_runtime::{CommandRunner, Invocation};

use super::{argv, file_paths, write_tags};
use crate::{BridgeSpec, Error, state::StateDirectory};

/// The file with the lines that are being tested.
const CANDIDATE_LINES: &str = "lines.given";
/// The file with the lines that dnsmasq is started with.
pub(super) const ACCEPTED_LINES: &str = "lines.taken";
/// The file with lines that pass `dnsmasq --test`, but keep dnsmasq from starting.
const FAILING_LINES: &str = "lines.blamed";
/// Time after which failing lines are tried again. The cause may have been temporary: for example, the lines may name
/// an address that the host did not have yet while it was booting.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Stores the `raw.dnsmasq` lines of the specification for the next start, if `dnsmasq --test` accepts them.
pub(crate) async fn store_user_lines(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    spec: &BridgeSpec,
) -> Result<(), Error> {
    let lines = configured_lines(spec);
    if lines.is_empty() {
        state.remove_file(FAILING_LINES)?;
        return state.remove_file(ACCEPTED_LINES);
    }
    if state.read(ACCEPTED_LINES)?.as_deref() == Some(lines) {
        return Ok(());
    }
    if state.read(FAILING_LINES)?.as_deref() == Some(lines) {
        if state.age(FAILING_LINES).is_some_and(|age| age < RETRY_INTERVAL) {
            return Err(not_applied_error(spec, "dnsmasq does not start with it"));
        }
        state.remove_file(FAILING_LINES)?;
    }
    if let Some(reason) = check_user_lines(runner, state, spec).await? {
        return Err(not_applied_error(spec, &reason));
    }
    state.write(ACCEPTED_LINES, lines)
}

/// Returns the user's lines without a leading byte order mark.
fn configured_lines(spec: &BridgeSpec) -> &str {
    spec.raw_dnsmasq.trim_start_matches('\u{feff}')
}

/// Returns why dnsmasq rejects the lines in the specification; `None` if it accepts them.
pub(crate) async fn check_user_lines(
    runner: &dyn CommandRunner,
    state: &StateDirectory,
    spec: &BridgeSpec,
) -> Result<Option<String>, Error> {
    let candidate = spec.clone();
    let write_files = move |state: &StateDirectory| {
        state.create()?;
        state.write(CANDIDATE_LINES, configured_lines(&candidate))?;
        // dnsmasq reads the file of DHCP tags even with `--test`.
        write_tags(state, &candidate)
    };
    state.run_blocking(write_files).await?;
    let user = "root";
    let args = argv::args(spec, &file_paths(state, Some(CANDIDATE_LINES)), user);
    let Err(error) = runner.run(Invocation::new(argv::PROGRAM).args(args).arg("--test")).await else { return Ok(None) };
    // The message of dnsmasq ends with the path of Basalt's file, which means nothing to the user.
    let reason = error.stderr().trim().split(" of /").next().filter(|reason| !reason.is_empty()).map(str::to_owned);
    Ok(Some(reason.unwrap_or_else(|| error.to_string())))
}

/// Records that dnsmasq failed to start with these lines, but started without them. Returns the error to report.
pub(super) fn record_failing_lines(state: &StateDirectory, spec: &BridgeSpec, lines: &str) -> Error {
    match state.write(FAILING_LINES, lines) {
        Ok(()) => not_applied_error(spec, "dnsmasq does not start with it"),
        Err(error) => error,
    }
}

fn not_applied_error(spec: &BridgeSpec, reason: &str) -> Error {
    Error::PartlyApplied { bridge: spec.name.clone(), mistake: format!("{RAW_DNSMASQ} is not applied: {reason}") }
}

#[cfg(test)]
mod tests {
    use basalt_runtime::{Answer, ScriptedRunner};

    use super::*;
    use crate::IfName;

    #[tokio::test]
    async fn a_bad_line_leaves_the_earlier_ones_applied() {
        let root = tempfile::tempdir().unwrap();
        let spec =
            |lines: &str| BridgeSpec { raw_dnsmasq: lines.into(), ..BridgeSpec::new(IfName::new("br0").unwrap()) };
        let state = StateDirectory::new(root.path(), &spec("").name);
        state.create().unwrap();
        let bad = Answer::fail(1, "\ndnsmasq: bad option at line 1 of /var/lib/x/lines.given\n");
        let runner = ScriptedRunner::new();
        runner.on_prefix(&["dnsmasq"], Answer::ok("")).on_prefix(&["dnsmasq"], bad);
        store_user_lines(&runner, &state, &spec("\u{feff}no-resolv")).await.unwrap();
        let why = store_user_lines(&runner, &state, &spec("nonsense")).await.unwrap_err().to_string();
        assert_eq!(why, "bridge br0: raw.dnsmasq is not applied: dnsmasq: bad option at line 1");
        assert_eq!(state.read(ACCEPTED_LINES).unwrap().as_deref(), Some("no-resolv"));
        // Lines that dnsmasq did not start with are not tried again at once, unless they are set again.
        record_failing_lines(&state, &spec("port=1"), "port=1");
        assert!(store_user_lines(&runner, &state, &spec("port=1")).await.is_err());
        store_user_lines(&runner, &state, &spec("")).await.unwrap();
        assert_eq!((state.read(ACCEPTED_LINES).unwrap(), runner.calls().len()), (None, 2));
        assert!(store_user_lines(&runner, &state, &spec("port=1")).await.is_err());
        assert_eq!(runner.calls().len(), 3);
    }
}
