//! Carries out this member's steps in a rotation (replacement) of the cluster's CA. [`basalt_model::ca_rotation`]
//! describes the stages.
//!
//! **Invariants.** A stage is on disk and in effect before it is reported. Decisions use a linearizable read, because a
//! member that replays the log passes through rotations that ended long ago.
//!
//! **Failure.** Every step can be repeated, so a restart continues where the member was.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use basalt_api::serve::TlsSlot;
use basalt_model::ca_rotation::{Progress, Rotation, Stage};
use basalt_model::command::ClusterCommand;
use basalt_model::{Cluster, ClusterState, Command};
use basalt_raft::{NodeIdentity, RaftCluster, pki, tls};
use basalt_runtime::Shutdown;

use crate::peer::client::PeerClient;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Updates this member's key, its certificate and its trusted CAs to match the cluster state.
pub(crate) struct Credentials {
    pub(crate) raft: Arc<RaftCluster>,
    pub(crate) peers: Arc<PeerClient>,
    /// The replaceable TLS configuration of the listener on the cluster port.
    pub(crate) cluster_tls: TlsSlot,
}

impl Credentials {
    /// Runs until shutdown.
    pub(crate) async fn run(self, shutdown: Shutdown) {
        let follow_rotations = async {
            loop {
                let view = self.raft.view();
                let needs_update = |identity: Arc<NodeIdentity>| {
                    view.secrets.ca_rotation.is_some() || identity.ca_certificate != view.secrets.ca_certificate
                };
                if view.is_initialised()
                    && self.raft.identity().is_some_and(needs_update)
                    && let Err(error) = self.advance().await
                {
                    tracing::warn!(error = format!("{error:#}"), "cannot follow the replacement of the CA yet");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                self.raft.settings_changed_since(view.version).await;
            }
        };
        shutdown.token().run_until_cancelled(follow_rotations).await;
    }

    /// Takes the next step, if the other members are ready for it.
    async fn advance(&self) -> anyhow::Result<()> {
        let view = self.raft.linearizable().await?;
        let mut identity = NodeIdentity::clone(&*self.raft.identity().context("this host is not a member")?);
        let Some(rotation) = &view.secrets.ca_rotation else { return self.abandon(&view, identity).await };
        let has_local_certificate = |progress: &&Progress| {
            progress.certificate == identity.certificate
                || identity
                    .next_key_and_certificate
                    .as_ref()
                    .is_some_and(|next_credentials| next_credentials.certificate == progress.certificate)
        };
        let Some(progress) = rotation.member_progress.get(&identity.node_id).filter(has_local_certificate) else {
            return self.prepare(&view, rotation, identity).await;
        };
        // Advance only when all other members have reached this member's stage.
        if rotation.common_stage(view.members.keys()) != Some(progress.stage) {
            return Ok(());
        }
        // `Prepared`: this member trusts both CAs. `Informed`: it knows the new certificates of all members.
        // `Switched`: it presents its new certificate. `Retired`: it trusts only the new CA.
        let stage = match progress.stage {
            Stage::Prepared => Stage::Informed,
            Stage::Informed => {
                if let Some(next_credentials) = identity.next_key_and_certificate.take() {
                    identity.key = next_credentials.key;
                    identity.certificate = next_credentials.certificate;
                    self.install(&identity).await?;
                }
                Stage::Switched
            }
            Stage::Switched => {
                identity.ca_certificate.clone_from(&rotation.new_authority.certificate);
                self.install(&identity).await?;
                Stage::Retired
            }
            // The rotation was still waiting for a member that has since been removed. The end of a rotation is
            // detected only when a report is applied, so this member repeats its report.
            Stage::Retired => Stage::Retired,
        };
        self.report(&identity, Progress { stage, ..progress.clone() }).await
    }

    /// Creates this member's next key and certificate, trusts both CAs, and reports `Stage::Prepared`.
    async fn prepare(
        &self,
        state: &ClusterState,
        rotation: &Rotation,
        mut identity: NodeIdentity,
    ) -> anyhow::Result<()> {
        let both_authorities = format!("{}{}", state.secrets.ca_certificate, rotation.new_authority.certificate);
        let next_credentials = match &identity.next_key_and_certificate {
            Some(next_credentials) if identity.ca_certificate == both_authorities => next_credentials.clone(),
            Some(_) | None => {
                let member = state.members.get(&identity.node_id).context("this member was removed")?;
                pki::make_node_certificate(&rotation.new_authority, member.id, &member.name)?
            }
        };
        let fingerprint = pki::fingerprint(&next_credentials.certificate)?;
        let progress =
            Progress { stage: Stage::Prepared, fingerprint, certificate: next_credentials.certificate.clone() };
        identity.next_key_and_certificate = Some(next_credentials);
        identity.ca_certificate = both_authorities;
        self.install(&identity).await?;
        self.report(&identity, progress).await
    }

    /// Discards this member's next key and certificate, and trusts only the current CA again. This is needed if a
    /// disaster recovery has removed a rotation from the cluster state before this member switched certificates.
    async fn abandon(&self, state: &ClusterState, mut identity: NodeIdentity) -> anyhow::Result<()> {
        if identity.next_key_and_certificate.take().is_some() {
            identity.ca_certificate.clone_from(&state.secrets.ca_certificate);
            self.install(&identity).await?;
        }
        Ok(())
    }

    /// Stores the identity, and uses it for all new connections. Returns once no TLS handshake presents the previous
    /// identity, so that other members can stop trusting its CA.
    async fn install(&self, identity: &NodeIdentity) -> anyhow::Result<()> {
        let server = tls::server_config(identity)?;
        let client = tls::client_config(identity)?;
        self.raft.replace_identity(identity.clone()).await?;
        self.cluster_tls.store(Some(server));
        self.peers.replace_identity(client).await;
        Ok(())
    }

    async fn report(&self, identity: &NodeIdentity, progress: Progress) -> anyhow::Result<()> {
        tracing::info!(stage = ?progress.stage, "replacing the cluster's CA");
        let report = ClusterCommand::ReportCaRotation { member: identity.node_id, progress };
        self.raft.propose(Command::Cluster(report)).await?;
        Ok(())
    }
}
