//! Entry of the route table: everything about a path and verb, declared next to its handler.
//!
//! ```text
//!  Route::put("/1.0/things/{name}", Access::Admin, put, "Replaces a thing.").takes::<thing::Put>().edits()
//!               |                     |             |     |                                      |
//!               +--> router <---------|-------------'     '--> OpenAPI document <----------------'
//!                                     '--> authorisation, and the test that tries every route as every caller
//! ```
//! A route without an access rule does not compile. [`Consistency`] follows from the verb unless the entry sets it.

mod access;
mod consistency;
mod description;

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{self, MethodRouter};
use futures_util::future::BoxFuture;

pub(crate) use access::{Access, Feature};
pub(crate) use consistency::Consistency;
#[cfg(test)]
pub(crate) use description::Answer;
pub(crate) use description::{BYTES, Description, Parameter, is_file};

use crate::api::Api;

/// HTTP methods of a path. The handler of `GET` also answers `HEAD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verb {
    Get,
    Put,
    Post,
    Patch,
    Delete,
}

/// Callers that are served before this host is part of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WithoutCluster {
    /// Only the stock client of Incus: see `crate::fresh`.
    Refused,
    /// Callers on the unix socket, for `init` and `join`.
    UnixSocket,
    Everybody,
}

/// Rules that apply to a request before its handler runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) access: Access,
    pub(crate) consistency: Consistency,
    pub(crate) without_cluster: WithoutCluster,
}

/// Path and verb with their handler.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) path: String,
    pub(crate) handler: MethodRouter<Arc<Api>>,
    pub(crate) rules: Rules,
    pub(crate) description: Description,
}

/// A handler of any type. Axum generates several kilobytes of code for each type of handler that it is given.
#[derive(Clone)]
struct Erased(Arc<dyn Fn(Request, Arc<Api>) -> Responding + Send + Sync>);

type Responding = BoxFuture<'static, Response>;

impl Erased {
    fn new<H: Handler<T, Arc<Api>>, T: 'static>(handler: H) -> Self {
        Erased(Arc::new(move |request, api| Box::pin(handler.clone().call(request, api))))
    }
}

impl Handler<Erased, Arc<Api>> for Erased {
    type Future = Responding;

    fn call(self, request: Request, api: Arc<Api>) -> Responding {
        self.0(request, api)
    }
}

macro_rules! verbs {
    ($($name:ident $verb:ident $consistency:expr),* $(,)?) => {
        impl Route {
            $(
                pub(crate) fn $name<H, T>(path: &str, access: Access, handler: H, summary: &'static str) -> Self
                where
                    H: Handler<T, Arc<Api>>,
                    T: 'static,
                {
                    Route {
                        path: path.to_owned(),
                        handler: routing::$name(Erased::new(handler)),
                        rules: Rules {
                            access,
                            consistency: $consistency,
                            without_cluster: WithoutCluster::Refused,
                        },
                        description: Description::new(Verb::$verb, summary),
                    }
                }
            )*
        }
    };
}

verbs!(
    get Get Consistency::Local,
    put Put Consistency::Confirmed,
    post Post Consistency::Confirmed,
    patch Patch Consistency::Merged,
    delete Delete Consistency::Confirmed,
);

impl Route {
    /// Puts the route below `root`.
    pub(crate) fn under(mut self, root: &str) -> Self {
        self.path.insert_str(0, root);
        self
    }

    fn consistency(mut self, consistency: Consistency) -> Self {
        self.rules.consistency = consistency;
        self
    }

    /// Marks a route that reaches into a guest or an operation and changes nothing in the cluster: works without a
    /// quorum.
    pub(crate) fn local(self) -> Self {
        self.consistency(Consistency::Local)
    }

    /// See [`Consistency::Merged`].
    pub(crate) fn merged(self) -> Self {
        self.consistency(Consistency::Merged)
    }

    /// See [`Consistency::Optimistic`].
    pub(crate) fn optimistic(self) -> Self {
        self.consistency(Consistency::Optimistic)
    }

    /// See [`Consistency::InTurn`].
    pub(crate) fn in_turn(self, collection: &'static str) -> Self {
        self.consistency(Consistency::InTurn(collection))
    }

    /// Also serves the route before this host is part of a cluster.
    pub(crate) fn without_cluster(mut self) -> Self {
        self.rules.without_cluster = WithoutCluster::Everybody;
        self
    }

    /// Also serves the route on the unix socket before this host is part of a cluster.
    pub(crate) fn while_joining(mut self) -> Self {
        self.rules.without_cluster = WithoutCluster::UnixSocket;
        self
    }
}
