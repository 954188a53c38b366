//! The state as the API shows it. A member that has lost its lease cannot report the guests that it has stopped, but knows
//! of them.

use std::sync::Arc;

use async_trait::async_trait;
use basalt_migration::lease::Leases;
use basalt_model::port::Standing;
use basalt_model::{Applied, Cluster, Command, ProposeError, ReadError, StateView, Version};

/// A cluster whose unconfirmed state has the true phase of this member's guests.
#[derive(Debug)]
pub struct WithOwnGuests {
    pub cluster: Arc<dyn Cluster>,
    pub leases: Arc<Leases>,
}

#[async_trait]
impl Cluster for WithOwnGuests {
    async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.cluster.propose(command).await
    }

    fn view(&self) -> StateView {
        self.leases.with_stopped_guests(self.cluster.view())
    }

    async fn linearizable(&self) -> Result<StateView, ReadError> {
        self.cluster.linearizable().await
    }

    async fn changed_since(&self, version: Version) -> StateView {
        self.leases.with_stopped_guests(self.cluster.changed_since(version).await)
    }

    async fn settings_changed_since(&self, version: Version) -> StateView {
        self.leases.with_stopped_guests(self.cluster.settings_changed_since(version).await)
    }

    fn standing(&self) -> Standing {
        self.cluster.standing()
    }
}
