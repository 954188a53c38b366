use basalt_driver::{GuestStatus, State};
use basalt_model::instance::{Intent, Phase, Report, Run, StopMode};
use basalt_model::reason::{Cause, Problem};
use basalt_model::volume::{Job, Work};
use basalt_model::{Epoch, Generation, InstanceId, SnapshotId, Timestamp};

use super::{
    Actual, Desired, FoundVolume, HostStep, Leftover, Message, SnapshotRequest, Step, VolumeStep, plan, plan_orphan,
    remove_snapshot_steps, report,
};

const ENSURE_VOLUME: Step = Step::Host(HostStep::Volume(VolumeStep::Create));
const PREPARE: Step = Step::Host(HostStep::UpdateRunning);
const START: Step = Step::Host(HostStep::Start);
const DESTROY_GUEST: Step = Step::Host(HostStep::Destroy(Leftover::Guest));
const DESTROY_VOLUME: Step = Step::Host(HostStep::Destroy(Leftover::Volume));
const DELETE_EPHEMERAL: Step = Step::Notify(Message::DeleteEphemeral);
const FORGET: Step = Step::Notify(Message::Forget);

fn id() -> InstanceId {
    "11111111-1111-4111-8111-111111111111".parse().unwrap()
}

fn wanted(intent: Intent, request: u64, start: u64) -> Desired {
    Desired {
        id: id(),
        epoch: Epoch(1),
        generation: Generation(1),
        combined_generation: Generation(1),
        run_request: Run { intent, request_number: request, start_number: start, ..Run::stopped() },
        last_report: None,
        autostart: None,
        may_start_at_boot: true,
        may_autorestart: false,
        is_ephemeral: false,
        replaces_root_volume: false,
        kept_volume_epoch: None,
        job: None,
        snapshot_requests: Vec::new(),
    }
}

fn reported(mut desired: Desired, phase: Phase, request: u64) -> Desired {
    desired.last_report = Some(Report {
        epoch: Epoch(1),
        generation: Generation(1),
        phase,
        is_root_created: true,
        request_number: request,
        reason: None,
        at: Timestamp(1),
    });
    desired
}

fn guest(state: State, start: u64) -> GuestStatus {
    GuestStatus {
        id: id(),
        epoch: Epoch(1),
        state,
        start_number: start,
        generation: Generation(1),
        pid: None,
        started_at: None,
        started_in_this_boot: true,
        failure: None,
    }
}

#[test]
fn a_crash_is_reported_until_the_guest_has_rebooted() {
    let why = Some(Problem::new(Cause::Crashed, "panic"));
    let mut desired = reported(wanted(Intent::Running, 1, 1), Phase::Running, 1);
    let crashed = host(Some(GuestStatus { failure: why.clone(), ..guest(State::Running, 1) }));
    let report_step =
        |reason| -> Vec<Step> { vec![Message::Report { phase: Phase::Running, is_root_created: true, reason }.into()] };
    assert_eq!(plan(&desired, &crashed), report_step(why.clone()));
    desired.last_report.as_mut().unwrap().reason = why.map(Into::into);
    assert_eq!(plan(&desired, &crashed), Vec::<Step>::new());
    assert_eq!(plan(&desired, &host(Some(guest(State::Running, 1)))), report_step(None));
}

fn host(guest: Option<GuestStatus>) -> Actual {
    Actual { guest, volume: Some(FoundVolume { epoch: Epoch(1), is_complete: true }), has_stray_volumes: false }
}

fn last_phase(steps: &[Step]) -> Option<Phase> {
    steps.iter().rev().find_map(|s| match s {
        Step::Notify(Message::Report { phase, .. }) => Some(*phase),
        Step::Notify(_) | Step::Host(_) => None,
    })
}

#[test]
fn a_new_instance_is_made_then_reported() {
    let steps = plan(&wanted(Intent::Stopped, 0, 0), &Actual::default());
    assert_eq!(steps[0], ENSURE_VOLUME);
    assert_eq!(last_phase(&steps), Some(Phase::Stopped));
    let steps = plan(&wanted(Intent::Running, 1, 1), &Actual::default());
    assert_eq!(steps[..2], [ENSURE_VOLUME, START]);
}

