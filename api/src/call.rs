//! Reads the caller, the state and the parameters of an HTTP request.
//!
//! The "local state" is this member's copy of the replicated state, which may be outdated. The "confirmed state" is a
//! copy that a quorum has confirmed to be current. A caller is "revocable" if its rights come from the replicated
//! state, and so may have been withdrawn without this member knowing.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, Request};
use basalt_model::instance::Kind;
use basalt_model::keys::parse::is_true;
use basalt_model::{NodeId, StateView};
use basalt_service::call::Parameters;
use basalt_service::identity::{Identity, isolation};
use basalt_service::{Call, bootstrap};
use http::header::{IF_MATCH, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Method};
use serde::de::DeserializeOwned;
use tokio::sync::OwnedSemaphorePermit;

use crate::api::Api;
use crate::body::{ForwardableRequest, parse_json};
use crate::dialect::{self, Dialect};
use crate::error::Error;
use crate::reply::Reply;
use crate::rules::{Access, Consistency, Need, ProjectFeature, Rules};

/// Time that a non-voting member waits for the leader's confirmation, before it answers from its local state.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(250);
/// Time that a member with a stale state waits for the confirmed state, to check that a revocable caller is still
/// trusted before it runs a request such as `exec`. The time suffices to catch up after a restart.
const TRUST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Parts of an instance's state that callers can leave out.
const STATE_FIELDS: [&str; 2] = ["state.disk", "state.network"];

/// A [`Call`] with the HTTP request that it was made from.
#[derive(Debug, Clone)]
pub(crate) struct HttpCall {
    call: Call,
    pub(crate) api: Arc<Api>,
    pub(crate) dialect: Dialect,
    pub(crate) headers: HeaderMap,
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) request: ForwardableRequest,
    query: BTreeMap<String, String>,
}

impl Deref for HttpCall {
    type Target = Call;

    fn deref(&self) -> &Call {
        &self.call
    }
}

impl DerefMut for HttpCall {
    fn deref_mut(&mut self) -> &mut Call {
        &mut self.call
    }
}

impl From<HttpCall> for Call {
    fn from(http: HttpCall) -> Self {
        http.call
    }
}

fn parse_parameters(parts: &Parts, query: &BTreeMap<String, String>) -> Parameters {
    let get_text = |name: &str| query.get(name).filter(|value| !value.is_empty()).cloned();
    let is_flag_set = |name: &str| query.get(name).is_some_and(|value| is_true(value));
    Parameters {
        project: get_text("project"),
        all_projects: is_flag_set("all-projects"),
        target: get_text("target"),
        force: is_flag_set("force"),
        secret: get_text("secret"),
        instance_kind: match parts.uri.path().split('/').nth(2) {
            Some("containers") => Some(Kind::Container),
            Some("virtual-machines") => Some(Kind::VirtualMachine),
            Some(_) | None => None,
        },
        can_write: !matches!(parts.method, Method::GET | Method::HEAD) || parts.headers.contains_key(UPGRADE),
        if_match: if_match_etag(&parts.headers),
        is_conditional: parts.method == Method::PATCH || parts.headers.contains_key(IF_MATCH),
    }
}

/// Returns the ETag in the `If-Match` header.
fn if_match_etag(headers: &HeaderMap) -> Option<String> {
    Some(headers.get(IF_MATCH)?.to_str().ok()?.trim().trim_start_matches("W/").trim_matches('"').to_owned())
}

/// Request extension that forces the use of the confirmed state, after an attempt with the local state has failed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UseConfirmedState;

