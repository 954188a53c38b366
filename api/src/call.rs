//! Request as handlers see it: caller, state and query.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, Path, Query};
use basalt_model::{Applied, Command, NodeId, ProjectName, ReadError, StateView};
use basalt_service::event::Happening;
use http::request::Parts;
use http::{HeaderMap, Method};
use serde::de::DeserializeOwned;

use crate::api::Api;
use crate::auth::{Identity, Lease};
use crate::dialect::{self, Dialect};
use crate::error::Error;
use crate::route::{Access, Consistency, Feature, Rules};
use crate::uninitialized;

/// Time that a quorum may take to confirm the state.
const READ_DEADLINE: Duration = Duration::from_secs(10);
/// Time that a member without a vote waits for the leader, before it answers from its own copy.
const CATCH_UP: Duration = Duration::from_millis(250);
/// Time that a member with an old state waits for a newer list of certificates, before it lets a caller act in a guest.
/// Enough to catch up after a restart.
const TRUST_CHECK: Duration = Duration::from_secs(2);

/// Parts of an instance's state that callers can leave out.
const STATE_FIELDS: [&str; 2] = ["state.disk", "state.network"];

/// Request as handlers see it.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) api: Arc<Api>,
    pub(crate) who: Identity,
    pub(crate) dialect: Dialect,
    /// State when the request arrived.
    pub(crate) view: StateView,
    pub(crate) headers: HeaderMap,
    pub(crate) method: Method,
    pub(crate) path: String,
    query: BTreeMap<String, String>,
}

impl FromRequestParts<Arc<Api>> for Call {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, Error> {
        // Set by `router::admit`, which handles every request first.
        let who = parts.extensions.get::<Identity>().cloned().ok_or(Error::NotTrusted)?;
        let rules = parts.extensions.get::<Rules>().copied().ok_or(Error::NotTrusted)?;
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri)
            .map_err(|e| Error::invalid("query", e.body_text()))?;
        let view = view_for(api, parts, &who, rules.consistency).await?;
        let query = pairs.0.into_iter().filter(|(name, value)| !dialect::means_no_member(&view, name, value)).collect();
        let mut call = Call {
            api: api.clone(),
            who,
            dialect: Dialect::of(&parts.headers),
            view,
            headers: parts.headers.clone(),
            method: parts.method.clone(),
            path: parts.uri.path().to_owned(),
            query,
        };
        call.wait_for_project().await;
        if let Access::Owner(feature) = rules.access {
            call.owns(feature)?;
        }
        Ok(call)
    }
}

/// Marks a request to answer from the confirmed state, because this member's copy was not sufficient.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmed;

/// Returns the state to answer from. The caller was admitted by this member's copy, and is checked again in a newer one.
async fn view_for(api: &Api, parts: &Parts, who: &Identity, consistency: Consistency) -> Result<StateView, Error> {
    let local = api.view();
    let enough = match consistency {
        Consistency::Local => true,
        // The generation in the command protects the object, but does not indicate whether the caller is still trusted.
        Consistency::Optimistic => parts.extensions.get::<Confirmed>().is_none() && !who.is_revocable(),
        Consistency::Confirmed | Consistency::Merged | Consistency::InTurn(_) => false,
    };
    let newer = match local.initialised() {
        false => return Ok(uninitialized::state(&local)),
        true if enough => caught_up(api, who, &parts.method).await,
        true => Some(confirmed(api).await?),
    };
    let Some(newer) = newer else { return Ok(local) };
    who.check_again(&newer)?;
    Ok(newer)
}

/// Returns the confirmed state for a request that works without it, if that is worth a short wait and arrives in time.
async fn caught_up(api: &Api, who: &Identity, method: &Method) -> Option<StateView> {
    let standing = api.tasks.cluster.standing();
    let limit = match standing.stale {
        true if who.is_revocable() && !method.is_safe() => TRUST_CHECK,
        // The leader holds changes back for its next batch, and a client may just have made one through another member.
        false if standing.learners.contains(&standing.me) => CATCH_UP,
        true | false => return None,
    };
    tokio::time::timeout(limit, api.tasks.cluster.linearizable()).await.ok()?.ok()
}

/// Returns the state as confirmed by a quorum.
async fn confirmed(api: &Api) -> Result<StateView, Error> {
    match tokio::time::timeout(READ_DEADLINE, api.tasks.cluster.linearizable()).await {
        Ok(view) => Ok(view?),
        Err(_) => Err(ReadError("no answer in time".into()).into()),
    }
}

