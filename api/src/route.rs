//! Entry of the route table: everything about a path and verb, declared next to its handler.
//!
//! ```text
//!  Route::put("/1.0/things/{name}", Access::Unrestricted, Need::EditCluster, put, "Replaces it.").takes::<Put>()
//!               |                     |                                       |    |                          |
//!               +--> router <---------|---------------------------------------'    '--> OpenAPI document <----'
//!                                     '--> authorisation, and the test that tries every route as every caller
//! ```
//! Every route must declare the kinds of callers that may use it ([`Access`]) and the right that they need ([`Need`]).
//! Its [`Consistency`], which says how it reads and changes the replicated state, follows from the verb unless the
//! entry sets it.

mod description;

use std::sync::Arc;

use axum::routing::{self, MethodRouter};

use crate::api::Api;
use crate::handler::{ErasedHandler, Handler};
use crate::rules::{Consistency, Rules, ServedWithoutCluster};

// A `ProjectFeature` is a kind of object that a project either has for itself, or shares with the default project.
pub(crate) use crate::rules::{Access, Need, ProjectFeature};

#[cfg(test)]
pub(crate) use description::ResponseKind;
pub(crate) use description::{Description, OCTET_STREAM, Parameter, has_file_body};

/// HTTP methods of a path. The handler of `GET` also answers `HEAD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verb {
    Get,
    Put,
    Post,
    Patch,
    Delete,
}

/// Path and verb with their handler.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) path: String,
    pub(crate) handler: MethodRouter<Arc<Api>>,
    /// The authorization and consistency requirements, which are applied before the handler runs.
    pub(crate) rules: Rules,
    /// The route's entry in the OpenAPI document.
    pub(crate) description: Description,
}

macro_rules! verbs {
    ($($name:ident $verb:ident $consistency:expr),* $(,)?) => {
        impl Route {
            $(
                pub(crate) fn $name<H, T>(path: &str, access: Access, need: Need, handler: H, summary: &'static str) -> Self
                where
                    H: Handler<T>,
                {
                    Route {
                        path: path.to_owned(),
                        handler: routing::$name(ErasedHandler::new(handler)),
                        rules: Rules {
                            access,
                            need,
                            consistency: $consistency,
                            served_without_cluster: ServedWithoutCluster::Nobody,
                        },
                        description: Description::new(Verb::$verb, summary),
                    }
                }
            )*
        }
    };
}

// `Local` answers from this member's copy of the state, `Confirmed` starts from the state that a quorum has confirmed,
// and `Merged` runs the handler again if another change came first.
verbs!(
    get Get Consistency::Local,
    put Put Consistency::Confirmed,
    post Post Consistency::Confirmed,
    patch Patch Consistency::Merged,
    delete Delete Consistency::Confirmed,
);

impl Route {
    /// Prepends `root` to the route's path.
    pub(crate) fn with_prefix(mut self, root: &str) -> Self {
        self.path.insert_str(0, root);
        self
    }

    fn with_consistency(mut self, consistency: Consistency) -> Self {
        self.rules.consistency = consistency;
        self
    }

    /// Marks a route that only accesses a guest or an operation and changes nothing in the cluster, so that it works
    /// without a quorum.
    pub(crate) fn works_without_quorum(self) -> Self {
        self.with_consistency(Consistency::Local)
    }

    /// Retries the request if a concurrent change conflicts with it: see [`Consistency::Merged`].
    pub(crate) fn merges_changes(self) -> Self {
        self.with_consistency(Consistency::Merged)
    }

    /// Like `merges_changes`, but the first attempt starts from this member's copy of the state, without asking a
    /// quorum: see [`Consistency::Optimistic`].
    pub(crate) fn merges_optimistically(self) -> Self {
        self.with_consistency(Consistency::Optimistic)
    }

    /// Runs the requests for `collection` on the leader, one at a time: see [`Consistency::Serialized`].
    pub(crate) fn serialized_on_leader(self, collection: &'static str) -> Self {
        self.with_consistency(Consistency::Serialized(collection))
    }

    /// Also serves the route before this host is part of a cluster.
    pub(crate) fn served_without_cluster(mut self) -> Self {
        self.rules.served_without_cluster = ServedWithoutCluster::Everybody;
        self
    }

    /// Also serves the route on the unix socket before this host is part of a cluster.
    pub(crate) fn served_on_unix_socket_without_cluster(mut self) -> Self {
        self.rules.served_without_cluster = ServedWithoutCluster::UnixSocket;
        self
    }
}
