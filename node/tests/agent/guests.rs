//! The life of guests from creation to deletion, and steps that fail.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_agent::Agent;
use basalt_agent::instance::desired::combined_generation;
use basalt_driver::InstanceDriver;
use basalt_driver::fake::{FakeDriver, Op};
use basalt_model::command::{InstanceCommand, ProfileCommand};
use basalt_model::instance::{Intent, Phase, StopMode};
use basalt_model::snapshot::Stage;
use basalt_model::{Cluster, Command, Epoch, InstanceId, ProfileName, ProjectName, Timestamp, testing};

use crate::agent::bed::{ME, Node, volume};

impl Node {
    /// Sets a key of the default profile, which all instances here use.
    fn set_profile(&self, key: &str, value: &str) {
        let view = self.cluster.view();
        let profile = view.profile_of(&ProjectName::default_project(), &ProfileName::default_profile()).unwrap();
        self.cluster
            .apply(&Command::Profile(ProfileCommand::Update {
                project: ProjectName::default_project(),
                name: ProfileName::default_profile(),
                expected_generation: None,
                description: String::new(),
                config: BTreeMap::from([(key.to_owned(), value.to_owned())]),
                devices: profile.devices.clone(),
            }))
            .unwrap();
    }

    /// Waits for a matching report.
    async fn reported(&self, id: InstanceId, phase: Phase, fits: impl Fn(Option<&str>) -> bool) {
        self.until(|view| {
            let report = view.instances.get(&id)?.current_report()?;
            (report.phase == phase && fits(report.reason_text().as_deref())).then_some(())
        })
        .await;
    }

    /// Waits until the agent says that the guests follow the current state.
    async fn followed(&self, agent: &Agent) {
        let version = self.cluster.view().version;
        tokio::time::timeout(Duration::from_secs(20), agent.wait_for_guest_updates(version))
            .await
            .expect("they follow in time");
    }

    /// Whether a guest has the current configuration of its instance and its profiles.
    fn is_current(&self, id: InstanceId) -> bool {
        let view = self.cluster.view();
        let guests = self.host.guests().unwrap();
        let guest = guests.iter().find(|guest| guest.id == id).unwrap();
        guest.generation == combined_generation(&view, view.instances.get(&id).unwrap())
    }
}

#[tokio::test]
async fn a_life_from_creation_to_deletion() {
    let node = Node::begin().await;
    let id = node.create("c1");
    assert_eq!(node.settled(id).await, (Phase::Stopped, None));
    assert!(volume(node.dir.path(), id));
    for (intent, phase) in
        [(Intent::Running, Phase::Running), (Intent::Frozen, Phase::Frozen), (Intent::Running, Phase::Running)]
    {
        node.run(id, intent);
        assert_eq!(node.settled(id).await, (phase, None), "{intent:?}");
    }
    assert_eq!(node.host.call_count(id, Op::Start).unwrap(), 1, "a thaw is not a start");
    node.run(id, Intent::Deleted);
    node.until(|view| view.instances.get(&id).is_none().then_some(())).await;
    assert!(!volume(node.dir.path(), id));
    assert!(node.host.guests().unwrap().is_empty());
}

#[tokio::test]
async fn a_start_that_fails_is_reported_and_not_tried_for_ever() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    node.host.fail_next(id, Op::Start, "no such kernel feature").unwrap();
    node.run(id, Intent::Running);
    let (phase, reason) = node.settled(id).await;
    assert_eq!(phase, Phase::Failed);
    assert!(reason.unwrap().contains("no such kernel feature"));
    assert_eq!(node.host.call_count(id, Op::Start).unwrap(), 1);
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await.0, Phase::Running);
}

