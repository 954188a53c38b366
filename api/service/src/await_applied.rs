//! Delays the response to a change until the members have applied the change. In this module, to apply a change means
//! to put it into effect on a host. A `HostPart` is the affected subsystem, such as the networks or the DNS zones.
//!
//! ```text
//!  committed --> pools, instances: what each member reports to the cluster
//!           |--> networks, zones: each member is asked to answer once it has applied this version of the state
//!           |--> profiles: the owners of running guests that use it are asked the same
//!           '--> networks on OVN: the leader is asked to answer once the northbound database holds this version
//!                  |-- applied everywhere ----------------> success
//!                  |-- a member is offline or too slow ---> success, with a `Warning` header that names it
//!                  '-- a member cannot apply it ----------> error with its reason; a new object is removed again, and
//!                                                           the change of an instance is reverted; other changes
//!                                                           stay saved
//! ```

mod instance;
mod pool;
mod profile;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::StatusCode;
use basalt_model::keys::bridge;
use basalt_model::keys::member::CORE_DNS_ADDRESS;
use basalt_model::member::Member;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::{Command, NetworkKey, NodeId, StateView, Version};
use basalt_port::HostPart;
use basalt_types::Map;
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::call::Call;
use crate::error::Error;
use crate::members;
use crate::outcome::{self, Outcome};
use crate::service::Service;

/// Time that a response waits for members to apply or revert a change to their networks or zones.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a response waits for a change to be applied to running guests. Hot-plug is slow in a busy VM, and a client
/// that continues before a volume is mounted writes to the root disk. Even with a revert, the total wait stays
/// below the 60 s timeout of the clients of earlier releases.
const GUEST_TIMEOUT: Duration = Duration::from_secs(45);

/// Time that a change of a network waits for members to say whether they can apply changes at all.
const READINESS_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a waiting response checks whether the leader has changed.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Errors of a member, by network key or instance id in text form.
type ErrorsByObject = BTreeMap<String, String>;

/// A member's answer to the question whether it has applied a change. `Err` says why it has not applied the change yet.
type ApplyResponse = Result<ErrorsByObject, String>;

/// Members that have not applied a change yet, each with the reason.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct PendingMembers(Vec<String>);

impl PendingMembers {
    fn add(&mut self, member: &Member, why: &str) {
        self.0.push(format!("{} ({why})", member.name));
    }

    /// Adds a warning that names the pending members to the response.
    pub(crate) fn add_warning_to(&self, response: Outcome) -> Outcome {
        let format_warning = || format!("saved, but not yet applied on {}", self.0.join(", "));
        outcome::with_warnings(response, (!self.0.is_empty()).then(format_warning))
    }
}

impl Call {
    /// Checks, before a change of bridges or of their firewall rules is saved, that every affected member can apply
    /// it. A member that does not answer applies the change when it is back.
    ///
    /// # Errors
    /// A member runs guests that the cluster does not know, so it leaves its firewall as it is.
    pub(crate) async fn check_members_can_change_firewall(
        &self,
        is_affected: impl Fn(NodeId) -> bool,
    ) -> Result<(), Error> {
        let members =
            self.view.members.values().filter(|member| is_affected(member.id) && self.can_query_member(member));
        let members: Vec<&Member> = members.filter(|member| self.view.is_online(member.id)).collect();
        // Ask for the initial state version, which every member has applied, so that the members answer at once.
        let requests =
            members.iter().map(|member| self.wait_for_member(member.id, HostPart::Networks, Version::default()));
        let responses = join_all(requests.map(|request| timeout(READINESS_TIMEOUT, request))).await;
        for (member, response) in members.into_iter().zip(responses) {
            if let Ok(Some(Err(why))) = response {
                let name = &member.name;
                return Err(Error::Refused(format!("nothing was changed, as member {name} cannot apply it: {why}")));
            }
        }
        Ok(())
    }

    /// Runs [`Self::check_members_can_change_firewall`] on all members before a change of a network or its forwards.
    /// OVN networks are exempt, because the leader writes their changes to the northbound database.
    pub(crate) async fn check_members_can_apply_network_change(&self, network: &NetworkKey) -> Result<(), Error> {
        let is_on_hosts = self.view.networks.get(network).is_some_and(|network| network.kind != NetworkKind::Ovn);
        self.check_members_can_change_firewall(|_| is_on_hosts).await
    }