#[test]
fn a_half_made_volume_is_made_again_but_lost_data_is_not() {
    let half = Actual {
        guest: None,
        volume: Some(FoundVolume { epoch: Epoch(0), is_complete: false }),
        has_stray_volumes: false,
    };
    assert_eq!(plan(&wanted(Intent::Stopped, 0, 0), &half)[0], ENSURE_VOLUME);
    let lost = plan(&reported(wanted(Intent::Stopped, 0, 0), Phase::Stopped, 0), &Actual::default());
    assert_eq!(last_phase(&lost), Some(Phase::Failed));
    assert!(!lost.contains(&ENSURE_VOLUME));
}

#[test]
fn a_root_that_is_recreated_takes_the_place_of_that_of_an_earlier_epoch() {
    let volume = |epoch: u64, complete| Some(FoundVolume { epoch: Epoch(epoch), is_complete: complete });
    let actual = |guest, volume| Actual { guest, volume, has_stray_volumes: false };
    let mut desired = Desired { epoch: Epoch(2), replaces_root_volume: true, ..wanted(Intent::Stopped, 3, 1) };
    // The old guest is removed first, whatever is left of the volume.
    assert_eq!(plan(&desired, &actual(Some(guest(State::Stopped, 1)), volume(1, true))), [DESTROY_GUEST]);
    for left in [volume(1, true), volume(1, false), volume(2, false), None] {
        let steps = plan(&desired, &actual(None, left));
        assert_eq!(steps[0], ENSURE_VOLUME, "{left:?}");
        assert_eq!(last_phase(&steps), Some(Phase::Stopped));
    }
    // Killed after the volume was made: it is reported, and not made twice.
    let report_step = [report(Phase::Stopped)];
    assert_eq!(plan(&desired, &actual(None, volume(2, true))), report_step);
    // A newer epoch: this view does not have the later request yet.
    assert_eq!(plan(&desired, &actual(None, volume(3, true))), []);
    // A failed rebuild waits for a new request.
    let failed = |request| Report {
        epoch: Epoch(2),
        generation: Generation(1),
        phase: Phase::Failed,
        is_root_created: false,
        request_number: request,
        reason: None,
        at: Timestamp(1),
    };
    desired.last_report = Some(failed(3));
    assert_eq!(plan(&desired, &actual(None, volume(1, true))), []);
    desired.last_report = Some(failed(2));
    assert_eq!(plan(&desired, &actual(None, volume(1, true)))[0], ENSURE_VOLUME);
    // Once the volume was made, a volume of an earlier epoch is no reason to make another one.
    desired.last_report = Some(Report { is_root_created: true, phase: Phase::Stopped, ..failed(3) });
    assert_eq!(last_phase(&plan(&desired, &actual(None, volume(1, true)))), Some(Phase::Failed));
    // Unless the cluster knows that the rebuild has failed, and this volume is in use again.
    desired = Desired { replaces_root_volume: false, kept_volume_epoch: Some(Epoch(1)), ..desired };
    assert_eq!(plan(&desired, &actual(None, volume(1, true))), []);
    assert_eq!(plan(&desired, &actual(None, volume(2, true))), [], "the failure was reported late, after another try");
}

#[test]
fn settled_and_as_wanted_means_nothing_to_do() {
    let desired = reported(wanted(Intent::Running, 3, 2), Phase::Running, 3);
    assert_eq!(plan(&desired, &host(Some(guest(State::Running, 2)))), []);
    let desired = reported(wanted(Intent::Stopped, 4, 2), Phase::Stopped, 4);
    assert_eq!(plan(&desired, &host(None)), []);
}

