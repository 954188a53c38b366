//! Warnings about this host, which the member itself records and resolves: missing facilities, networks that another
//! firewall blocks, the disks of storage pools, late standby copies, Open vSwitch, and limits that the kernel ignores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_agent::Networks;
use basalt_model::decision::warning;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{Cluster, Command, NetworkName, NodeId, PoolName, StateView, WarningId};
use basalt_pools::grow;
use basalt_pools::health::Health;
use basalt_pools::standby_copies::OverdueCopies;
use basalt_runtime::Shutdown;
use basalt_runtime::clock::Clock;
use tokio::sync::watch;

use super::soft_limits;

/// Interval between two updates of the warnings. They are updated even if the host has not changed, because a user may
/// have deleted a warning.
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum interval between two scans of the host's firewall rules, which other programs can change at any time.
const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// The interval between scans is this multiple of a scan's duration, up to `MAX_SCAN_INTERVAL`.
const SCAN_INTERVAL_FACTOR: u32 = 100;
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(600);

/// Networks that other firewalls block, each with the reason and the remedy.
type BlockedNetworks = BTreeMap<NetworkName, String>;

/// Results of the latest scans of the firewall rules.
#[derive(Debug, Default)]
struct FirewallScans {
    last_blocked: Option<BlockedNetworks>,
    /// Networks that the last two scans both found blocked. One scan is not enough, because a firewall may drop
    /// everything while it loads its rules. `None` until there have been two scans.
    confirmed_blocked: Option<BlockedNetworks>,
}

impl FirewallScans {
    fn add(&mut self, blocked_networks: BlockedNetworks) {
        if let Some(previous_scan) = self.last_blocked.replace(blocked_networks.clone()) {
            self.confirmed_blocked =
                Some(blocked_networks.into_iter().filter(|(network, _)| previous_scan.contains_key(network)).collect());
        }
    }
}

/// Keeps the warnings about this host current.
#[derive(Debug)]
pub struct HostWarnings {
    pub cluster: Arc<dyn Cluster>,
    /// This member.
    pub local_member: NodeId,
    /// What the host cannot do, each with the remedy.
    pub missing_facilities: Vec<String>,
    /// Whether the host's kernel ignores soft limits on memory.
    pub discards_soft_limits: bool,
    pub networks: Arc<Networks>,
    /// Why Open vSwitch does not work.
    pub switch_error: watch::Receiver<Option<String>>,
    /// Health of the pools that have been checked.
    pub pool_health: watch::Receiver<BTreeMap<PoolName, Health>>,
    /// Standby copies that are too old.
    pub overdue_standby_copies: watch::Receiver<Option<OverdueCopies>>,
    pub clock: Clock,
}

