//! Instance moves: listing and cancelling them, planning them, and rebalancing the cluster.

use basalt_types::cluster::{MemberStatePost, RebalancePost};
use basalt_types::instance::Rename;
use basalt_types::migration::{Migration, Plan};
use basalt_types::operation::Operation;
use http::Method;

use crate::client::{Client, encode};
use crate::error::Result;
use crate::path::Path;

fn moves() -> Path {
    Path::of("migrations")
}

fn rebalance() -> Path {
    Path::of("cluster/rebalance")
}

impl Client {
    /// Moves in progress.
    pub async fn migrations(&self, all_projects: bool) -> Result<Vec<Migration>> {
        let list = moves().with("recursion", "1");
        match all_projects {
            // A list of all projects must not have the parameter `project`.
            true => self.in_project(None).get(list.with("all-projects", "true")).await,
            false => self.get(list).await,
        }
    }

    /// The move of an instance that is in progress.
    pub async fn migration(&self, instance: &str) -> Result<Migration> {
        self.get(moves().segment(instance)).await
    }

    /// Cancels the move of an instance, which stays on its source member.
    pub async fn cancel_migration(&self, instance: &str) -> Result<()> {
        self.apply(Method::DELETE, moves().segment(instance), None::<&()>).await
    }

    /// What [`Client::move_instance`] would do.
    pub async fn plan_move(&self, name: &str, wanted: &Rename) -> Result<Plan> {
        let call = self.call(Method::POST, Path::of("instances").segment(name).segment("plan"));
        self.reply(call.json(encode(wanted)?)).await?.metadata()
    }

    /// What an evacuation of a member would do to each of its instances.
    pub async fn plan_evacuation(&self, member: &str, mode: &str) -> Result<Vec<Plan>> {
        self.plan_action(member, "evacuate", mode).await
    }

    /// What a restore would do to each instance that an evacuation has moved away from a member, or stopped.
    pub async fn plan_restore(&self, member: &str) -> Result<Vec<Plan>> {
        self.plan_action(member, "restore", "").await
    }

    /// What fencing a lost member would do to each of its instances.
    pub async fn plan_fence(&self, member: &str) -> Result<Vec<Plan>> {
        self.plan_action(member, "fence", "").await
    }

    async fn plan_action(&self, member: &str, action: &str, mode: &str) -> Result<Vec<Plan>> {
        let call = self.call(Method::POST, Path::of("cluster/members").segment(member).segment("plan"));
        let wanted = MemberStatePost { action: action.to_owned(), mode: mode.to_owned(), plan: None };
        self.reply(call.json(encode(&wanted)?)).await?.metadata()
    }

    /// What [`Client::rebalance`] would move.
    pub async fn plan_rebalance(&self) -> Result<Vec<Plan>> {
        self.get(rebalance()).await
    }

    /// Starts to move running instances from the fullest members to others, or to make the moves of a `plan`.
    pub async fn rebalance(&self, plan: Option<Vec<Plan>>) -> Result<Operation> {
        self.start(Method::POST, rebalance(), Some(&RebalancePost { plan })).await
    }
}
