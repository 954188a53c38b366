//! Instance moves: listing and cancelling them, planning them, and rebalancing the cluster.

use basalt_types::cluster::{MemberStatePost, RebalancePost};
use basalt_types::instance::Rename;
use basalt_types::migration::{Migration, Plan};
use basalt_types::operation::Operation;
use http::Method;

use crate::client::{Client, encode_json};
use crate::error::Result;
use crate::path::Path;

fn migrations_path() -> Path {
    Path::of_collection("migrations")
}

fn rebalance_path() -> Path {
    Path::of_collection("cluster/rebalance")
}

impl Client {
    /// Moves in progress.
    pub async fn migrations(&self, all_projects: bool) -> Result<Vec<Migration>> {
        let list_path = migrations_path().with_query("recursion", "1");
        match all_projects {
            // A list of all projects must not have the parameter `project`.
            true => self.in_project(None).get(list_path.with_query("all-projects", "true")).await,
            false => self.get(list_path).await,
        }
    }

    /// The move of an instance that is in progress.
    pub async fn migration(&self, instance: &str) -> Result<Migration> {
        self.get(migrations_path().segment(instance)).await
    }

    /// Cancels the move of an instance, which stays on its source member.
    pub async fn cancel_migration(&self, instance: &str) -> Result<()> {
        self.submit_and_wait(Method::DELETE, migrations_path().segment(instance), None::<&()>).await
    }

    /// Returns what [`Client::move_instance`] would do. The API uses the request type `Rename` for moves too.
    pub async fn plan_move(&self, name: &str, request: &Rename) -> Result<Plan> {
        let call = self.new_call(Method::POST, Path::of_collection("instances").segment(name).segment("plan"));
        self.send(call.json(encode_json(request)?)).await?.metadata()
    }

    /// Returns what an evacuation of a member would do to each of its instances. `mode` selects how they are evacuated,
    /// as in the Incus API.
    pub async fn plan_evacuation(&self, member: &str, mode: &str) -> Result<Vec<Plan>> {
        self.plan_action(member, "evacuate", mode).await
    }

    /// Returns what restoring an evacuated member would do to each instance that the evacuation has moved or stopped.
    pub async fn plan_restore(&self, member: &str) -> Result<Vec<Plan>> {
        self.plan_action(member, "restore", "").await
    }

    /// What fencing a lost member would do to each of its instances.
    pub async fn plan_fence(&self, member: &str) -> Result<Vec<Plan>> {
        self.plan_action(member, "fence", "").await
    }

    /// Returns what an action on a member would do to each instance. `mode` is empty except for an evacuation.
    async fn plan_action(&self, member: &str, action: &str, mode: &str) -> Result<Vec<Plan>> {
        let call = self.new_call(Method::POST, Path::of_collection("cluster/members").segment(member).segment("plan"));
        let request = MemberStatePost { action: action.to_owned(), mode: mode.to_owned(), plan: None };
        self.send(call.json(encode_json(&request)?)).await?.metadata()
    }

    /// What [`Client::rebalance`] would move.
    pub async fn plan_rebalance(&self) -> Result<Vec<Plan>> {
        self.get(rebalance_path()).await
    }

    /// Starts to move running instances from the most loaded members to others. If a `plan` is given, exactly the moves
    /// in that plan are made.
    pub async fn rebalance(&self, plan: Option<Vec<Plan>>) -> Result<Operation> {
        self.start_operation(Method::POST, rebalance_path(), Some(&RebalancePost { plan })).await
    }
}