impl HostWarnings {
    /// Runs until shutdown.
    pub async fn run(self, shutdown: Shutdown) {
        let mut scans = FirewallScans::default();
        let mut next_scan_at = Instant::now();
        loop {
            let now = Instant::now();
            if now >= next_scan_at {
                if let Some(blocked_networks) = self.networks.find_blocked_networks().await {
                    scans.add(
                        blocked_networks.into_iter().map(|(network, blockage)| (network, blockage.text)).collect(),
                    );
                }
                next_scan_at = now + (now.elapsed() * SCAN_INTERVAL_FACTOR).clamp(MIN_SCAN_INTERVAL, MAX_SCAN_INTERVAL);
            }
            self.update_warnings(scans.confirmed_blocked.as_ref()).await;
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(UPDATE_INTERVAL) => {}
            }
        }
    }

    /// Updates the recorded warnings. Warnings about blocked networks stay unchanged while `blocked_networks` is
    /// `None`, and so do warnings about pools that have not been checked.
    async fn update_warnings(&self, blocked_networks: Option<&BlockedNetworks>) {
        let view = self.cluster.view();
        if !view.members.contains_key(&self.local_member) {
            return;
        }
        let pools = self.pool_health.borrow().clone();
        let unchecked_pools = view.pools.keys().filter(|name| !pools.contains_key(*name)).map(pool_entity);
        let unchecked_pools: BTreeSet<String> = unchecked_pools.collect();
        let is_checked = |cause: &WarningKey| match cause.kind {
            Kind::NetworkFailure => blocked_networks.is_some(),
            Kind::PoolDegraded | Kind::PoolFilling | Kind::UnknownVolumes => !unchecked_pools.contains(&cause.entity),
            Kind::StandbyCopy => self.overdue_standby_copies.borrow().is_some(),
            Kind::MissingHostFacility => true,
            Kind::OfflineMember
            | Kind::PoolUnavailable
            | Kind::InstanceFailure
            | Kind::LowVoters
            | Kind::ImageReplicas
            | Kind::NorthboundUnreachable
            | Kind::BackupFailure
            | Kind::BackupUnusable
            | Kind::Failover
            | Kind::FailoverMemory
            | Kind::WebCertificate
            | Kind::AuditFailure
            | Kind::AuditRetention
            | Kind::LostDisk
            | Kind::DeferredChange
            | Kind::ExposedKey
            | Kind::IncompleteCopy
            | Kind::SnapshotFailure
            | Kind::TrafficLimit => false,
        };
        // This task resolves only the warnings that it is responsible for. `has_own_reporter` excludes the warnings
        // that the leader's warning controller raises and resolves.
        let is_managed_cause =
            |cause: &WarningKey| cause.has_own_reporter() && cause.node == Some(self.local_member) && is_checked(cause);
        let problems = self.current_problems(&view, blocked_networks, &pools);
        let new_warning_id = || WarningId(uuid::Uuid::new_v4());
        for command in warning::update_commands(&view, &problems, is_managed_cause, self.clock.now(), new_warning_id) {
            if let Err(error) = self.cluster.propose(Command::Warning(command)).await {
                tracing::debug!(%error, "cannot record a warning yet");
                break;
            }
        }
    }

    /// Returns the problems that this host has now, each with its message.
    fn current_problems(
        &self,
        view: &StateView,
        blocked_networks: Option<&BlockedNetworks>,
        pools: &BTreeMap<PoolName, Health>,
    ) -> BTreeMap<WarningKey, String> {
        let make_cause = |kind, entity| WarningKey { kind, project: None, entity, node: Some(self.local_member) };
        let mut causes = BTreeMap::new();
        let member_entity =
            view.members.get(&self.local_member).map(|member| format!("/1.0/cluster/members/{}", member.name));
        if !self.missing_facilities.is_empty()
            && let Some(entity) = member_entity.clone()
        {
            causes.insert(make_cause(Kind::MissingHostFacility, entity), self.missing_facilities.join("; "));
        }
        if self.discards_soft_limits {
            for instance in view.instances_owned_by(self.local_member) {
                let Some(why) = soft_limits::warning(view, instance) else { continue };
                let cause_of_limit = make_cause(Kind::MissingHostFacility, format!("/1.0/instances/{}", instance.name));
                causes.insert(WarningKey { project: Some(instance.project.clone()), ..cause_of_limit }, why);
            }
        }
        let network_warning = |(name, why): (&NetworkName, &String)| {
            (make_cause(Kind::NetworkFailure, format!("/1.0/networks/{name}")), why.clone())
        };
        causes.extend(blocked_networks.into_iter().flatten().map(network_warning));
        if let Some((entity, why)) = member_entity.zip(self.switch_error.borrow().clone()) {
            causes.insert(make_cause(Kind::NetworkFailure, entity), why);
        }
        for (name, health) in pools {
            let Some(pool) = view.pools.get(name) else { continue };
            let warnings = pool_warnings(health, grow::grow_command_hint(view, pool, self.local_member)).into_iter();
            causes.extend(warnings.filter_map(|(kind, why)| Some((make_cause(kind, pool_entity(name)), why?))));
        }
        for (id, why) in self.overdue_standby_copies.borrow().iter().flatten() {
            let Some(instance) = view.instances.get(id) else { continue };
            let cause_of_copy = make_cause(Kind::StandbyCopy, format!("/1.0/instances/{}", instance.name));
            causes.insert(WarningKey { project: Some(instance.project.clone()), ..cause_of_copy }, why.clone());
        }
        causes
    }
}

