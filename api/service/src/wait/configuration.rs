//! Waits until a configuration change is applied to a running guest.

use std::time::Duration;

use basalt_model::instance::{Instance, Phase, Spec};
use basalt_model::member::Member;
use basalt_model::reason::{Problem, Reason};
use basalt_model::{Generation, InstanceId, StateView};

use super::until;
use crate::context::TaskContext;
use crate::error::Error;

/// The result of applying a configuration change to a running guest. The texts are for users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The change is applied, or the guest is not running.
    Applied,
    /// The owner has not processed the change yet. The text says when the owner will apply it.
    Delayed(String),
    /// The owner cannot apply the change, or has deferred it until the next start of the guest.
    Unapplied(Reason),
}

/// Waits for at most `max_wait` until `generation` of an instance's configuration is applied to its running guest. If
/// the wait times out, the owner still applies the change later.
///
/// # Errors
/// There is no quorum.
pub async fn config_applied(
    tasks: &TaskContext,
    id: InstanceId,
    generation: Generation,
    max_wait: Duration,
) -> Result<Outcome, Error> {
    let delayed_outcome = |owner: &Member, condition: &str| {
        let name = &owner.name;
        Outcome::Delayed(format!("saved, but not yet applied on {name}: it applies when the member {condition}"))
    };
    let owner_report = until(tasks, |view| {
        let Some((instance, owner)) = find_instance_and_owner(view, id) else { return Some(Ok(Outcome::Applied)) };
        let Some(report) = instance.current_report() else { return Some(Ok(Outcome::Applied)) };
        match report.phase {
            Phase::Stopped | Phase::Failed => Some(Ok(Outcome::Applied)),
            Phase::Running | Phase::Frozen if report.generation >= generation => Some(Ok(match &report.reason {
                None => Outcome::Applied,
                Some(why) => Outcome::Unapplied(why.clone()),
            })),
            Phase::Running | Phase::Frozen if !view.is_online(owner.id) => {
                Some(Ok(delayed_outcome(owner, "is back online")))
            }
            Phase::Running | Phase::Frozen => None,
        }
    });
    match tokio::time::timeout(max_wait, owner_report).await {
        Ok(outcome) => outcome,
        Err(_) => Ok(match find_instance_and_owner(&tasks.view(), id) {
            Some((_, owner)) => delayed_outcome(owner, "has finished its other work"),
            None => Outcome::Applied,
        }),
    }
}

/// Whether the owner had already reported every problem in `reason` for `old_instance`, the instance before a change.
/// If so, the change did not cause these problems.
pub fn was_reported_before(reason: &Reason, old_instance: &Instance) -> bool {
    reason.problems().iter().all(|problem| was_reported(problem, old_instance))
}

fn was_reported(problem: &Problem, old_instance: &Instance) -> bool {
    let Some(old_reason) = old_instance.current_report().and_then(|report| report.reason.as_ref()) else {
        return false;
    };
    // Compare suffixes, because a reason's first problem may have a prefix: "could not change the running instance".
    old_reason
        .problems()
        .iter()
        .any(|old_problem| problem.text.ends_with(&old_problem.text) || old_problem.text.ends_with(&problem.text))
}

/// Omits from an outcome the problems that the owner had already reported for `old_instance`, except those about keys
/// and devices that `new_spec` changes. If all problems are old, and one of them is a failure and not just a change
/// deferred until the next start, the outcome is returned unchanged: that failure may block any change to the guest.
pub fn omit_old_problems(outcome: Outcome, old_instance: &Instance, new_spec: &Spec) -> Outcome {
    let Outcome::Unapplied(reason) = &outcome else { return outcome };
    let old_spec = &old_instance.spec;
    if old_spec.profiles != new_spec.profiles {
        return outcome;
    }
    let keys = old_spec.config.keys().chain(new_spec.config.keys());
    let devices = old_spec.devices.keys().chain(new_spec.devices.keys());
    let changed_names: Vec<&String> = keys
        .filter(|key| old_spec.config.get(*key) != new_spec.config.get(*key))
        .chain(devices.filter(|name| old_spec.devices.get(*name) != new_spec.devices.get(*name)))
        .collect();
    match without_old_problems(reason, old_instance, &changed_names) {
        Some(new_reason) => Outcome::Unapplied(new_reason),
        None if reason.is_deferred() => Outcome::Applied,
        None => outcome,
    }
}

/// Omits from a reason the problems that the owner had already reported for `old_instance`, except those that mention a
/// key or device in `changed_names`. Returns `None` if no problem is left.
pub fn without_old_problems(reason: &Reason, old_instance: &Instance, changed_names: &[&String]) -> Option<Reason> {
    reason.filter(|problem| {
        !was_reported(problem, old_instance) || changed_names.iter().any(|name| mentions(&problem.text, name))
    })
}

