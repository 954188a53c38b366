//! Requests about the server, the cluster, its members and its groups of members. A `Tagged` result is an object
//! together with its `ETag`.

use basalt_types::cluster::{
    Cluster, Group, JoinToken, Member, MemberName, MemberPut, MemberState, MemberStatePost, Put,
};
use basalt_types::migration::Plan;
use basalt_types::operation::Operation;
use basalt_types::resources::Resources;
use basalt_types::server::{self, Server};
use http::Method;

use crate::client::{Client, Tagged};
use crate::error::Result;
use crate::path::Path;
use crate::token::{self, Token};

fn members_path() -> Path {
    Path::of_collection("cluster/members")
}

fn groups_path() -> Path {
    Path::of_collection("cluster/groups")
}

impl Client {
    /// Returns the description of the member that answers or, if this client sends a `target` parameter, of the member
    /// that the parameter names.
    pub async fn server(&self) -> Result<Tagged<Server>> {
        self.get_tagged(Path::root()).await
    }

    /// Replaces the server's configuration.
    pub async fn replace_server(&self, request: &server::Put, etag: Option<&str>) -> Result<()> {
        self.replace(Path::root(), request, etag).await
    }

    /// Hardware of the host.
    pub async fn resources(&self) -> Result<Resources> {
        self.get(Path::of_collection("resources")).await
    }

    /// Whether there is a cluster, and the name of this member.
    pub async fn cluster(&self) -> Result<Cluster> {
        self.get(Path::of_collection("cluster")).await
    }

    /// Creates a cluster with this host as its only member. The client must be connected to the host's unix socket.
    pub async fn bootstrap(&self, name: &str, address: &str) -> Result<Operation> {
        let request =
            Put { server_name: name.to_owned(), server_address: address.to_owned(), enabled: true, ..Put::default() };
        self.start_operation(Method::PUT, Path::of_collection("cluster"), Some(&request)).await
    }

    /// Joins this host to the cluster of `token`. The client must be connected to the host's unix socket.
    pub async fn join(&self, token: &JoinToken, address: &str) -> Result<Operation> {
        let request = Put {
            server_name: token.server_name.clone(),
            server_address: address.to_owned(),
            cluster_token: token.encode(),
            enabled: true,
            ..Put::default()
        };
        self.start_operation(Method::PUT, Path::of_collection("cluster"), Some(&request)).await
    }

    /// Creates a token with which one host can join under this name.
    pub async fn create_join_token(&self, name: &str) -> Result<JoinToken> {
        let body = MemberName { server_name: name.to_owned() };
        token::join_token(&self.start_operation(Method::POST, members_path(), Some(&body)).await?)
    }

    /// All members.
    pub async fn members(&self) -> Result<Vec<Member>> {
        self.get(members_path().with_query("recursion", "1")).await
    }

    /// One member, with its `ETag`.
    pub async fn member(&self, name: &str) -> Result<Tagged<Member>> {
        self.get_tagged(members_path().segment(name)).await
    }

    /// Returns the load of a member, and the space usage of its storage pools.
    pub async fn member_state(&self, name: &str) -> Result<MemberState> {
        self.get(members_path().segment(name).segment("state")).await
    }

    /// Replaces the roles, the failure domain, the groups and the configuration of a member.
    pub async fn replace_member(&self, name: &str, request: &MemberPut, etag: Option<&str>) -> Result<()> {
        self.replace(members_path().segment(name), request, etag).await
    }

    /// Renames a member.
    pub async fn rename_member(&self, name: &str, new_name: &str) -> Result<()> {
        let body = MemberName { server_name: new_name.to_owned() };
        self.submit_and_wait(Method::POST, members_path().segment(name), Some(&body)).await
    }

    /// Starts an action on the instances of a member: `evacuate` moves them away in the way that `mode` selects,
    /// `restore` moves them back, and `fence` fails them over. `plan` lists the moves that the user has confirmed; if
    /// it is given and out of date, the server does nothing.
    pub async fn start_member_action(
        &self,
        name: &str,
        action: &str,
        mode: &str,
        plan: Option<Vec<Plan>>,
    ) -> Result<Operation> {
        let body = MemberStatePost { action: action.to_owned(), mode: mode.to_owned(), plan };
        self.start_operation(Method::POST, members_path().segment(name).segment("state"), Some(&body)).await
    }

    /// Removes a member from the cluster. `force` removes a dead member together with its instances.
    pub async fn remove_member(&self, name: &str, force: bool) -> Result<()> {
        let path = members_path().segment(name).with_optional_query("force", force.then_some("1"));
        self.submit_and_wait(Method::DELETE, path, None::<&()>).await
    }

    /// One group of members, with its `ETag`.
    pub async fn member_group(&self, name: &str) -> Result<Tagged<Group>> {
        self.get_tagged(groups_path().segment(name)).await
    }

    /// Creates a group of members.
    pub async fn create_member_group(&self, request: &Group) -> Result<()> {
        self.submit_and_wait(Method::POST, groups_path(), Some(request)).await
    }
}
