//! Creates a cluster with this node, joins an existing cluster, and removes members.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::ca_rotation::Authority;
use basalt_model::command::{Init, MemberCommand};
use basalt_model::member::{Announcement, Duty, Health, Member};
use basalt_model::{Cluster, Command, NodeId, ProposeError, StateView};
use basalt_port::{Bootstrap, HostFacts, JoinTicket, Membership, PortError};
use basalt_raft::{NodeIdentity, RaftCluster, pki};
use basalt_runtime::clock::Clock;
use basalt_service::cluster_address::cluster_address;

use crate::announce::HostCapabilities;
use crate::peer::client::PeerClient;
use crate::peer::heartbeat::callback::cluster_port_answers;
use crate::peer::join;

/// Makes this node a member of a cluster.
#[derive(Debug)]
pub struct NodeMembership {
    pub raft: Arc<RaftCluster>,
    pub peers: Arc<PeerClient>,
    pub clock: Clock,
    pub capabilities: HostCapabilities,
    pub facts: HostFacts,
    pub identity_dir: PathBuf,
    /// Where this node listens for clients.
    pub api_listen_address: SocketAddr,
    /// Where this node listens for other members.
    pub cluster_listen_address: SocketAddr,
    /// Allows only one attempt to bootstrap or join at a time.
    pub attempt_lock: tokio::sync::Mutex<()>,
    /// Receives each new identity of this node: its id, key and certificates.
    pub identity_sender: tokio::sync::watch::Sender<Option<Arc<NodeIdentity>>>,
}

fn internal_error(error: impl std::error::Error + 'static) -> PortError {
    PortError::Internal(basalt_runtime::error_chain(&error))
}

/// Splits `host:port` or `[v6]:port`; the port defaults to 8443.
fn split_address(address: &str) -> Result<(String, u16), PortError> {
    let invalid_address =
        || PortError::Invalid(format!("server_address: {address:?} is not an address such as 10.0.0.1:8443"));
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            (host, port.parse().map_err(|_| invalid_address())?)
        }
        Some(_) | None => (address, 8443),
    };
    let unbracketed_host = host.trim_start_matches('[').trim_end_matches(']');
    let is_unspecified = unbracketed_host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    if unbracketed_host.is_empty() || is_unspecified {
        Err(PortError::Invalid(format!(
            "server_address: {address:?} is not reachable by other members: specify one of this host's addresses"
        )))
    } else {
        Ok((host.to_owned(), port))
    }
}

impl NodeMembership {
    /// Returns the facts that this node announces to the cluster about itself, such as its addresses and capabilities.
    fn announcement(&self, api_address: &str) -> Result<Announcement, PortError> {
        let (host, port) = split_address(api_address)?;
        Ok(self.capabilities.announcement(
            format!("{host}:{port}"),
            cluster_address(&host, self.api_listen_address, self.cluster_listen_address),
        ))
    }

    /// Waits until the leader has replicated this node's member record to it. Before that, the node would answer
    /// requests from an empty state.
    async fn wait_for_leader(&self) -> Result<StateView, PortError> {
        let local_member = self.raft.raft_status().local_id;
        let membership_replicated = async {
            let mut view = self.raft.view();
            while !view.members.contains_key(&local_member) {
                view = self.raft.changed_since(view.version).await;
            }
            view
        };
        tokio::time::timeout(Duration::from_secs(60), membership_replicated).await.map_err(|_| {
            PortError::Unavailable("admitted, but the leader has not reached this node yet: check its address".into())
        })
    }

    /// Handles a repeated join request. This node may have been killed during the first request, after it became a
    /// member.
    async fn check_repeated_join(&self, ticket: &JoinTicket) -> Result<(), PortError> {
        let view = self.wait_for_leader().await?;
        let cluster_fingerprint = pki::fingerprint(&view.secrets.api_certificate).map_err(internal_error)?;
        let name = view.members.get(&self.raft.raft_status().local_id).map(|member| member.name.clone());
        if cluster_fingerprint == ticket.fingerprint && name.as_ref() == Some(&ticket.name) {
            Ok(())
        } else {
            Err(PortError::Conflict("this node is already part of a cluster".into()))
        }
    }

    fn check_standalone(&self) -> Result<(), PortError> {
        match self.raft.identity() {
            Some(_) => Err(PortError::Conflict("this node is already part of a cluster".into())),
            None => Ok(()),
        }
    }
}

