//! Finds the causes in a reason that is stored only as text, by matching known phrases. The phrases in this file are
//! therefore part of the stored format.
//!
//! Such reasons come from clusters below feature level 11, and from failed volumes. As long as Basalt supports clusters
//! at level 10, the text of a problem must contain the phrase of its cause.

use super::{Cause, Problem};
use crate::MemberName;

/// Separates the problems in a text.
pub(super) const SEPARATOR: &str = "; ";
/// A text may end with a hint, which names a member between `HINT_START` and `HINT_END`.
pub(super) const HINT_START: &str = " (the log of member ";
pub(super) const HINT_END: &str = " has the details)";

/// The text of [`Cause::Unresponsive`].
pub const UNRESPONSIVE: &str =
    "QEMU does not respond, so the VM may be stalled: check the member's storage, or stop it with --force";
/// The text of [`Cause::NeverArrived`]: the content of a new volume was to come from outside the cluster.
pub const NEVER_ARRIVED: &str = "the expected content never arrived";
/// The text of [`Cause::TargetRestarted`]: the agent on the target of a migration was restarted.
pub const TARGET_RESTARTED: &str = "this member was restarted, and would have to copy everything again";

/// Returns the problems, and the member whose log has the details.
pub(super) fn parse(text: &str) -> (Vec<Problem>, Option<MemberName>) {
    let (text, member_with_log) = match split_hint(text) {
        Some((text, member)) => (text, Some(member)),
        None => (text, None),
    };
    let problems = text.split(SEPARATOR).map(parse_problem).collect();
    (problems, member_with_log)
}

fn parse_problem(text: &str) -> Problem {
    match split_capacity_figures(text) {
        Some((shortage, figures)) => Problem { capacity_figures: Some(figures.to_owned()), ..Problem::other(shortage) },
        None => Problem::new(classify(text), text),
    }
}

/// Splits a text of the form `MEMBER: not enough RESOURCE: FIGURES needed` before the figures.
fn split_capacity_figures(text: &str) -> Option<(&str, &str)> {
    let (_, shortage) = text.split_once(": not enough ")?;
    let (_, figures) = shortage.split_once(": ")?;
    let summary = text.strip_suffix(figures)?.strip_suffix(": ")?;
    figures.ends_with(" needed").then_some((summary, figures))
}

fn split_hint(text: &str) -> Option<(&str, MemberName)> {
    let (text, member) = text.strip_suffix(HINT_END)?.rsplit_once(HINT_START)?;
    Some((text, MemberName::new(member).ok()?))
}

fn classify(text: &str) -> Cause {
    match text {
        UNRESPONSIVE => Cause::Unresponsive,
        TARGET_RESTARTED => Cause::TargetRestarted,
        _ if text.starts_with("the guest's system has crashed") => Cause::Crashed,
        _ if text.contains("at its next start") => Cause::Deferred,
        _ if text.contains(NEVER_ARRIVED) => Cause::NeverArrived,
        _ => Cause::Other,
    }
}

#[cfg(test)]
mod tests {
    use crate::reason::{Cause, Problem, Reason};

    #[test]
    fn the_texts_of_version_0_1_0_have_their_causes() {
        for (text, cause) in [
            ("the guest's system has crashed (panic). Its console ended with: a; b", Cause::Crashed),
            ("this member was restarted, and would have to copy everything again", Cause::TargetRestarted),
            ("the expected content never arrived", Cause::NeverArrived),
            ("no space left", Cause::Other),
        ] {
            assert_eq!(Reason::from(text).problems()[0].cause, cause, "{text}");
        }
    }

    #[test]
    fn the_capacity_figures_in_a_refusal_of_version_0_1_0_can_be_hidden() {
        let text =
            "no member can take instance web: n1: not enough memory: 0 B free of 2 GiB, 1 GiB needed; n2: offline";
        let reason = Reason::from(text);
        assert_eq!(Problem::join(&reason.problems()), text);
        let hidden = "no member can take instance web: n1: not enough memory; n2: offline";
        assert_eq!(reason.text_without_capacity_figures(), hidden);
    }

    #[test]
    fn a_reason_is_deferred_only_if_all_its_problems_are() {
        let waits = "device eth1: it gets this interface at its next start";
        for (reason, expected) in [
            (waits.to_owned(), true),
            (format!("could not change the instance: {waits}; device eth2: it loses this one at its next start"), true),
            (format!("{waits} (the log of member node1 has the details)"), true),
            (format!("{waits}; device eth2: this member has no bridge br9"), false),
            (format!("device eth0: this member has no bridge br9; {waits}"), false),
            (format!("{waits}; could not apply limits.memory: Invalid argument"), false),
            ("device eth1: no room for it; until its next start, the machine keeps what it had".to_owned(), false),
        ] {
            assert_eq!(Reason::from(reason.as_str()).is_deferred(), expected, "{reason}");
        }
    }
}
