use basalt_model::backup_target::{BackupAttempt, Series};
use basalt_model::command::{ClusterCommand, Command};
use basalt_model::instance::{self, Placed};
use basalt_model::keys::OBJECTS;
use basalt_model::member::Health;
use basalt_model::pool::PoolStatus;
use basalt_model::testing::{self, map};
use basalt_model::volume::{CustomVolume, Stage};
use basalt_model::warning::{Kind, Status, Warning, WarningKey};
use basalt_model::{NodeId, SnapshotId, Version, WarningId};
use basalt_types::doctor::{HostMeasurements, Link};

use super::*;

const SECOND: u64 = 1_000_000;
/// Noon on 2030-01-01.
const NOW: Timestamp = Timestamp(1_893_499_200 * SECOND);

fn days_ago(days: u64) -> Timestamp {
    Timestamp(NOW.0 - days * 86_400 * SECOND)
}

struct Bed {
    state: ClusterState,
    standing: RaftStatus,
    answers: HostCheckResponses,
}

impl Bed {
    /// Three healthy members.
    fn new() -> Self {
        let mut state = ClusterState::default();
        state.apply(&Command::Cluster(ClusterCommand::Init(Box::new(testing::init())))).unwrap();
        let voters = vec![NodeId(1), NodeId(2), NodeId(3)];
        let mut answers = HostCheckResponses::new();
        for (id, name) in voters.iter().zip(["node1", "node2", "node3"]) {
            state.members.insert(*id, testing::member(*id, name));
            let host = HostMeasurements { began: NOW.0, ended: NOW.0, links: BTreeMap::new() };
            let checkup = Checkup { hosts: [(name.to_owned(), host)].into(), ..Checkup::default() };
            // A slow answer is no sign of a wrong clock.
            answers.insert(
                name.into(),
                HostCheckResponse::Checked { checkup, sent_at: days_ago(1), received_at: NOW.plus_secs(4) },
            );
        }
        let me = NodeId(1);
        let learners = Vec::new();
        let applied = Version(1);
        let standing = RaftStatus {
            local_id: me,
            leader: Some(me),
            term: 1,
            voters,
            learners,
            since_leader_contact: None,
            is_view_stale: false,
            last_log_index: 1,
            applied_index: applied,
        };
        Bed { state, standing, answers }
    }

    fn host(&mut self, name: &str) -> &mut HostMeasurements {
        let Some(HostCheckResponse::Checked { checkup, .. }) = self.answers.get_mut(name) else { panic!("no {name}") };
        checkup.hosts.get_mut(name).unwrap()
    }

    fn checkup(&self) -> Checkup {
        build_checkup(&self.state, &self.standing, &self.answers, None, NOW)
    }

    #[track_caller]
    fn expect(&self, starts: &[&str]) {
        let found: Vec<String> = self.checkup().findings.iter().map(|finding| finding.text(usize::MAX)).collect();
        assert_eq!(found.len(), starts.len(), "{found:#?}");
        assert!(found.iter().zip(starts).all(|(line, start)| line.starts_with(start)), "{found:#?}");
    }

    fn warn(&mut self, kind: Kind, status: Status, message: &str) {
        let id = WarningId(self.state.cluster_id);
        let message = message.to_owned();
        let cause = WarningKey { kind, project: None, entity: "/1.0/storage-pools/p".into(), node: Some(NodeId(2)) };
        self.state
            .warnings
            .insert(id, Warning { id, cause, message, status, count: 1, first_seen: NOW, last_seen: NOW });
    }
}