#[test]
fn a_restart_stops_the_old_guest_first() {
    let desired = reported(wanted(Intent::Running, 4, 3), Phase::Running, 3);
    let steps = plan(&desired, &host(Some(guest(State::Running, 2))));
    assert!(matches!(steps[..], [Step::Host(HostStep::Stop(_)), START, Step::Notify(Message::Report { .. })]));
}

#[test]
fn a_start_whose_report_was_lost_is_only_reported() {
    let desired = reported(wanted(Intent::Running, 4, 3), Phase::Stopped, 3);
    let steps = plan(&desired, &host(Some(guest(State::Running, 3))));
    assert!(matches!(steps[..], [Step::Notify(Message::Report { phase: Phase::Running, .. })]));
}

#[test]
fn a_guest_that_ends_by_itself_stays_down_unless_autorestart() {
    let mut desired = reported(wanted(Intent::Running, 1, 1), Phase::Running, 1);
    let actual = host(Some(guest(State::Stopped, 1)));
    assert_eq!(last_phase(&plan(&desired, &actual)), Some(Phase::Stopped));
    desired.may_autorestart = true;
    assert!(plan(&desired, &actual).contains(&START));
}

#[test]
fn an_unresponsive_engine_is_reported_until_it_responds() {
    let reason = Some(Problem::new(Cause::Unresponsive, "no answer"));
    let mut desired = reported(wanted(Intent::Running, 1, 1), Phase::Running, 1);
    let hangs = host(Some(GuestStatus { failure: reason.clone(), ..guest(State::Running, 1) }));
    let report = |reason| [Step::from(Message::Report { phase: Phase::Running, is_root_created: true, reason })];
    assert_eq!(plan(&desired, &hangs), report(reason.clone()));
    desired.last_report.as_mut().unwrap().reason = reason.map(Into::into);
    assert_eq!(plan(&desired, &hangs), []);
    assert_eq!(plan(&desired, &host(Some(guest(State::Running, 1)))), report(None));
}

#[test]
fn a_host_that_booted_restores_the_last_state() {
    let mut desired = reported(wanted(Intent::Running, 1, 1), Phase::Running, 1);
    let mut before = guest(State::Stopped, 1);
    before.started_in_this_boot = false;
    let actual = host(Some(before));
    assert!(plan(&desired, &actual).contains(&START));
    desired.autostart = Some(false);
    assert_eq!(last_phase(&plan(&desired, &actual)), Some(Phase::Stopped));
    let mut stopped = reported(wanted(Intent::Stopped, 2, 1), Phase::Stopped, 2);
    assert_eq!(plan(&stopped, &actual), []);
    stopped.autostart = Some(true);
    assert!(plan(&stopped, &actual).contains(&START));
}

#[test]
fn an_ephemeral_guest_whose_record_was_lost_starts_again() {
    let desired = Desired { is_ephemeral: true, ..reported(wanted(Intent::Running, 1, 1), Phase::Running, 1) };
    let actual = host(Some(GuestStatus { started_in_this_boot: false, ..guest(State::Stopped, 0) }));
    assert!(plan(&desired, &actual).contains(&START));
}

#[test]
fn a_stopped_guest_starts_with_its_host_unless_its_user_made_a_request_since() {
    let before = host(Some(GuestStatus { started_in_this_boot: false, ..guest(State::Stopped, 1) }));
    let stopped = reported(wanted(Intent::Stopped, 2, 1), Phase::Stopped, 2);
    let due = Desired { autostart: Some(true), ..stopped };
    assert!(plan(&due, &before).contains(&START));
    assert_eq!(plan(&Desired { may_start_at_boot: false, ..due }, &before), []);
}

