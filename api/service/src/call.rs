//! The context of every request: the caller, a view of the state, and common parameters.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use basalt_model::access::Need;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, Kind, StopMode};
use basalt_model::{Applied, Command, Generation, InstanceId, NodeId, ProjectName, StateView};
use basalt_port::clock;
use basalt_port::remote::ServerPolicy;
use futures_util::TryFutureExt;
use serde_json::Map;

use crate::error::Error;
use crate::etag;
use crate::event::LifecycleEvent;
use crate::host_access;
use crate::identity::Identity;
use crate::identity::lease::Lease;
use crate::load;
use crate::operation::{Handle, New};
use crate::outcome::{self, Metadata, Outcome};
use crate::service::Service;

/// Context of one request.
#[derive(Debug, Clone)]
pub struct Call {
    pub service: Arc<Service>,
    pub who: Identity,
    /// State when the request arrived.
    pub view: StateView,
    pub parameters: Parameters,
}

/// Parameters that many requests share. Names are not checked yet.
#[derive(Debug, Clone, Default)]
pub struct Parameters {
    pub project: Option<String>,
    pub all_projects: bool,
    /// A member, or `@group`.
    pub target: Option<String>,
    pub force: bool,
    /// Lets an untrusted caller read an image.
    pub secret: Option<String>,
    /// Restricts the request to instances of one kind.
    pub kind: Option<Kind>,
    /// Whether the request, or a stream that it opens, can change anything.
    pub writes: bool,
    /// ETag of the version that a change is based on.
    pub tag: Option<String>,
    /// Whether the change depends on the current version of the object: it has an ETag, or is merged into that version.
    pub conditional: bool,
}

impl Deref for Call {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

impl Call {
    /// Replaces the view with the state that a quorum confirms now.
    ///
    /// # Errors
    /// There is no quorum, or the caller has lost its rights.
    pub async fn confirm(&mut self) -> Result<(), Error> {
        self.view = self.confirmed().await?;
        // A project that has just been created may be within the reach of a project manager.
        if self.who.seen.checked_at.is_some() { self.who.check_again(&self.view) } else { Ok(()) }
    }

    /// Authorizes the request again for `need`, when its body asks for something that the right of its route does not
    /// cover.
    ///
    /// # Errors
    /// The caller does not have that right in `project`.
    pub(crate) fn require(&mut self, need: Need, project: &ProjectName) -> Result<(), Error> {
        self.who = self.who.clone().admitted(need, &self.view);
        self.reach(project.clone()).map(|_| ())
    }

    /// Returns the project of the request.
    ///
    /// # Errors
    /// The project does not exist, or the caller may not see it. The error is the same in both cases.
    pub fn project(&self) -> Result<ProjectName, Error> {
        let given = self.parameters.project.as_deref().unwrap_or_default();
        let missing = || Error::NotFound(format!("Project {given:?}"));
        let name = match ProjectName::new(given) {
            Ok(name) if self.view.projects.contains_key(&name) => name,
            Ok(_) | Err(_) if means_default(given) => ProjectName::default_project(),
            Ok(_) | Err(_) => return Err(missing()),
        };
        self.reach(name)
    }

    /// Checks that the caller has the right that its request needs in a project. Only callers who may view the project
    /// learn that it exists.
    fn reach(&self, name: ProjectName) -> Result<ProjectName, Error> {
        if self.who.sees(&name) {
            Ok(name)
        } else if self.who.may(Need::View, &name) {
            Err(self.who.lacks(self.who.need, Some(&name)))
        } else {
            Err(Error::NotFound(format!("Project {:?}", name.as_str())))
        }
    }

    /// Returns the policy for connections to servers that the request names.
    pub(crate) fn server_policy(&self) -> Result<ServerPolicy, Error> {
        let by_tenant = !self.who.has_full_access();
        // Tenants are limited to public addresses even in an unrestricted project, because the member would connect
        // from within the management network.
        Ok(ServerPolicy { public_only: by_tenant, ..ServerPolicy::of(&self.view, &self.project()?, by_tenant) })
    }

    /// Returns another project that a request names, if the caller may see it.
    pub(crate) fn project_named(&self, name: &str) -> Result<ProjectName, Error> {
        let found = ProjectName::new(name).ok().filter(|p| self.view.projects.contains_key(p));
        self.reach(found.ok_or_else(|| Error::NotFound(format!("Project {name:?}")))?)
    }

    /// Returns the project whose networks, access control lists and address sets the request uses.
    pub fn network_project(&self) -> Result<ProjectName, Error> {
        Ok(self.view.network_project(&self.project()?))
    }

    /// Returns the project whose profiles the request uses.
    pub fn profile_project(&self) -> Result<ProjectName, Error> {
        Ok(self.view.profile_project(&self.project()?))
    }

    /// Returns the project whose storage volumes the request uses.
    pub fn volume_project(&self) -> Result<ProjectName, Error> {
        Ok(self.view.volume_project(&self.project()?))
    }

    /// Returns the project whose images the request uses.
    pub fn image_project(&self) -> Result<ProjectName, Error> {
        Ok(self.view.image_project(&self.project()?))
    }

    /// Whether the caller, who already has access to the images of `project`, may change them.
    pub fn changes_images_of(&self, project: &ProjectName) -> bool {
        self.who.has_full_access() || !project.is_default()
    }

    /// Returns the projects whose access control lists and address sets a list request covers.
    pub fn network_projects(&self) -> Result<BTreeSet<ProjectName>, Error> {
        Ok(self.projects()?.iter().map(|project| self.view.network_project(project)).collect())
    }