/// The error is reported, and the guest keeps running: with its old limits, and under the agent's control.
#[tokio::test]
async fn a_value_that_cannot_be_applied_harms_no_running_guest() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
    let no_cpu = |reason: Option<&str>| reason.is_some_and(|why| why.contains("this host has no CPU 98"));
    node.set_profile("limits.cpu", "98-99");
    node.reported(id, Phase::Running, no_cpu).await;
    // A restart that could not be completed does not harm the guest either.
    let stop = StopMode { force: true, timeout_secs: None };
    node.propose(InstanceCommand::SetRun {
        id,
        intent: Intent::Running,
        restart: true,
        stop_mode: stop,
        at: Timestamp(2),
    });
    let (phase, reason) = node.settled(id).await;
    assert!(phase == Phase::Running && no_cpu(reason.as_deref()), "{phase:?} {reason:?}");
    assert_eq!(node.host.call_count(id, Op::Stop).unwrap(), 0);
    // A valid value clears the error.
    node.set_profile("limits.cpu", "1");
    node.reported(id, Phase::Running, |reason| reason.is_none()).await;
    // A refusal by the engine has the same effect as one by the agent.
    for _ in 0..20 {
        node.host.fail_next(id, Op::Prepare, "the kernel says no").unwrap();
    }
    node.set_profile("limits.cpu", "2");
    node.reported(id, Phase::Running, |reason| reason.is_some_and(|why| why.contains("the kernel says no"))).await;
    node.run(id, Intent::Stopped);
    assert_eq!(node.settled(id).await, (Phase::Stopped, None));
    assert_eq!(node.host.call_count(id, Op::Start).unwrap(), 1);
}

#[tokio::test]
async fn the_agent_reports_when_its_guests_follow_a_changed_profile() {
    let mut node = Node::begin().await;
    let [quick, broken, deaf] = ["quick", "broken", "deaf"].map(|name| node.create(name));
    for id in [quick, broken, deaf] {
        node.run(id, Intent::Running);
        assert_eq!(node.settled(id).await, (Phase::Running, None));
    }
    node.host.set_delay(Op::Prepare, Duration::from_millis(200));
    // Changed while no agent was there to notice.
    node.kill_agent().await;
    node.set_profile("limits.cpu", "1");
    let agent = node.start_agent();
    node.followed(&agent).await;
    assert!([quick, broken, deaf].iter().all(|id| node.is_current(*id)));

    // A guest that may never end has nothing to follow.
    node.host.ignore_stop(deaf, true).unwrap();
    let stop = StopMode { force: false, timeout_secs: None };
    node.propose(InstanceCommand::SetRun {
        id: deaf,
        intent: Intent::Stopped,
        restart: false,
        stop_mode: stop,
        at: Timestamp(2),
    });
    for _ in 0..20 {
        node.host.fail_next(broken, Op::Prepare, "the kernel says no").unwrap();
    }
    node.set_profile("limits.cpu", "2");
    node.followed(&agent).await;
    assert!(node.is_current(quick) && !node.is_current(broken));
    let report = node.cluster.view().instances.get(&broken).unwrap().report.clone().unwrap();
    assert!(report.reason_text().unwrap().contains("the kernel says no"));
}

#[tokio::test]
async fn a_guest_that_ends_by_itself_is_noticed_by_its_event() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await.0, Phase::Running);
    node.host.kill(id).unwrap();
    node.until(|view| (view.instances.get(&id)?.phase()? == Phase::Stopped).then_some(())).await;
}

#[tokio::test]
async fn a_clean_stop_that_is_ignored_leaves_the_guest_and_says_so() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.run(id, Intent::Running);
    node.settled(id).await;
    node.host.ignore_stop(id, true).unwrap();
    let stop = StopMode { force: false, timeout_secs: Some(1) };
    node.propose(InstanceCommand::SetRun {
        id,
        intent: Intent::Stopped,
        restart: false,
        stop_mode: stop,
        at: Timestamp(2),
    });
    let (phase, reason) = node.settled(id).await;
    assert_eq!(phase, Phase::Running);
    assert!(reason.unwrap().contains("did not stop"));
    let stop = StopMode { force: true, timeout_secs: None };
    node.propose(InstanceCommand::SetRun {
        id,
        intent: Intent::Stopped,
        restart: false,
        stop_mode: stop,
        at: Timestamp(3),
    });
    assert_eq!(node.settled(id).await.0, Phase::Stopped);
}