#[test]
fn members_are_compared() {
    let mut bed = Bed::new();
    bed.expect(&[]);
    assert!(bed.checkup().healthy && bed.checkup().passed.contains("quorum"));
    bed.host("node2").ended = NOW.plus_secs(64).0;
    bed.host("node3").began = days_ago(1).0 - 2 * SECOND;
    let link = |mtu, error: &str| Link { mtu, cluster_error: error.into(), ..Link::default() };
    bed.host("node1").links = [("node2".into(), link(9000, "")), ("node3".into(), link(0, "refused"))].into();
    bed.host("node2").links = [("node1".into(), link(1500, ""))].into();
    bed.state.members.get_mut(&NodeId(3)).unwrap().announced.version = "0.0.1".into();
    bed.expect(&[
        "error [ports] (node1): cannot reach the cluster port of node3",
        "error [clocks] (node2): its clock is at least 60 s ahead",
        "warning [releases]",
        "warning [mtu] (node1): the MTU towards node2 is 9000, but 1500",
        "warning [clocks] (node3): its clock is at least 2 s behind",
    ]);
}

#[test]
fn silent_members_are_reported_once_and_may_end_the_quorum() {
    let mut bed = Bed::new();
    bed.host("node1").links.insert("node3".into(), Link { cluster_error: "refused".into(), ..Link::default() });
    bed.answers.insert("node3".into(), HostCheckResponse::Unanswered("refused".into()));
    bed.expect(&["error [members] (node3)"]);
    bed.answers.insert("node2".into(), HostCheckResponse::Unanswered("refused".into()));
    bed.expect(&["error [members] (node2)", "error [members] (node3)", "error [quorum]: 2 of 3 voters"]);
    bed.answers.retain(|name, _| name == "node3");
    assert!(build_checkup(&bed.state, &bed.standing, &bed.answers, Some("node3"), NOW).passed.is_empty());
}

#[test]
fn a_lost_member_is_one_finding_that_says_what_has_failed_over() {
    let mut bed = Bed::new();
    bed.answers.insert("node3".into(), HostCheckResponse::Unanswered("refused".into()));
    bed.state.members.get_mut(&NodeId(3)).unwrap().health = Health::Offline { since: NOW };
    let mut web = testing::instance("web");
    let placed =
        Placed { cause: instance::PlacementEvent::Failover, previous_owner: Some(NodeId(3)), why: String::new() };
    web.pending.placement_reason = Some(Box::new(placed));
    bed.state.instances.insert(web.id, web);
    bed.expect(&["error [members] (node3): the member does not answer: refused; other members have taken over web"]);
    bed.state.failover.fenced_members.insert(NodeId(3), NOW);
    assert!(bed.checkup().findings[0].text(usize::MAX).contains("it is fenced"));
}

#[test]
fn open_warnings_are_findings() {
    let mut bed = Bed::new();
    bed.warn(Kind::PoolFilling, Status::New, "full");
    bed.expect(&["error [pools] (node2): Storage pool filling up (storage-pools/p): full"]);
    assert_eq!(build_checkup(&bed.state, &bed.standing, &bed.answers, Some("node1"), NOW).findings, []);
    bed.warn(Kind::PoolFilling, Status::Acknowledged, "full");
    bed.expect(&["note [pools]"]);
    bed.warn(Kind::PoolFilling, Status::Resolved, "full");
    bed.expect(&[]);
    for number in 0..MAX_LISTED_FINDINGS + 3 {
        let mut pool = testing::pool(&format!("p{number}"));
        pool.status.insert(NodeId(1), PoolStatus::Failed { reason: "no disk".into() });
        bed.state.pools.insert(pool.name.clone(), pool);
    }
    let findings = bed.checkup().findings;
    assert!(
        findings.len() == MAX_LISTED_FINDINGS + 1 && findings[MAX_LISTED_FINDINGS].what.starts_with("3 more"),
        "{findings:?}"
    );
}

#[test]
fn certificates_are_reported_before_they_expire() {
    let mut bed = Bed::new();
    for ((year, month, day), expected) in [
        ((2030, 3, 1), &[][..]),
        ((2030, 1, 20), &["warning [certificates]: the certificate of the API expires on 2030-01-20"]),
        ((2029, 12, 31), &["error [certificates]: the certificate of the API expired"]),
    ] {
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, month, day);
        bed.state.secrets.api_certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        bed.expect(expected);
    }
}