/// The agent reports such a start as stopped, with the reason: see `execute`.
#[test]
fn a_start_after_the_boot_is_tried_again_until_the_user_makes_a_request() {
    let before = host(Some(GuestStatus { started_in_this_boot: false, ..guest(State::Stopped, 1) }));
    for (intent, autostart, again) in [
        (Intent::Running, None, true),
        (Intent::Running, Some(true), true),
        (Intent::Running, Some(false), false),
        (Intent::Stopped, Some(true), true),
        (Intent::Stopped, None, false),
    ] {
        let mut desired = reported(wanted(intent, 1, 1), Phase::Stopped, 1);
        desired = Desired { autostart, may_start_at_boot: false, ..desired };
        assert_eq!(plan(&desired, &before), [], "nothing has failed: {intent:?} {autostart:?}");
        desired.last_report.as_mut().unwrap().reason = Some("this member has no bridge br0".into());
        assert_eq!(plan(&desired, &before).contains(&START), again, "{intent:?} {autostart:?}");
        // The user stops it.
        desired.run_request = Run { intent: Intent::Stopped, request_number: 2, ..desired.run_request };
        assert_eq!(plan(&desired, &before), [report(Phase::Stopped)]);
        assert_eq!(plan(&reported(desired, Phase::Stopped, 2), &before), []);
    }
    // One that ended during this boot waits for the next one.
    let mut desired = reported(wanted(Intent::Running, 1, 1), Phase::Stopped, 1);
    desired.last_report.as_mut().unwrap().reason = Some("it was killed".into());
    assert_eq!(plan(&desired, &host(Some(guest(State::Stopped, 1)))), []);
}

#[test]
fn a_changed_configuration_reaches_a_running_guest() {
    let mut desired = reported(wanted(Intent::Running, 1, 1), Phase::Running, 1);
    desired.combined_generation = Generation(2);
    assert_eq!(plan(&desired, &host(Some(guest(State::Running, 1)))), [PREPARE]);
    desired.run_request.intent = Intent::Stopped;
    let desired = reported(desired, Phase::Stopped, 1);
    assert_eq!(plan(&desired, &host(Some(guest(State::Stopped, 1)))), [], "the next start prepares it anyway");
}

#[test]
fn nothing_runs_under_another_epoch() {
    let desired = wanted(Intent::Running, 1, 1);
    let mut newer = guest(State::Running, 1);
    newer.epoch = Epoch(2);
    assert_eq!(plan(&desired, &host(Some(newer))), []);
    let mut later = wanted(Intent::Running, 1, 1);
    later.epoch = Epoch(2);
    let steps = plan(&later, &host(Some(guest(State::Running, 1))));
    assert_eq!(steps, [DESTROY_GUEST]);
}

#[test]
fn deletion_removes_everything_then_forgets() {
    let desired = reported(wanted(Intent::Deleted, 2, 1), Phase::Running, 1);
    let actual = host(Some(guest(State::Running, 1)));
    assert_eq!(plan(&desired, &actual), [DESTROY_GUEST, DESTROY_VOLUME, FORGET]);
    assert_eq!(plan_orphan(&actual), [Leftover::Guest, Leftover::Volume]);
    assert_eq!(plan_orphan(&Actual::default()), []);
}

#[test]
fn an_ephemeral_instance_vanishes_when_it_stops() {
    let ephemeral = |desired| Desired { is_ephemeral: true, ..desired };
    let deletes = |desired: &Desired, actual: &Actual| plan(desired, actual).contains(&DELETE_EPHEMERAL);
    let running = host(Some(guest(State::Running, 1)));
    let stopped = host(Some(guest(State::Stopped, 1)));
    // The guest ended by itself, is asked to stop, or was stopped for that request before a crash.
    assert!(deletes(&ephemeral(reported(wanted(Intent::Running, 1, 1), Phase::Running, 1)), &stopped));
    let asked = ephemeral(reported(wanted(Intent::Stopped, 2, 1), Phase::Running, 1));
    assert!(deletes(&asked, &running) && deletes(&asked, &stopped));
    // No report makes the request look settled in case the agent dies before the deletion.
    assert_eq!(last_phase(&plan(&asked, &running)), None);
}

