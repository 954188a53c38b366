//! The data that the audit log collects about a request while it runs. Most requests are reads that leave no audit
//! record, so the query and the body are parsed only on demand.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::OnceLock;

use axum::extract::{MatchedPath, Query, Request};
use basalt_audit::request::caller::{self, is_staff};
use basalt_model::ProjectName;
use basalt_service::identity::Identity;
use basalt_types::audit::Role;
use http::{Method, Uri};
use parking_lot::Mutex;

use super::RouteFacts;
use crate::auth::Origin;
use crate::route::Need;

#[derive(Debug)]
pub(super) struct AuditedRequest {
    pub(super) method: Method,
    pub(super) uri: Uri,
    /// The properties of the route that determine how its requests are recorded.
    pub(super) route_facts: RouteFacts,
    /// Whether the request comes from another member.
    pub(super) is_forwarded: bool,
    route: Option<MatchedPath>,
    remote_address: Option<SocketAddr>,
    /// Empty if the credentials were refused.
    pub(super) caller: OnceLock<Identity>,
    /// The part of a JSON body that was read.
    pub(super) body: Mutex<Vec<u8>>,
}

impl AuditedRequest {
    pub(super) fn from_request(request: &Request, facts: RouteFacts) -> Self {
        let origin = request.extensions().get::<Origin>();
        AuditedRequest {
            method: request.method().clone(),
            uri: request.uri().clone(),
            route_facts: facts,
            is_forwarded: matches!(origin, Some(Origin::Cluster { .. })),
            route: request.extensions().get::<MatchedPath>().cloned(),
            remote_address: if let Some(Origin::Tls { remote, .. }) = origin { Some(*remote) } else { None },
            caller: OnceLock::new(),
            body: Mutex::default(),
        }
    }

    pub(super) fn route(&self) -> &str {
        self.route.as_ref().map_or("", MatchedPath::as_str)
    }

    /// Returns the query parameters. If a name is repeated, its last value counts, as in the handlers.
    pub(super) fn query(&self) -> BTreeMap<String, String> {
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(&self.uri);
        pairs.map(|pairs| pairs.0.into_iter().collect()).unwrap_or_default()
    }

    /// Returns the caller's IP address.
    pub(super) fn caller_address(&self) -> String {
        let socket_address = self.remote_address.or_else(|| self.caller.get()?.principal.address.parse().ok());
        socket_address.map(|socket_address| socket_address.ip().to_canonical().to_string()).unwrap_or_default()
    }

    /// Returns the project that the request is about.
    pub(super) fn project(&self) -> Option<ProjectName> {
        if self.route().starts_with("/1.0/projects/") {
            return ProjectName::new(basalt_types::percent_decode(self.uri.path().split('/').nth(3)?)).ok();
        }
        let parameter = self.route_facts.takes_project.then(|| self.query().remove("project").unwrap_or_default())?;
        if basalt_service::call::means_default_project(&parameter) {
            return Some(ProjectName::default_project());
        }
        ProjectName::new(parameter).ok()
    }

    /// Returns the caller's relation to `project`: the hosting provider's staff, a tenant, or an outsider.
    pub(super) fn role(&self, project: Option<&ProjectName>) -> Role {
        self.caller.get().map_or(Role::Outsider, |identity| caller::role(identity, project))
    }

    /// Returns the key under which the rate of recorded requests is limited: the request's project, or else the first
    /// project that the caller may view. The identity is not used, since a tenant can create new identities. Callers
    /// without a project share one key. Returns `None` if the request is not limited, such as a request of the hosting
    /// provider's staff, which are the callers whose rights reach beyond single projects.
    pub(super) fn rate_limit_key(&self) -> Option<String> {
        let is_limited = self.route_facts.is_recorded && !self.is_forwarded;
        let identity =
            self.caller.get().filter(|identity| is_limited && identity.is_trusted() && !is_staff(identity))?;
        let request_project = self.project();
        let project = request_project
            .iter()
            .chain(identity.rights.needs_granted_by_project.keys())
            .find(|project| identity.has_right(Need::View, project));
        Some(project.map(ToString::to_string).unwrap_or_default())
    }
}