    /// Returns the projects that a list request covers.
    ///
    /// # Errors
    /// `all-projects` and `project` contradict each other.
    pub fn projects(&self) -> Result<Vec<ProjectName>, Error> {
        if !self.parameters.all_projects {
            return self.project().map(|name| vec![name]);
        }
        if self.parameters.project.is_some() {
            return Err(Error::invalid("project", "cannot be combined with all-projects"));
        }
        Ok(self.view.projects.keys().filter(|p| self.who.sees(p)).cloned().collect())
    }

    /// Keeps only the URLs of objects whose project the caller may see.
    pub fn visible_urls(&self, urls: Vec<String>) -> Vec<String> {
        let sees = |url: &String| match url.split_once("?project=") {
            Some((_, project)) => ProjectName::new(project).is_ok_and(|project| self.who.sees(&project)),
            None => self.who.sees(&ProjectName::default_project()),
        };
        urls.into_iter().filter(sees).collect()
    }

    /// Returns this member's id, if it has one.
    pub fn me(&self) -> NodeId {
        self.tasks.cluster.standing().me
    }

    /// Returns this member's name, or the host name if it is not in the member list.
    pub fn my_name(&self) -> String {
        let me = self.me();
        match self.view.members.get(&me) {
            Some(member) => member.name.to_string(),
            None => self.ports.membership.host().hostname,
        }
    }

    /// Returns the member named by `target=`, unless it is this one.
    pub fn other_target(&self) -> Result<Option<NodeId>, Error> {
        let Some(name) = self.target() else { return Ok(None) };
        let found = self.view.members.values().find(|m| m.name.as_str() == name);
        let member = found.ok_or_else(|| Error::NotFound(format!("Cluster member {name:?}")))?;
        Ok(Some(member.id).filter(|id| *id != self.me()))
    }

    /// Returns the rights that a stream of this caller depends on.
    pub fn lease(&self) -> Lease {
        Lease::new(self.tasks.cluster.clone(), &self.who)
    }

    /// Proposes a command and waits for its outcome. Refuses a command that adds snapshots that their project blocks,
    /// or that gives the caller access to a host.
    ///
    /// # Errors
    /// The command is refused, or there is no quorum.
    pub async fn propose(&self, command: Command) -> Result<Applied, Error> {
        self.latest().check_new_snapshots(&command).map_err(Error::Forbidden)?;
        host_access::check_command(&self.who, &self.latest(), &command)?;
        self.tasks.propose(command).await
    }

    /// Publishes a lifecycle event for objects that a project can own: images, and networks with their parts. Events of
    /// the default project concern all projects.
    pub fn publish_project_event(&self, action: &str, source: String, project: &ProjectName) {
        self.publish_event(action, source, Some(project).filter(|project| !project.is_default()));
    }

    /// Publishes a lifecycle event.
    pub fn publish_event(&self, action: &str, source: String, project: Option<&ProjectName>) {
        self.tasks.events.lifecycle(self.event(action, source, project));
    }

    /// Prepares a lifecycle event that the caller of this request causes.
    pub(crate) fn event(&self, action: &str, source: String, project: Option<&ProjectName>) -> LifecycleEvent {
        let name = source.rsplit('/').next().unwrap_or_default().to_owned();
        LifecycleEvent {
            action: action.into(),
            source,
            name,
            project: project.cloned(),
            requestor: Some(self.who.requestor()),
            context: Map::new(),
        }
    }

    /// Requests a state of an instance, and returns the number of the request. A guest that has to stop is killed.
    pub(crate) async fn force_run(&self, id: InstanceId, intent: Intent) -> Result<u64, Error> {
        let stop = StopMode { force: true, timeout_secs: None };
        let at = clock::now();
        self.propose(Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop, at })).await?;
        Ok(self.latest().instances.get(&id).map_or(0, |instance| instance.run.request))
    }

    /// Publishes a lifecycle event of an instance.
    pub fn publish_instance_event(&self, action: &str, instance: &Instance) {
        self.publish_event(action, format!("/1.0/instances/{}", instance.name), Some(&instance.project));
    }

    pub fn target(&self) -> Option<&str> {
        self.parameters.target.as_deref()
    }

    /// Checks that this member is `node`. Otherwise returns [`Error::Elsewhere`], so that the request is forwarded.
    pub fn on(&self, node: NodeId) -> Result<(), Error> {
        if node == self.me() { Ok(()) } else { Err(Error::Elsewhere(node)) }
    }

    /// Like [`Call::on`], for the member in `target=`.
    pub fn on_target(&self) -> Result<(), Error> {
        match self.other_target()? {
            Some(node) if !self.who.from_member => self.on(node),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that the object still has the ETag that the request is based on.
    pub fn check_tag(&self, present: impl FnOnce() -> String) -> Result<(), Error> {
        etag::check(self.parameters.tag.as_deref(), present)
    }

    /// Returns the generation that a conditional change must match; `None` for an unconditional change.
    pub fn expected_generation(&self, present: Generation) -> Option<Generation> {
        self.parameters.conditional.then_some(present)
    }

    /// Continues the request in an operation.
    pub(crate) fn start<Fut>(&self, new: New, run: impl FnOnce(Call, Handle) -> Fut) -> Outcome
    where
        Fut: Future<Output = Metadata> + Send + 'static,
    {
        let new = New { requestor: Some(self.who.requestor()), ..new };
        let who = self.who.clone();
        let shown = move |error: Error| load::shown_error(&who, error);
        outcome::started(&self.start_operation(new, |handle| run(self.clone(), handle).map_err(shown)))
    }

    /// Returns an operation for a change that is already complete, where clients expect one.
    pub(crate) fn finished(&self, new: New) -> Outcome {
        self.start(new, |_, _| async { Ok(Map::new()) })
    }
}

/// Whether a `?project=` value means the default project. Some tools send their language's null value.
pub fn means_default(project: &str) -> bool {
    matches!(project, "" | "None")
}