#[test]
fn an_ephemeral_instance_that_is_stopped_stays() {
    let actual = host(Some(guest(State::Stopped, 1)));
    let none = host(None);
    let stopped = |request| reported(wanted(Intent::Stopped, request, 1), Phase::Stopped, 2);
    let made_ephemeral = [
        // Created and never started.
        wanted(Intent::Stopped, 0, 0),
        // Stopped long ago, and made ephemeral since.
        stopped(2),
        // Given a request that leaves it stopped.
        stopped(3),
        // Its root file system was rebuilt, or it has a new owner.
        wanted(Intent::Stopped, 3, 1),
    ];
    for desired in made_ephemeral {
        let desired = Desired { is_ephemeral: true, ..desired };
        for actual in [&actual, &none] {
            assert!(!plan(&desired, actual).contains(&DELETE_EPHEMERAL), "{desired:?}");
        }
    }
}

/// Covers every combination of intent, state and last report: the plan never starts a guest that should not run, and
/// nothing is left to do after the plan was executed.
#[test]
fn carried_out_plans_leave_nothing_to_do() {
    let states = [None, Some(State::Stopped), Some(State::Running), Some(State::Frozen)];
    for intent in [Intent::Stopped, Intent::Running, Intent::Frozen] {
        for state in states {
            for held in [None, Some(Phase::Stopped), Some(Phase::Running), Some(Phase::Frozen), Some(Phase::Failed)] {
                let mut desired = wanted(intent, 5, 2);
                if let Some(phase) = held {
                    desired = reported(desired, phase, 4);
                }
                let mut actual = host(state.map(|s| guest(s, 1)));
                for step in plan(&desired, &actual) {
                    perform(&step, &mut desired, &mut actual);
                }
                assert_eq!(plan(&desired, &actual), [], "{intent:?} {state:?} {held:?}");
            }
        }
    }
}

/// One report for each edit of the instance, which notifies the user that the change is applied; none for its profiles.
#[test]
fn an_edit_of_a_running_guest_is_confirmed() {
    let running = host(Some(guest(State::Running, 1)));
    let desired = reported(wanted(Intent::Running, 1, 1), Phase::Running, 1);
    assert_eq!(plan(&desired, &running), []);
    let profile = Desired { combined_generation: Generation(2), ..desired };
    assert_eq!(plan(&profile, &running), [PREPARE]);
    let own = Desired { generation: Generation(2), ..profile };
    assert_eq!(plan(&own, &running), [PREPARE, report(Phase::Running)]);
}

fn perform(step: &Step, desired: &mut Desired, actual: &mut Actual) {
    let mut set = |state| actual.guest = Some(guest(state, desired.run_request.start_number));
    match step {
        Step::Host(HostStep::Volume(VolumeStep::Create)) => {
            actual.volume = Some(FoundVolume { epoch: Epoch(1), is_complete: true })
        }
        Step::Host(HostStep::Start | HostStep::Resume) => set(State::Running),
        Step::Host(HostStep::Stop(_)) => set(State::Stopped),
        Step::Host(HostStep::Pause) => set(State::Frozen),
        Step::Host(HostStep::Destroy(Leftover::Guest)) => actual.guest = None,
        Step::Host(HostStep::Destroy(Leftover::Volume)) => actual.volume = None,
        Step::Host(HostStep::UpdateRunning | HostStep::Volume(_) | HostStep::Destroy(Leftover::StrayVolumes)) => {}
        Step::Notify(Message::Report { phase, .. }) => {
            let request = desired.run_request.request_number;
            *desired = reported(desired.clone(), *phase, request);
        }
        Step::Notify(_) => {}
    }
}

fn snapshot() -> SnapshotId {
    "11111111-1111-4111-8111-222222222222".parse().unwrap()
}

#[test]
fn a_snapshot_is_taken_before_a_later_request_and_removed_after_all_else() {
    let mut desired = reported(wanted(Intent::Running, 4, 3), Phase::Stopped, 3);
    desired.snapshot_requests = vec![SnapshotRequest::Remove(snapshot()), SnapshotRequest::Take(snapshot())];
    let steps = plan(&desired, &host(None));
    assert_eq!(
        steps,
        [HostStep::Volume(VolumeStep::TakeSnapshot(snapshot())).into(), Message::SnapshotTaken(snapshot()).into()]
    );
    desired.snapshot_requests.pop();
    assert!(plan(&desired, &host(None)).contains(&START));
    let desired = Desired {
        snapshot_requests: desired.snapshot_requests,
        ..reported(wanted(Intent::Stopped, 3, 3), Phase::Stopped, 3)
    };
    let steps = plan(&desired, &host(None));
    assert_eq!(steps, remove_snapshot_steps(snapshot()));
}