fn pool_entity(pool: &PoolName) -> String {
    format!("/1.0/storage-pools/{pool}")
}

/// Returns the warning messages for a pool, by kind. `grow_command` is the CLI command that enlarges the pool, if there
/// is one.
fn pool_warnings(health: &Health, grow_command: Option<String>) -> [(Kind, Option<String>); 3] {
    let space_message = health.space_warning.clone().map(|why| match grow_command {
        Some(command) => format!("{why}: free some space, or enlarge the pool with `{command}`"),
        None => why,
    });
    // A pool is overcommitted if the files that back the pools can outgrow the host's disk. Enlarging the pool would
    // not help then, so it is not suggested.
    let space_message = if health.is_overcommitted {
        let why = "The files of the pools can grow by more than the disk of the state directory can spare: free some space on \
                   that disk or enlarge it, or move to a pool on another disk";
        Some(
            health
                .space_warning
                .as_ref()
                .map_or_else(|| why.to_owned(), |space_message| format!("{space_message}. {why}")),
        )
    } else {
        space_message
    };
    let unknown_volumes_message = match health.unknown_volume_count {
        0 => None,
        1 => Some("The cluster does not know a volume in it: see `basalt recover`".to_owned()),
        count => Some(format!("The cluster does not know {count} volumes in it: see `basalt recover`")),
    };
    [
        (Kind::PoolDegraded, health.fault.clone()),
        (Kind::PoolFilling, space_message),
        (Kind::UnknownVolumes, unknown_volumes_message),
    ]
}

#[cfg(test)]
mod tests {
    use basalt_model::command::PoolCommand;
    use basalt_model::testing;
    use basalt_model::warning::Status;
    use basalt_net::Host;
    use basalt_raft::testing::LocalCluster;
    use basalt_runtime::ScriptedRunner;

    use super::*;

    /// Returns what is wrong, by the object that has the problem.
    fn unresolved_warnings(cluster: &LocalCluster) -> BTreeMap<String, String> {
        let view = cluster.view();
        let open = view.warnings.values().filter(|warning| warning.status != Status::Resolved);
        open.map(|warning| (warning.cause.entity.clone(), warning.message.clone())).collect()
    }

    #[tokio::test]
    async fn a_pool_keeps_its_warnings_until_it_is_checked() {
        let cluster = LocalCluster::initialised_with(testing::init());
        for pool in ["default", "fast"] {
            cluster.apply(&Command::Pool(PoolCommand::Add(testing::pool(pool)))).unwrap();
        }
        let host = Host::new(Arc::new(ScriptedRunner::new()), std::env::temp_dir());
        let networks = Arc::new(Networks::new(Arc::new(host)));
        let (sender, pools) = watch::channel(BTreeMap::new());
        let me = NodeId(1);
        let missing_facilities = Vec::new();
        let clock = Clock::default();
        let copies = watch::channel(None).1;
        let warnings = HostWarnings {
            cluster: cluster.clone(),
            local_member: me,
            missing_facilities,
            discards_soft_limits: false,
            networks,
            switch_error: watch::channel(None).1,
            pool_health: pools,
            overdue_standby_copies: copies,
            clock,
        };
        let ill = Health { fault: Some("a disk is missing".into()), ..Health::default() };
        let entity = |name: &str| format!("/1.0/storage-pools/{name}");
        let [first, second] = ["default", "fast"].map(|name| PoolName::new(name).unwrap());
        for (pools, expected) in [
            (vec![(&first, &ill), (&second, &ill)], vec!["default", "fast"]),
            // After a restart, no pool has been checked yet, so the warnings stay.
            (vec![], vec!["default", "fast"]),
            (vec![(&first, &Health::default())], vec!["fast"]),
            (
                vec![(&first, &Health { unknown_volume_count: 2, ..Health::default() }), (&second, &Health::default())],
                vec!["default"],
            ),
        ] {
            sender.send_replace(pools.into_iter().map(|(name, health)| (name.clone(), health.clone())).collect());
            warnings.update_warnings(None).await;
            let reported: Vec<String> = unresolved_warnings(&cluster).into_keys().collect();
            assert_eq!(reported, expected.into_iter().map(entity).collect::<Vec<_>>());
        }
    }