    /// Waits until every member has applied `version`, which created `network` or added an object to it. Proposes
    /// `removal` if a member cannot set up the network.
    ///
    /// # Errors
    /// A member cannot set up the network.
    pub(crate) async fn await_network_or_undo(
        &self,
        network: NetworkKey,
        version: Version,
        removal: Command,
    ) -> Result<PendingMembers, Error> {
        // Another client may delete the network right away.
        let Some(kind) = self.latest_view().networks.get(&network).map(|network| network.kind) else {
            return Ok(PendingMembers::default());
        };
        let call = self.clone();
        run_to_completion(&self.service, async move {
            match call.wait_for_networks(version, &BTreeSet::from([network])).await {
                Ok(pending_members) => Ok(pending_members),
                Err(why) => {
                    let (removal_version, error) = call.undo_creation(removal, why).await;
                    if let Some(version) = removal_version {
                        // Wait for the removal, but report only the original error to the client.
                        let _pending_members = call.wait_for_all(host_part_for(kind), version).await;
                    }
                    Err(error)
                }
            }
        })
        .await
    }

    /// Waits until `version`, which deleted a network of this kind, is applied everywhere: while its bridge exists, it
    /// would be listed as an interface of the host.
    pub(crate) async fn await_network_deletion(&self, kind: NetworkKind, version: Version) -> PendingMembers {
        self.wait_for_all(host_part_for(kind), version).await.1
    }

    /// Waits until every member has applied `version`, which changed `networks`.
    ///
    /// # Errors
    /// A member cannot apply the change. The change stays saved, and the member keeps trying.
    pub(crate) async fn await_network_changes(
        &self,
        networks: impl IntoIterator<Item = NetworkKey>,
        version: Version,
    ) -> Result<PendingMembers, Error> {
        // Not `Error::Refused`, because the API retries a `PATCH` that is refused.
        let not_applied_error = |why| Error::Internal(format!("saved, but cannot be applied: {why}"));
        self.wait_for_networks(version, &networks.into_iter().collect()).await.map_err(not_applied_error)
    }

    /// Waits until every member that serves DNS zones has applied `version`.
    pub(crate) async fn await_zone_changes(&self, version: Version) -> PendingMembers {
        self.wait_for_all(HostPart::Zones, version).await.1
    }

    /// Waits for a limited time until the members that are online have set up their tunnels to all current members.
    pub async fn await_tunnels(&self) {
        let _pending_members = self.wait_for_all(HostPart::Tunnels, self.view.version).await;
    }

    /// Waits until this member has applied `version` to `part`, a subsystem such as its networks or its running guests.
    /// Fails with the reason if it cannot apply anything at the moment.
    pub async fn await_applied_locally(&self, part: HostPart, version: Version) -> ApplyResponse {
        let errors = self.ports.telemetry.await_applied(part, version).await.map_err(|error| error.to_string())?;
        Ok(match part {
            HostPart::Guests => profile::guest_errors(&self.latest_view(), self.local_member_id()),
            HostPart::Networks | HostPart::Tunnels | HostPart::Zones | HostPart::Northbound => {
                errors.into_iter().map(|(network, why)| (network.to_string(), why)).collect()
            }
        })
    }

    /// Returns the networks in `part` that a change of `networks` concerns, including those that use them as uplinks.
    fn affected_networks(&self, part: HostPart, networks: &BTreeSet<NetworkKey>) -> BTreeSet<String> {
        let is_affected = |network: &&Network| {
            let has_changed_uplink = || network.uplink().is_some_and(|uplink| networks.contains(&uplink));
            host_part_for(network.kind) == part && (networks.contains(&network.id()) || has_changed_uplink())
        };
        self.latest_view().networks.values().filter(is_affected).map(|network| network.id().to_string()).collect()
    }