impl Call {
    /// Replaces the view with the state that a quorum confirms now.
    ///
    /// # Errors
    /// There is no quorum.
    pub(crate) async fn confirm(&mut self) -> Result<(), Error> {
        self.view = confirmed(&self.api).await?;
        Ok(())
    }

    /// Returns a query parameter; an empty one counts as absent.
    pub(crate) fn query(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str).filter(|v| !v.is_empty())
    }

    /// Whether a query parameter is true.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.query(name).is_some_and(basalt_model::keys::parse::is_true)
    }

    /// Returns `recursion`; an invalid number counts as 0.
    pub(crate) fn recursion(&self) -> u8 {
        let number = self.query("recursion").and_then(|v| v.split(';').next()?.parse().ok());
        number.unwrap_or(0)
    }

    /// Returns the costly parts of the state that `recursion=2;fields=state.disk,state.network` requests; `None` for
    /// all.
    ///
    /// # Errors
    /// One of the fields does not exist.
    pub(crate) fn fields(&self) -> Result<Option<Vec<&str>>, Error> {
        let given = self.query("recursion").and_then(|v| v.split_once(';')?.1.strip_prefix("fields="));
        let Some(given) = given else { return Ok(None) };
        let names: Vec<&str> = given.split(',').filter(|f| !f.is_empty()).collect();
        match names.iter().find(|f| !STATE_FIELDS.contains(f)) {
            None => Ok(Some(names)),
            Some(other) => {
                Err(Error::invalid("fields", format!("{other:?} is not one of {}", STATE_FIELDS.join(", "))))
            }
        }
    }

    /// Returns the project of the request.
    ///
    /// # Errors
    /// The project does not exist, or the caller may not see it. The error is the same in both cases.
    pub(crate) fn project(&self) -> Result<ProjectName, Error> {
        let given = self.query.get("project").map(String::as_str).unwrap_or_default();
        let missing = || Error::NotFound(format!("Project {given:?}"));
        let name = match ProjectName::new(given) {
            Ok(name) if self.view.projects.contains_key(&name) => name,
            Ok(_) | Err(_) if dialect::means_default(given) => ProjectName::default_project(),
            Ok(_) | Err(_) => return Err(missing()),
        };
        if self.who.sees(&name) { Ok(name) } else { Err(Error::NotFound(format!("Project {:?}", name.as_str()))) }
    }

    /// Waits for a project that another member may have created a moment ago. It is no error if there is none: clients
    /// name their project in every request, also before they create it and after they have deleted it.
    async fn wait_for_project(&mut self) {
        // Restricted callers must not be able to discover which projects exist.
        if self.query("project").is_some() && self.who.full() && self.project().is_err() {
            // Without a quorum, this member's state decides.
            let _ = self.confirm().await;
        }
    }

    /// Returns the project whose networks, access control lists and address sets the request uses.
    ///
    /// # Errors
    /// Same as [`Call::project`].
    pub(crate) fn network_project(&self) -> Result<ProjectName, Error> {
        Ok(self.view.network_project(&self.project()?))
    }

    /// Returns the project whose profiles the request uses.
    ///
    /// # Errors
    /// Same as [`Call::project`].
    pub(crate) fn profile_project(&self) -> Result<ProjectName, Error> {
        Ok(self.view.profile_project(&self.project()?))
    }

    /// Returns the project whose storage volumes the request uses.
    ///
    /// # Errors
    /// Same as [`Call::project`].
    pub(crate) fn volume_project(&self) -> Result<ProjectName, Error> {
        Ok(self.view.volume_project(&self.project()?))
    }

    /// Returns the project whose images the request uses.
    ///
    /// # Errors
    /// Same as [`Call::project`].
    pub(crate) fn image_project(&self) -> Result<ProjectName, Error> {
        Ok(self.view.image_project(&self.project()?))
    }

    /// Whether the caller, who already has access to the images of `project`, may change them.
    pub(crate) fn changes_images_of(&self, project: &ProjectName) -> bool {
        self.who.full() || !project.is_default()
    }

    /// Checks that the caller may change objects of this kind in the request's project. Restricted clients may not if
    /// the project shares the objects of the default project, which belong to all projects.
    fn owns(&self, feature: Feature) -> Result<(), Error> {
        if self.who.full() {
            return Ok(());
        }
        let (what, project) = match feature {
            Feature::Images => ("images", self.image_project()),
            Feature::Networks => ("networks", self.network_project()),
            // A client whose projects include the default one may change its profiles and storage volumes.
            Feature::Profiles => ("profiles", Ok(self.profile_project()?)),
            Feature::Volumes => ("storage volumes", Ok(self.volume_project()?)),
        };
        let own = match feature {
            Feature::Images | Feature::Networks => project.is_ok_and(|project| !project.is_default()),
            Feature::Profiles | Feature::Volumes => project.is_ok_and(|project| self.who.sees(&project)),
        };
        if own { Ok(()) } else { Err(Error::Forbidden(format!("not allowed to modify {what} of this project"))) }
    }

    /// Returns the projects whose access control lists and address sets a list request covers.
    ///
    /// # Errors
    /// Same as [`Call::projects`].
    pub(crate) fn network_projects(&self) -> Result<BTreeSet<ProjectName>, Error> {
        Ok(self.projects()?.iter().map(|project| self.view.network_project(project)).collect())
    }

    /// Returns the projects that a list request covers.
    ///
    /// # Errors
    /// `all-projects` and `project` contradict each other.
    pub(crate) fn projects(&self) -> Result<Vec<ProjectName>, Error> {
        if !self.flag("all-projects") {
            return self.project().map(|name| vec![name]);
        }
        if self.query("project").is_some() {
            return Err(Error::invalid("project", "cannot be combined with all-projects"));
        }
        Ok(self.view.projects.keys().filter(|p| self.who.sees(p)).cloned().collect())
    }

    /// Keeps only the URLs of objects whose project the caller may see.
    pub(crate) fn seen(&self, urls: Vec<String>) -> Vec<String> {
        let sees = |url: &String| match url.split_once("?project=") {
            Some((_, project)) => ProjectName::new(project).is_ok_and(|project| self.who.sees(&project)),
            None => self.who.sees(&ProjectName::default_project()),
        };
        urls.into_iter().filter(sees).collect()
    }

    /// Returns this member's id, if it has one.
    pub(crate) fn me(&self) -> NodeId {
        self.api.tasks.cluster.standing().me
    }

    /// Returns this member's name, or the host name if it is not in the member list.
    pub(crate) fn my_name(&self) -> String {
        let me = self.me();
        match self.view.members.get(&me) {
            Some(member) => member.name.to_string(),
            None => self.api.ports.membership.host().hostname,
        }
    }

    /// Returns the member named by `target=`, unless it is this one.
    ///
    /// # Errors
    /// The member does not exist.
    pub(crate) fn other_target(&self) -> Result<Option<NodeId>, Error> {
        let Some(name) = self.query("target") else { return Ok(None) };
        let found = self.view.members.values().find(|m| m.name.as_str() == name);
        let member = found.ok_or_else(|| Error::NotFound(format!("Cluster member {name:?}")))?;
        Ok(Some(member.id).filter(|id| *id != self.me()))
    }

    /// Returns the rights that a stream of this caller depends on.
    pub(crate) fn lease(&self) -> Lease {
        Lease::new(self.api.tasks.cluster.clone(), self.who.seen.clone())
    }

    /// Proposes a command and waits for its outcome.
    ///
    /// # Errors
    /// The command was refused, did not reach a quorum, or has an unknown outcome.
    pub(crate) async fn propose(&self, command: Command) -> Result<Applied, Error> {
        Ok(self.api.tasks.propose(command).await?)
    }

    /// Publishes a lifecycle event for objects that a project can own: images, and networks with their parts. Events of
    /// the default project concern all projects.
    pub(crate) fn happened_in(&self, action: &str, source: String, project: &ProjectName) {
        self.happened(action, source, Some(project).filter(|project| !project.is_default()));
    }

    /// Publishes a lifecycle event.
    pub(crate) fn happened(&self, action: &str, source: String, project: Option<&ProjectName>) {
        let name = source.rsplit('/').next().unwrap_or_default().to_owned();
        self.api.tasks.events.lifecycle(Happening {
            action: action.into(),
            source,
            name,
            project: project.cloned(),
            requestor: Some(self.who.requestor()),
            context: serde_json::Map::new(),
        });
    }
}

/// Path segments, decoded once.
#[derive(Debug)]
pub(crate) struct Segment<T>(pub(crate) T);

impl<T: DeserializeOwned + Send> FromRequestParts<Arc<Api>> for Segment<T> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, Error> {
        let Path(value) =
            Path::<T>::from_request_parts(parts, api).await.map_err(|e| Error::invalid("path", e.body_text()))?;
        Ok(Segment(value))
    }
}