#[async_trait]
impl Membership for NodeMembership {
    async fn bootstrap(&self, settings: Bootstrap) -> Result<(), PortError> {
        let _attempt_guard = self.attempt_lock.lock().await;
        self.check_standalone()?;
        let announcement = self.announcement(&settings.api_address)?;
        let cluster_id = uuid::Uuid::new_v4();
        let (host, _) = split_address(&settings.api_address)?;
        let certificate_names =
            [settings.name.to_string(), host.trim_start_matches('[').trim_end_matches(']').to_owned()];
        let secrets = pki::make_secrets(cluster_id, &certificate_names).map_err(internal_error)?;
        let id = NodeId(1);
        let key_and_csr = pki::node_request(&settings.name).map_err(internal_error)?;
        let certificate = pki::sign_node(&secrets, &key_and_csr.csr, id, &settings.name).map_err(internal_error)?;
        let identity = NodeIdentity {
            node_id: id,
            cluster_id,
            key: key_and_csr.key,
            certificate: certificate.clone(),
            ca_certificate: secrets.ca_certificate.clone(),
            // A second key and certificate exist only during a rotation of the CA.
            next_key_and_certificate: None,
        };
        let now = self.clock.now();
        let member = Member {
            id,
            name: settings.name,
            certificate_fingerprint: pki::fingerprint(&certificate).map_err(internal_error)?,
            certificate_pem: certificate,
            joined_at: now,
            // The first member has redeemed no join token, and the cluster does not await its first response.
            join_secret_hash: None,
            awaits_first_contact: false,
            // The member is not evacuated, and no evacuation plan assigns its instances to other members.
            duty: Duty::Active,
            evacuation_order: None,
            planned_members: Default::default(),
            health: Health::Online,
            failure_domain: "default".into(),
            description: String::new(),
            groups: Default::default(),
            roles: Default::default(),
            config: Default::default(),
            announced: announcement,
        };
        let init = Init { cluster_id, secrets, member, at: now };
        self.raft.bootstrap(init, identity).await.map_err(internal_error)?;
        self.identity_sender.send_replace(self.raft.identity());
        Ok(())
    }

    async fn join(&self, ticket: JoinTicket, settings: Bootstrap) -> Result<(), PortError> {
        let _attempt_guard = self.attempt_lock.lock().await;
        if self.raft.identity().is_some() {
            return self.check_repeated_join(&ticket).await;
        }
        if settings.name != ticket.name {
            return Err(PortError::Invalid(format!("server_name: the token was made for {}", ticket.name)));
        }
        let announcement = self.announcement(&settings.api_address)?;
        let identity = join::request_admission(&self.identity_dir, &ticket, settings.name, announcement).await?;
        self.raft.start_member(identity).await.map_err(internal_error)?;
        // The identity is on disk, so the saved data for repeating the join request is not needed.
        join::remove_attempt(&self.identity_dir);
        self.identity_sender.send_replace(self.raft.identity());
        self.wait_for_leader().await.map(drop)
    }

    async fn remove(&self, node: NodeId, force: bool) -> Result<(), PortError> {
        // The member's recorded health can be out of date by up to `cluster.offline_threshold`, so probe the member.
        if force && (node == self.raft.raft_status().local_id || cluster_port_answers(node, &self.peers).await) {
            return Err(PortError::Conflict(
                "the member still answers, and force would forget its instances and volumes while they run: evacuate it \
                 and remove it without force, or stop basaltd on it first"
                    .into(),
            ));
        }
        match self.raft.propose(Command::Member(MemberCommand::Remove { id: node, force })).await {
            Ok(_) => Ok(()),
            Err(ProposeError::Rejected(why)) => Err(PortError::Conflict(why.to_string())),
            Err(error @ ProposeError::Storage(_)) => Err(PortError::Unavailable(error.to_string())),
            Err(error) => Err(PortError::NoQuorum(error.to_string())),
        }
    }

    fn new_authority(&self) -> Result<Authority, PortError> {
        pki::make_ca(self.raft.view().cluster_id).map_err(internal_error)
    }

    fn host_facts(&self) -> HostFacts {
        self.facts.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_and_wildcards_refused() {
        assert_eq!(split_address("10.0.0.1").unwrap(), ("10.0.0.1".into(), 8443));
        assert_eq!(split_address("10.0.0.1:9000").unwrap(), ("10.0.0.1".into(), 9000));
        assert_eq!(split_address("[fd42::1]:9000").unwrap(), ("[fd42::1]".into(), 9000));
        assert_eq!(split_address("node1").unwrap(), ("node1".into(), 8443));
        for bad in ["", ":8443", "0.0.0.0:8443", "[::]:8443", "10.0.0.1:x"] {
            assert!(split_address(bad).is_err(), "{bad}");
        }
    }
}