    /// Removes an object that a member could not create. Returns the version that removed it, and the error for the
    /// client.
    async fn undo_creation(&self, removal: Command, why: String) -> (Option<Version>, Error) {
        match self.propose(removal).await {
            Ok(applied_removal) => (Some(applied_removal.version), Error::Refused(why)),
            Err(error) => (None, Error::Internal(format!("{why}; cannot undo the change: {error}"))),
        }
    }

    /// Waits until `version`, which changed `networks`, is applied everywhere. The error has the reasons of all
    /// failures.
    async fn wait_for_networks(
        &self,
        version: Version,
        networks: &BTreeSet<NetworkKey>,
    ) -> Result<PendingMembers, String> {
        let mut failures = Vec::new();
        let mut pending_members = PendingMembers::default();
        for part in [HostPart::Networks, HostPart::Northbound] {
            let affected_networks = self.affected_networks(part, networks);
            if affected_networks.is_empty() {
                continue;
            }
            let (errors, pending_for_part) = self.wait_for_all(part, version).await;
            pending_members.0.extend(pending_for_part.0);
            let view = self.latest_view();
            for (node, errors) in errors {
                let relevant_errors = errors.into_iter().filter(|(network, _)| affected_networks.contains(network));
                failures.extend(relevant_errors.map(|(_, why)| match part {
                    HostPart::Networks | HostPart::Tunnels | HostPart::Zones | HostPart::Guests => {
                        with_member_name(&view, node, &why)
                    }
                    // This error is not specific to a member.
                    HostPart::Northbound => why,
                }));
            }
        }
        if failures.is_empty() { Ok(pending_members) } else { Err(failures.join("; ")) }
    }

    /// Waits until every member that sets up `part` has applied `version` to it. Returns the errors that each member
    /// has reported, and the members that have not applied it yet.
    async fn wait_for_all(&self, part: HostPart, version: Version) -> (Vec<(NodeId, ErrorsByObject)>, PendingMembers) {
        match part {
            HostPart::Networks | HostPart::Tunnels | HostPart::Guests => {
                self.wait_for_members(part, version, |_| true).await
            }
            HostPart::Zones => {
                let serves_zones = |member: &Member| CORE_DNS_ADDRESS.text(&member.config).is_some();
                self.wait_for_members(part, version, serves_zones).await
            }
            HostPart::Northbound => self.wait_for_leader(version).await,
        }
    }

    /// Waits until the members that `is_selected` accepts have applied `version` to `part`.
    async fn wait_for_members(
        &self,
        part: HostPart,
        version: Version,
        is_selected: impl Fn(&Member) -> bool,
    ) -> (Vec<(NodeId, ErrorsByObject)>, PendingMembers) {
        let local_member = self.local_member_id();
        let view = self.latest_view();
        let selected_members =
            view.members.values().filter(|member| is_selected(member) && self.can_query_member(member));
        let (online_members, offline_members): (Vec<&Member>, Vec<&Member>) =
            selected_members.partition(|member| member.id == local_member || view.is_online(member.id));
        let requests = online_members.iter().map(|member| self.wait_for_member(member.id, part, version));
        let responses = join_all(requests).await;
        let mut errors = Vec::new();
        let mut pending_members = PendingMembers::default();
        offline_members.into_iter().for_each(|member| pending_members.add(member, "offline"));
        for (member, response) in online_members.into_iter().zip(responses) {
            match response {
                Some(Ok(member_errors)) => errors.push((member.id, member_errors)),
                Some(Err(why)) => pending_members.add(member, &why),
                None => pending_members.add(member, "no answer"),
            }
        }
        (errors, pending_members)
    }

    /// Waits until the leader has written `version` to the northbound database. If the leader changes meanwhile, waits
    /// for the new leader.
    async fn wait_for_leader(&self, version: Version) -> (Vec<(NodeId, ErrorsByObject)>, PendingMembers) {
        let current_leader = || self.tasks.cluster.raft_status().leader;
        let view = self.latest_view();
        let leader_response = async {
            loop {
                let Some(member) = current_leader().and_then(|node| view.members.get(&node)) else {
                    sleep(LEADER_POLL_INTERVAL).await;
                    continue;
                };
                if !self.can_query_member(member) {
                    return (member, Ok(ErrorsByObject::new()));
                }
                let leader_change = async {
                    while current_leader() == Some(member.id) {
                        sleep(LEADER_POLL_INTERVAL).await;
                    }
                };
                tokio::select! {
                    // A leader that does not answer may have failed, so keep waiting for its successor.
                    Some(response) = self.wait_for_member(member.id, HostPart::Northbound, version) => {
                        return (member, response);
                    }
                    () = leader_change => {}
                }
            }
        };
        let mut errors = Vec::new();
        let mut pending_members = PendingMembers::default();
        match timeout(APPLY_TIMEOUT, leader_response).await {
            Ok((member, Ok(member_errors))) => errors.push((member.id, member_errors)),
            Ok((member, Err(why))) => pending_members.add(member, &why),
            Err(_) => pending_members.0.push("OVN (no answer)".into()),
        }
        (errors, pending_members)
    }