#[test]
fn a_restore_is_settled_before_the_guest_starts_again() {
    let mut desired = reported(wanted(Intent::Running, 6, 4), Phase::Running, 4);
    desired.job = Some(Job { number: 5, work: Work::Restore(snapshot()) });
    let steps = plan(&desired, &host(Some(guest(State::Running, 3))));
    let back = [HostStep::Volume(VolumeStep::RunJob(5)).into(), Message::JobEnded(5).into()];
    assert_eq!((&steps[0], &steps[1..]), (&HostStep::Stop(StopMode::default()).into(), &back[..]));
    // Killed after the stop: the rest is done, and nothing is started.
    assert_eq!(plan(&desired, &host(Some(guest(State::Stopped, 3)))), back);
    // Killed during the restore itself.
    let half = Actual {
        guest: None,
        volume: Some(FoundVolume { epoch: Epoch(0), is_complete: false }),
        has_stray_volumes: false,
    };
    assert_eq!(plan(&desired, &half), back);
    desired.job = None;
    desired = reported(desired, Phase::Stopped, 5);
    assert_eq!(plan(&desired, &host(Some(guest(State::Stopped, 3))))[0], START);
}

#[test]
fn a_refresh_is_settled_before_the_guest_starts() {
    let desired = Desired {
        job: Some(Job { number: 5, work: Work::Receive }),
        ..reported(wanted(Intent::Running, 6, 4), Phase::Stopped, 4)
    };
    let steps = [HostStep::Volume(VolumeStep::RunJob(5)).into(), Message::JobEnded(5).into()];
    assert_eq!(plan(&desired, &host(None)), steps);
    let done = Desired { job: None, ..reported(desired, Phase::Stopped, 5) };
    assert_eq!(plan(&done, &host(None))[0], START);
}

#[test]
fn who_waits_for_a_snapshot_of_a_lost_volume_is_reported() {
    let mut desired = reported(wanted(Intent::Stopped, 1, 1), Phase::Failed, 1);
    desired.snapshot_requests = vec![SnapshotRequest::Take(snapshot())];
    assert!(matches!(plan(&desired, &Actual::default())[..], [Step::Notify(Message::SnapshotFailed(..))]));
    // The view is older than the host's state: leave the instance alone.
    let newer = Actual {
        guest: None,
        volume: Some(FoundVolume { epoch: Epoch(2), is_complete: true }),
        has_stray_volumes: false,
    };
    assert_eq!(plan(&desired, &newer), []);
}

#[test]
fn a_failure_of_the_engine_is_reported() {
    let failed = host(Some(GuestStatus { failure: Some(Problem::other("it was killed")), ..guest(State::Stopped, 1) }));
    let desired = reported(wanted(Intent::Running, 1, 1), Phase::Running, 1);
    let reason = Some(Problem::other("it was killed"));
    assert_eq!(
        plan(&desired, &failed),
        [Message::Report { phase: Phase::Failed, is_root_created: true, reason }.into()]
    );
    // Once reported, a failure changes nothing more; an instance with autorestart starts again.
    assert_eq!(plan(&reported(wanted(Intent::Running, 1, 1), Phase::Failed, 1), &failed), []);
    let again = Desired { may_autorestart: true, ..desired.clone() };
    assert_eq!(last_phase(&plan(&again, &failed)), Some(Phase::Running));
    let next_boot = Desired { autostart: Some(true), ..desired };
    assert_eq!(last_phase(&plan(&next_boot, &failed)), Some(Phase::Stopped));
}