#[test]
fn backups_must_be_recent_and_verified() {
    let mut bed = Bed::new();
    let config = map(&[("backups.target", "nas")]);
    let created_at = days_ago(9);
    let volume = CustomVolume { config, created_at, stage: Stage::Ready, ..testing::volume("default", "mail") };
    let id = volume.id;
    let target = testing::backup_target("nas");
    bed.state.volumes.insert(id, volume);
    bed.expect(&["note [backups]"]);
    bed.state.backup_targets.insert(target.name.clone(), target.clone());
    bed.expect(&["warning [backups]: the backup of"]);
    let unverified = "warning [backups]: no backup in nas has ever been verified";
    for (at, failed, expected) in [
        (NOW, None, &[unverified][..]),
        (days_ago(2), None, &["error [backups]: the backup of", unverified]),
        (days_ago(2), Some("full".to_owned()), &["error [backups]: Backup failure", unverified]),
    ] {
        let last = Some(BackupAttempt { id: SnapshotId(id.0), ended_at: at, failure: failed });
        bed.state
            .backup_series
            .insert((id, target.name.clone()), Series { last_attempt: last, last_success_at: at, ..Series::new(id) });
        bed.expect(expected);
    }
}

#[test]
fn a_bundle_has_no_secrets() {
    const MARKER: &str = "s3cr3t marker!";
    let mut bed = Bed::new();
    // Every key of every object, whatever its format, in every place that has keys.
    let entries = OBJECTS.iter().flat_map(|object| object.keys).filter(|entry| entry.name.contains('.'));
    let mut config: BTreeMap<_, _> = entries.map(|key| (key.name.replace('*', MARKER), MARKER.to_owned())).collect();
    config.extend(map(&[("source", "https://me:s3cr3t@example.org"), ("backups.target", "nas"), ("limits.cpu", "7")]));
    let devices = BTreeMap::from([("eth0".to_owned(), config.clone())]);
    let state = &mut bed.state;
    (state.secrets.ca_key, state.secrets.api_key, state.config) = (MARKER.into(), MARKER.into(), config.clone());
    let mut instance = testing::instance("c1");
    let mut profile = testing::profile("p");
    (instance.spec.config, instance.spec.devices) = (config.clone(), devices.clone());
    (profile.config, profile.devices, profile.description) = (config.clone(), devices, MARKER.into());
    instance.spec.description = MARKER.into();
    let mut pool = testing::pool("p");
    let mut volume = testing::volume("p", "v");
    (pool.config, volume.config) = (config.clone(), config.clone());
    pool.member_config.insert(NodeId(1), config.clone());
    let mut project = testing::project("lab");
    let mut target = testing::backup_target("nas");
    (project.config, target.config) = (config.clone(), config.clone());
    state.members.get_mut(&NodeId(1)).unwrap().config = config;
    state.instances.insert(instance.id, instance);
    state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
    state.pools.insert(pool.name.clone(), pool);
    state.volumes.insert(volume.id, volume);
    state.projects.insert(project.name.clone(), project);
    state.backup_targets.insert(target.name.clone(), target);
    let quoting = format!("refused {MARKER:?} and https://you:s3cr3t@example.org/s3cr3t");
    bed.warn(Kind::PoolDegraded, Status::New, &quoting);

    let files = [("members/node1/agent.log".to_owned(), quoting)].into();
    let text = serde_json::to_string(&bundle::build_bundle(&bed.state, &bed.standing, bed.checkup(), files)).unwrap();
    assert!(!text.contains("s3cr3t"), "{:?}", text.split("\\n").find(|line| line.contains("s3cr3t")));
    assert!(text.contains(r#"\"limits.cpu\": \"7\""#) && text.matches("refused").count() == 3);
}