    /// Whether this request may ask `member` what it has applied. A request that came from another member asks only
    /// this member, so that requests are not forwarded again.
    fn can_query_member(&self, member: &Member) -> bool {
        member.id == self.local_member_id() || !self.caller.is_from_member
    }

    /// Waits until a member has applied `version`; `None` if it does not answer in time.
    async fn wait_for_member(&self, node: NodeId, part: HostPart, version: Version) -> Option<ApplyResponse> {
        let request = async {
            if node == self.local_member_id() {
                return Ok(self.await_applied_locally(part, version).await);
            }
            let path = format!("/1.0/applied/{}/{}", part.as_str(), version.0);
            match self.get_from_member(node, &path).await? {
                (status, bytes) if status.is_success() => members::parse_response_metadata(&bytes).map(Ok),
                (StatusCode::SERVICE_UNAVAILABLE, bytes) => {
                    Ok(Err(members::parse_envelope::<ErrorsByObject>(&bytes)?.error))
                }
                (status, _) => Err(members::unexpected_status_error(status)),
            }
        };
        match timeout(apply_timeout(part), request).await {
            Ok(Ok(response)) => Some(response),
            Ok(Err(error)) => {
                tracing::warn!(%node, %error, "cannot determine whether a member has applied a change");
                None
            }
            Err(_) => None,
        }
    }
}

/// Returns how long a response waits for a member to apply a change to `part`.
pub fn apply_timeout(part: HostPart) -> Duration {
    match part {
        HostPart::Guests => GUEST_TIMEOUT,
        HostPart::Networks | HostPart::Tunnels | HostPart::Zones | HostPart::Northbound => APPLY_TIMEOUT,
    }
}

/// Returns the part that networks of this kind are set up in.
fn host_part_for(kind: NetworkKind) -> HostPart {
    match kind {
        NetworkKind::Bridge | NetworkKind::Physical => HostPart::Networks,
        NetworkKind::Ovn => HostPart::Northbound,
    }
}

/// Whether members have to apply a change to an object, given its description and configuration before and after.
/// Members ignore the description and the `user.*` keys, which all kinds of objects have. A request that changes
/// nothing also counts: the client may be retrying a change that could not be applied, and wants to know whether it has
/// taken effect.
pub(crate) fn affects_hosts(old_description: &str, old_config: &Map, description: &str, config: &Map) -> bool {
    let is_read_by_hosts = |(key, _): &(&String, &String)| bridge::USER.wildcard_part(key).is_none();
    let is_unchanged = old_description == description && old_config == config;
    is_unchanged || old_config.iter().filter(is_read_by_hosts).ne(config.iter().filter(is_read_by_hosts))
}

/// Runs `work` to completion even if the client disconnects, so that a change that cannot be applied is still reverted.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    service: &Service,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    let (result_sender, result_receiver) = oneshot::channel();
    service.tasks.spawner.spawn("api change", async move {
        // If the client has disconnected, nobody needs the result.
        let _ = result_sender.send(work.await);
    });
    result_receiver.await.map_err(|_| Error::Unavailable("this member is shutting down".into()))?
}

/// Prefixes an error with the name of its member, unless the cluster has only one member.
fn with_member_name(view: &StateView, node: NodeId, why: &str) -> String {
    match view.members.get(&node) {
        Some(member) if view.members.len() > 1 => format!("member {}: {why}", member.name),
        Some(_) | None => why.to_owned(),
    }
}