/// Returns the state to answer from. The caller was authorized with the local state, so it is checked again if a newer
/// state is used.
async fn select_view(
    api: &Api,
    parts: &Parts,
    caller: &mut Identity,
    consistency: Consistency,
) -> Result<StateView, Error> {
    let local_view = api.latest_view();
    let is_local_enough = match consistency {
        Consistency::Local => true,
        // An optimistic change can start from the local state, because its command is refused if the object's
        // generation is outdated. That check does not cover the caller's rights, so a revocable caller needs the
        // confirmed state.
        Consistency::Optimistic => parts.extensions.get::<UseConfirmedState>().is_none() && !caller.is_revocable(),
        // These routes read, merge changes into, or exclusively change the current version of an object.
        Consistency::Confirmed | Consistency::Merged | Consistency::Serialized(_) => false,
    };
    let newer_view = match local_view.is_initialised() {
        // This host is not in a cluster yet.
        false => return Ok(bootstrap::placeholder_state(&local_view)),
        true if is_local_enough => try_confirmed_view(api, caller, &parts.method).await,
        true => Some(api.confirmed_view().await?),
    };
    let Some(newer_view) = newer_view else { return Ok(local_view) };
    caller.revalidate(&newer_view)?;
    Ok(newer_view)
}

/// Returns the confirmed state for a request that could use the local state, if this member may be behind and the
/// confirmation arrives in time.
async fn try_confirmed_view(api: &Api, caller: &Identity, method: &Method) -> Option<StateView> {
    let raft_status = api.tasks.cluster.raft_status();
    let time_limit = match raft_status.is_view_stale {
        true if caller.is_revocable() && !method.is_safe() => TRUST_CHECK_TIMEOUT,
        // Non-voters receive changes in delayed batches, and the client may just have made one through another member.
        false if !raft_status.voters.contains(&raft_status.local_id) => CATCH_UP_TIMEOUT,
        true | false => return None,
    };
    tokio::time::timeout(time_limit, api.tasks.cluster.linearizable()).await.ok()?.ok()
}