    #[test]
    fn the_warning_about_a_full_pool_says_how_to_enlarge_it() {
        let health = Health { space_warning: Some("Less than 5% is free".into()), ..Health::default() };
        let filling = |grow: Option<&str>| pool_warnings(&health, grow.map(str::to_owned))[1].1.clone().unwrap();
        assert_eq!(filling(None), "Less than 5% is free");
        assert!(filling(Some("basalt storage set p size=SIZE")).ends_with("with `basalt storage set p size=SIZE`"));
        for health in [health.clone(), Health::default()] {
            let [_, (_, why), _] = pool_warnings(&Health { is_overcommitted: true, ..health }, Some("grow".into()));
            assert!(why.unwrap().ends_with("a pool on another disk"));
        }
    }

    #[tokio::test]
    async fn a_blocked_network_has_a_warning_of_its_own() {
        let cluster = LocalCluster::initialised_with(testing::init());
        let host = Host::new(Arc::new(ScriptedRunner::new()), std::env::temp_dir());
        let networks = Arc::new(Networks::new(Arc::new(host)));
        let missing_facilities = vec!["no lxcfs".to_owned()];
        let pools = watch::channel(BTreeMap::new()).1;
        let copies = watch::channel(None).1;
        let clock = Clock::default();
        let me = NodeId(1);
        let warnings = HostWarnings {
            cluster: cluster.clone(),
            local_member: me,
            missing_facilities,
            discards_soft_limits: false,
            networks,
            switch_error: watch::channel(None).1,
            pool_health: pools,
            overdue_standby_copies: copies,
            clock,
        };
        let reported = || unresolved_warnings(&cluster);
        let missing = ("/1.0/cluster/members/node1".to_owned(), "no lxcfs".to_owned());
        let blocked = ("/1.0/networks/lab".to_owned(), "a table drops DHCP requests".to_owned());
        warnings.update_warnings(Some(&[(NetworkName::new("lab").unwrap(), blocked.1.clone())].into())).await;
        assert_eq!(reported(), BTreeMap::from([missing.clone(), blocked.clone()]));
        // After a restart of the agent there is no scan yet. The warning must stay: a user may have acknowledged it.
        warnings.update_warnings(None).await;
        assert_eq!(reported(), BTreeMap::from([missing.clone(), blocked]));
        warnings.update_warnings(Some(&BlockedNetworks::new())).await;
        assert_eq!(reported(), BTreeMap::from([missing]));
    }

    #[test]
    fn a_network_counts_as_blocked_only_after_two_scans() {
        let found = |names: &[&str]| -> BlockedNetworks {
            names.iter().map(|name| (NetworkName::new(*name).unwrap(), "a table drops it".to_owned())).collect()
        };
        let mut scans = FirewallScans::default();
        scans.add(found(&["lab"]));
        assert_eq!(scans.confirmed_blocked, None);
        scans.add(found(&["lab", "dmz"]));
        assert_eq!(scans.confirmed_blocked, Some(found(&["lab"])));
        scans.add(found(&["dmz"]));
        assert_eq!(scans.confirmed_blocked, Some(found(&["dmz"])));
    }
}