#[tokio::test]
async fn guests_that_never_stop_hold_up_nobody() {
    let node = Node::begin().await;
    // More guests than the agent works on at once.
    let deaf: Vec<InstanceId> = (0..20).map(|n| node.create(&format!("deaf{n}"))).collect();
    for id in &deaf {
        node.run(*id, Intent::Running);
    }
    for id in &deaf {
        node.settled(*id).await;
        node.host.ignore_stop(*id, true).unwrap();
        let stop = StopMode { force: false, timeout_secs: None };
        let id = *id;
        let intent = Intent::Stopped;
        let at = Timestamp(2);
        node.propose(InstanceCommand::SetRun { id, intent, restart: false, stop_mode: stop, at });
    }
    let other = node.create("other");
    node.run(other, Intent::Running);
    assert_eq!(node.settled(other).await, (Phase::Running, None));
    let snapshot = node.snapshot(deaf[0], "s0");
    assert_eq!(node.stage(deaf[0], snapshot).await, Some(Stage::Ready));
    assert!(!node.cluster.view().instances.get(&deaf[0]).unwrap().is_settled(), "it is still asked to stop");
}

#[tokio::test]
async fn a_device_that_the_engine_cannot_provide_is_left_out_only_if_a_profile_brings_it() {
    let node = Node::begin().await;
    let drive = testing::map(&[("type", "disk"), ("source", "/dev/sdb")]);
    let mut shared = testing::root_disk("default");
    shared.insert("shared".into(), drive.clone());
    node.cluster.apply(&testing::set_default_profile(shared)).unwrap();
    let id = node.create("c1");
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));

    let mut own = testing::instance("c2");
    own.spec.devices.insert("own".into(), drive);
    let id = own.id;
    node.propose(InstanceCommand::Create(Box::new(own)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    node.run(id, Intent::Running);
    let (phase, reason) = node.settled(id).await;
    assert!(phase != Phase::Running && reason.unwrap().contains("device own: path"));
}

/// A running guest can do without what its devices were made from, but it could not start again.
#[tokio::test]
async fn a_restart_without_what_its_devices_need_harms_no_running_guest() {
    let node = Node::begin().await;
    let directory = node.dir.path().join("data");
    let source = directory.to_str().unwrap();
    let disk = testing::map(&[("type", "disk"), ("source", source), ("path", "/data")]);
    let nic = testing::map(&[("type", "nic"), ("nictype", "bridged"), ("parent", "no-such-bridge")]);
    let lacks = ["device own: source: ", "device own: member node1 has no bridge no-such-bridge"];
    for (name, device, shortfall) in [("c1", disk, lacks[0]), ("c2", nic, lacks[1])] {
        let mut instance = testing::instance(name);
        instance.spec.devices.insert("own".into(), device);
        let id = instance.id;
        node.propose(InstanceCommand::Create(Box::new(instance)));
        node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        node.run(id, Intent::Running);
        assert_eq!(node.settled(id).await, (Phase::Running, None));
        let stop = StopMode { force: true, timeout_secs: None };
        node.propose(InstanceCommand::SetRun {
            id,
            intent: Intent::Running,
            restart: true,
            stop_mode: stop,
            at: Timestamp(2),
        });
        let (phase, reason) = node.settled(id).await;
        assert!(phase == Phase::Running && reason.as_ref().is_some_and(|why| why.starts_with(shortfall)), "{reason:?}");
        assert_eq!(node.host.call_count(id, Op::Stop).unwrap(), 0);
    }
}

#[tokio::test]
async fn a_start_without_an_interface_of_the_host_names_it() {
    let node = Node::begin().await;
    for (name, kind, more) in [
        ("c1", "macvlan", None),
        ("c2", "physical", None),
        ("c3", "ipvlan", Some(("ipv4.address", "192.0.2.3"))),
        ("c4", "ipvlan", Some(("vlan", "7"))),
        ("c5", "routed", Some(("ipv4.address", "192.0.2.5"))),
    ] {
        let keys = [("type", "nic"), ("nictype", kind), ("parent", "no-such-link")];
        let nic = testing::map(&keys.into_iter().chain(more).collect::<Vec<_>>());
        let mut instance = testing::instance(name);
        instance.spec.devices.insert("own".into(), nic);
        let id = instance.id;
        node.propose(InstanceCommand::Create(Box::new(instance)));
        node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        node.run(id, Intent::Running);
        let shortfall = "device own: member node1 has no interface no-such-link".to_owned();
        assert_eq!(node.settled(id).await, (Phase::Failed, Some(shortfall)), "{kind}");
        assert_eq!(node.host.call_count(id, Op::Start).unwrap(), 0);
    }
}

/// As when a modem was unplugged from the host.
#[tokio::test]
async fn a_device_that_the_host_has_lost_holds_up_no_other_change() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
    let mut spec = node.cluster.view().instances.get(&id).unwrap().spec.clone();
    spec.config.insert("limits.memory".into(), "64MiB".into());
    spec.devices.insert("modem".into(), testing::map(&[("type", "unix-char"), ("source", "/dev/no/such")]));
    node.propose(InstanceCommand::UpdateSpec { id, expected_generation: None, spec: Box::new(spec) });
    let lacks = |reason: Option<&str>| reason.is_some_and(|why| why.starts_with("device modem: source: "));
    node.reported(id, Phase::Running, lacks).await;
    let usage = FakeDriver::new(node.host.clone()).usage(id).await.unwrap();
    assert_eq!(usage.memory_total, 64 << 20);
}