impl HttpCall {
    /// Reads the caller and the parameters, and checks the access rules that depend on the project.
    pub(crate) async fn from_request(api: &Arc<Api>, request: Request) -> Result<Self, Error> {
        let (parts, body) = request.into_parts();
        // Set by `router::admit`, which handles every request first.
        let mut caller = parts.extensions.get::<Identity>().cloned().ok_or(Error::NotTrusted)?;
        let rules = parts.extensions.get::<Rules>().copied().ok_or(Error::NotTrusted)?;
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri)
            .map_err(|e| Error::invalid("query", e.body_text()))?;
        if caller.is_revocable() && matches!(rules.need, Need::Console | Need::GuestData) {
            // Refuses the caller if this member has had no leader for too long to know its current rights.
            isolation::check_rights_are_recent(&*api.tasks.cluster).await?;
        }
        let view = select_view(api, &parts, &mut caller, rules.consistency).await?;
        // Drops `target=none`, which clients of a standalone server send.
        let query =
            pairs.0.into_iter().filter(|(name, value)| !dialect::is_standalone_target(&view, name, value)).collect();
        let mut call = HttpCall {
            call: Call { service: api.service.clone(), caller, view, parameters: parse_parameters(&parts, &query) },
            api: api.clone(),
            dialect: Dialect::from_user_agent(&parts.headers),
            headers: parts.headers.clone(),
            method: parts.method.clone(),
            path: parts.uri.path().to_owned(),
            query,
            request: ForwardableRequest::new(Request::from_parts(parts, body)),
        };
        call.wait_for_project().await;
        if let Access::ProjectWithOwn(feature) = rules.access {
            call.check_may_modify(feature)?;
        }
        Ok(call)
    }

    /// Reads the body as JSON.
    pub(crate) async fn read_json_body<T: DeserializeOwned>(&self) -> Result<T, Error> {
        parse_json(&self.request.copy_body().await?)
    }

    /// For a route that takes either JSON or a file: reads the body into memory, as the router does for other routes.
    /// Returns the permit under which the body counts against the memory limit for buffered bodies.
    pub(crate) async fn buffer_body(&self) -> Result<Arc<Option<OwnedSemaphorePermit>>, Error> {
        let (mut request, buffer_permit) = self.api.body_buffers.read(&self.caller, self.request.take()?).await?;
        let buffer_permit = Arc::new(buffer_permit);
        // The request holds the permit too, because the body stays in memory while the request is forwarded.
        request.extensions_mut().insert(buffer_permit.clone());
        self.request.put_back(request);
        Ok(buffer_permit)
    }

    /// Forwards the request to `node` with the caller's identity.
    pub(crate) async fn forward(&self, node: NodeId) -> Reply {
        self.api.forward(&self.caller, node, self.request.take()?).await
    }

    /// Forwards a request that reads an operation, and waits until this member's state is as recent as that of `node`.
    /// A client that learns that the operation has ended then also sees its result through this member.
    pub(crate) async fn forward_to_operation(&self, node: NodeId) -> Reply {
        self.api.forward_and_catch_up(&self.caller, node, self.request.take()?).await
    }

    /// Returns a query parameter; an empty one counts as absent.
    pub(crate) fn query(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str).filter(|v| !v.is_empty())
    }

    /// Whether a query parameter is true.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.query(name).is_some_and(is_true)
    }

    /// Returns the query parameter `recursion`; an invalid number counts as 0.
    pub(crate) fn recursion(&self) -> u8 {
        let number = self.query("recursion").and_then(|v| v.split(';').next()?.parse().ok());
        number.unwrap_or(0)
    }

    /// Returns the costly parts of the state that `recursion=2;fields=state.disk,state.network` requests; `None` for
    /// all.
    ///
    /// # Errors
    /// One of the fields does not exist.
    pub(crate) fn requested_state_fields(&self) -> Result<Option<Vec<&str>>, Error> {
        let field_list = self.query("recursion").and_then(|v| v.split_once(';')?.1.strip_prefix("fields="));
        let Some(field_list) = field_list else { return Ok(None) };
        let names: Vec<&str> = field_list.split(',').filter(|f| !f.is_empty()).collect();
        match names.iter().find(|f| !STATE_FIELDS.contains(f)) {
            None => Ok(Some(names)),
            Some(unknown_field) => {
                Err(Error::invalid("fields", format!("{unknown_field:?} is not one of {}", STATE_FIELDS.join(", "))))
            }
        }
    }

    /// Waits for a project that another member may have created a moment ago. A missing project is not an error here:
    /// clients name their project in every request, even before they create it and after they have deleted it.
    async fn wait_for_project(&mut self) {
        // Restricted callers must not be able to discover which projects exist, unless they have the right to manage
        // projects (`Need::ManageTenants`).
        let may_discover = self.caller.has_full_access() || self.caller.rights.has_anywhere(Need::ManageTenants);
        if self.query("project").is_some() && may_discover && self.project().is_err() {
            // Without a quorum, this member's state decides.
            let _ = self.refresh_with_quorum().await;
        }
    }

    /// Checks that the caller may change objects of this kind in the request's project. Restricted clients may not if
    /// the project shares the objects of the default project, which belong to all projects.
    fn check_may_modify(&self, feature: ProjectFeature) -> Result<(), Error> {
        if self.caller.has_full_access() {
            return Ok(());
        }
        if let Err(forbidden @ Error::Forbidden(_)) = self.project() {
            return Err(forbidden);
        }
        let (object_kind, project) = match feature {
            ProjectFeature::Images => ("images", self.image_project()),
            ProjectFeature::Networks => ("networks", self.network_project()),
            // A client whose projects include the default one may change its profiles and storage volumes.
            ProjectFeature::Profiles => ("profiles", Ok(self.profile_project()?)),
            ProjectFeature::Volumes => ("storage volumes", Ok(self.volume_project()?)),
        };
        let is_allowed = match feature {
            ProjectFeature::Images | ProjectFeature::Networks => project.is_ok_and(|project| !project.is_default()),
            ProjectFeature::Profiles | ProjectFeature::Volumes => {
                project.is_ok_and(|project| self.caller.is_allowed_in(&project))
            }
        };
        if is_allowed {
            Ok(())
        } else {
            Err(Error::Forbidden(format!("not allowed to modify {object_kind} of this project")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn if_match_may_have_quotes() {
        for value in ["a", "\"a\"", "W/\"a\""] {
            assert_eq!(if_match_etag(&HeaderMap::from_iter([(IF_MATCH, value.parse().unwrap())])).unwrap(), "a");
        }
    }
}