/// Whether a text contains the name of a key or a device as a whole word: `cd2` does not match `cd`.
fn mentions(text: &str, name: &str) -> bool {
    text.split([' ', ':', ',', '=', '(', ')', '"']).any(|word| word == name)
}

/// Returns the instance and its owner.
fn find_instance_and_owner(view: &StateView, id: InstanceId) -> Option<(&Instance, &Member)> {
    let instance = view.instances.get(&id)?;
    let owner = view.members.get(&instance.placement.owner()?.0)?;
    Some((instance, owner))
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Placement, Report};
    use basalt_model::{Epoch, NodeId, Timestamp, testing};

    use super::*;

    /// Returns an `Unapplied` outcome with the problems in `text`. `filter` converts the text to a list of problems.
    fn unapplied(text: &str) -> Outcome {
        Outcome::Unapplied(Reason::from(text).filter(|_| true).unwrap())
    }

    #[test]
    fn a_subset_of_the_old_problems_counts_as_reported_before() {
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Running;
        let mut before = testing::instance("c1");
        before.placement = Placement::On { node: NodeId(1), epoch };
        assert!(!was_reported_before(&"device a: no".into(), &before));
        let reason = Some("could not change the running instance: device a: no; device b: no".into());
        before.report = Some(Report {
            epoch,
            generation,
            phase,
            is_root_created: true,
            request_number: 0,
            reason,
            at: Timestamp(1),
        });
        for (reason, expected) in [
            ("could not change the running instance: device a: no; device b: no", true),
            ("could not change the running instance: device b: no", true),
            ("device a: no (the log of member node1 has the details)", true),
            ("could not change the running instance: device b: no (the log of member node1 has the details)", true),
            ("could not change the running instance: device c: no", false),
            ("device a: no; device b: no; device c: no", false),
        ] {
            assert_eq!(was_reported_before(&reason.into(), &before), expected, "{reason}");
        }
    }

    #[test]
    fn a_deferred_key_is_reported_only_when_it_is_changed() {
        let [cpu, memory] = ["cpu", "memory"].map(|limit| format!("could not apply limits.{limit}: at its next start"));
        let mut before = testing::instance("v1");
        let epoch = Epoch(1);
        before.placement = Placement::On { node: NodeId(1), epoch };
        before.report = Some(Report {
            epoch,
            generation: Generation(1),
            phase: Phase::Running,
            is_root_created: true,
            request_number: 0,
            reason: Some(cpu.as_str().into()),
            at: Timestamp(1),
        });
        let outcome_after_setting = |key: &str, reason: &str| {
            let mut after = before.spec.clone();
            after.config.insert(key.to_owned(), "3".to_owned());
            omit_old_problems(unapplied(reason), &before, &after)
        };
        let both = format!("could not change the running instance: {cpu}; {memory}");
        assert_eq!(outcome_after_setting("limits.cpu", &cpu), unapplied(&cpu));
        assert_eq!(outcome_after_setting("limits.memory", &cpu), Outcome::Applied);
        assert_eq!(outcome_after_setting("limits.memory", &both), unapplied(&memory));
        let offline = "saved, but not yet applied on node1: it applies when the member is back online".to_owned();
        let offline = Outcome::Delayed(offline);
        assert_eq!(omit_old_problems(offline.clone(), &before, &before.spec), offline);
    }

    #[test]
    fn old_problems_are_omitted_if_the_change_has_its_own() {
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Running;
        let old = "device cd2: the machine gets this disk on sata at its next start; device eth1: no bridge br9";
        let mut before = testing::instance("v1");
        before.placement = Placement::On { node: NodeId(1), epoch };
        let reason = Some(old.into());
        before.report = Some(Report {
            epoch,
            generation,
            phase,
            is_root_created: true,
            request_number: 0,
            reason,
            at: Timestamp(1),
        });
        let mut after = before.spec.clone();
        after.devices.insert("cd".to_owned(), testing::map(&[("type", "disk")]));
        let reported = |reason: String| omit_old_problems(unapplied(&reason), &before, &after);
        let missing = "device cd: no such file (the log of member node1 has the details)";
        assert_eq!(reported(format!("{old}; {missing}")), unapplied(missing));
        let deferred = "device cd: it comes at its next start";
        assert_eq!(reported(format!("{deferred}; {old}")), unapplied(deferred));
        assert_eq!(reported(old.to_owned()), unapplied(old));
    }
}