#[tokio::test]
async fn a_block_device_is_refused_as_the_disk_of_a_container() {
    basalt_facility::require!(basalt_facility::missing_root());
    let node = Node::begin().await;
    let directory = basalt_storage::confined::Tree::open(node.dir.path()).unwrap();
    directory.mknod("sdz", basalt_storage::confined::NodeKind::BlockDevice, 0o600, 0).unwrap();
    let source = node.dir.path().join("sdz");
    let id = node.create("c1");
    node.settled(id).await;
    node.change(id, &[("data", &[("type", "disk"), ("source", source.to_str().unwrap()), ("path", "/mnt")])]).await;
    node.run(id, Intent::Running);
    let (phase, reason) = node.settled(id).await;
    assert!(phase != Phase::Running && reason.as_ref().is_some_and(|why| why.contains("unix-block")), "{reason:?}");
}

#[tokio::test]
async fn each_end_without_a_request_is_announced_once() {
    let node = Node::without_agent();
    let agent = node.start_agent();
    let mut ends = agent.subscribe_to_guest_exits();
    let [stopped, restarted, ended] = ["stopped", "restarted", "ended"].map(|name| node.create(name));
    for id in [stopped, restarted, ended] {
        node.run(id, Intent::Running);
        node.settled(id).await;
    }
    node.run(stopped, Intent::Stopped);
    node.settled(stopped).await;
    for (id, name, autorestart) in [(restarted, "restarted", "true"), (ended, "ended", "false")] {
        node.set_profile("boot.autorestart", autorestart);
        node.followed(&agent).await;
        assert!(node.host.kill(id).unwrap());
        let end = tokio::time::timeout(Duration::from_secs(20), ends.recv()).await.unwrap().unwrap();
        assert_eq!((end.name.as_str(), end.kind), (name, basalt_agent::instance::end::GuestExitKind::Shutdown));
    }
    assert_eq!([node.settled(restarted).await.0, node.settled(ended).await.0], [Phase::Running, Phase::Stopped]);
    assert!(ends.try_recv().is_err());
}
