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
use crate::identity::lease::RightsLease;
use crate::load;
use crate::operation::{OperationHandle, OperationSpec};
use crate::outcome::{self, OperationResult, Outcome};
use crate::service::Service;

/// Context of one request.
#[derive(Debug, Clone)]
pub struct Call {
    pub service: Arc<Service>,
    pub caller: Identity,
    /// State when the request arrived.
    pub view: StateView,
    pub parameters: Parameters,
}

/// Parameters that many requests share. The names in them have not been validated.
#[derive(Debug, Clone, Default)]
pub struct Parameters {
    pub project: Option<String>,
    pub all_projects: bool,
    /// The query parameter `target`: the name of a member, or `@` and the name of a cluster group.
    pub target: Option<String>,
    pub force: bool,
    /// Lets an untrusted caller read an image.
    pub secret: Option<String>,
    /// Restricts the request to instances of one kind.
    pub instance_kind: Option<Kind>,
    /// Whether the request, or a stream that it opens, can change anything.
    pub can_write: bool,
    /// ETag of the version that a change is based on.
    pub if_match: Option<String>,
    /// Whether the change depends on the current version of the object: the request has an ETag, or the change is
    /// merged into the current version.
    pub is_conditional: bool,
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
    pub async fn refresh_with_quorum(&mut self) -> Result<(), Error> {
        self.view = self.confirmed_view().await?;
        // Recompute the caller's rights if they were read from the state: a caller who manages projects may have
        // gained rights on a project that has just been created.
        if self.caller.principal.rights_version.is_some() { self.caller.revalidate(&self.view) } else { Ok(()) }
    }

    /// Authorizes the request again for `need`, when its body asks for something that the right required by its route
    /// does not cover.
    ///
    /// # Errors
    /// The caller does not have that right in `project`.
    pub(crate) fn require_right(&mut self, need: Need, project: &ProjectName) -> Result<(), Error> {
        self.caller = self.caller.clone().with_rights_for(need, &self.view);
        self.authorize_project(project.clone()).map(|_| ())
    }

    /// Returns the project of the request.
    ///
    /// # Errors
    /// The project does not exist, or the caller may not see it. The error is the same in both cases.
    pub fn project(&self) -> Result<ProjectName, Error> {
        let requested_name = self.parameters.project.as_deref().unwrap_or_default();
        let not_found = || Error::NotFound(format!("Project {requested_name:?}"));
        let name = match ProjectName::new(requested_name) {
            Ok(name) if self.view.projects.contains_key(&name) => name,
            Ok(_) | Err(_) if means_default_project(requested_name) => ProjectName::default_project(),
            Ok(_) | Err(_) => return Err(not_found()),
        };
        self.authorize_project(name)
    }

    /// Checks that the caller has the right that its request needs in a project. Only callers who may view the project
    /// learn that it exists.
    fn authorize_project(&self, name: ProjectName) -> Result<ProjectName, Error> {
        if self.caller.is_allowed_in(&name) {
            Ok(name)
        } else if self.caller.has_right(Need::View, &name) {
            Err(self.caller.missing_right_error(self.caller.required_right, Some(&name)))
        } else {
            Err(Error::NotFound(format!("Project {:?}", name.as_str())))
        }
    }

    /// Returns the policy for connections to servers that the request names.
    pub(crate) fn server_policy(&self) -> Result<ServerPolicy, Error> {
        let is_tenant = !self.caller.has_full_access();
        // Tenants are limited to public addresses even in an unrestricted project, because the member would connect
        // from within the management network.
        Ok(ServerPolicy {
            requires_public_addresses: is_tenant,
            ..ServerPolicy::of_project(&self.view, &self.project()?, is_tenant)
        })
    }

    /// Returns another project that a request names, if the caller may see it.
    pub(crate) fn project_named(&self, name: &str) -> Result<ProjectName, Error> {
        let existing_project = ProjectName::new(name).ok().filter(|p| self.view.projects.contains_key(p));
        self.authorize_project(existing_project.ok_or_else(|| Error::NotFound(format!("Project {name:?}")))?)
    }

    /// Returns the project whose networks, access control lists and address sets the request uses: the project of the
    /// request, or the default project if it shares that project's networks. The next three methods work the same way.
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
    pub fn may_change_images_of(&self, project: &ProjectName) -> bool {
        self.caller.has_full_access() || !project.is_default()
    }

    /// Returns the projects whose access control lists and address sets a list request covers.
    pub fn listed_network_projects(&self) -> Result<BTreeSet<ProjectName>, Error> {
        Ok(self.listed_projects()?.iter().map(|project| self.view.network_project(project)).collect())
    }

    /// Returns the projects that a list request covers.
    ///
    /// # Errors
    /// `all-projects` and `project` contradict each other.
    pub fn listed_projects(&self) -> Result<Vec<ProjectName>, Error> {
        if !self.parameters.all_projects {
            return self.project().map(|name| vec![name]);
        }
        if self.parameters.project.is_some() {
            return Err(Error::invalid("project", "cannot be combined with all-projects"));
        }
        Ok(self.view.projects.keys().filter(|p| self.caller.is_allowed_in(p)).cloned().collect())
    }

    /// Keeps only the URLs of objects whose project the caller may see.
    pub fn visible_urls(&self, urls: Vec<String>) -> Vec<String> {
        let is_visible = |url: &String| match url.split_once("?project=") {
            Some((_, project)) => ProjectName::new(project).is_ok_and(|project| self.caller.is_allowed_in(&project)),
            None => self.caller.is_allowed_in(&ProjectName::default_project()),
        };
        urls.into_iter().filter(is_visible).collect()
    }

    /// Returns this member's id.
    pub fn local_member_id(&self) -> NodeId {
        self.tasks.cluster.raft_status().local_id
    }

    /// Returns this member's name, or the host name if it is not in the member list.
    pub fn local_member_name(&self) -> String {
        let local_member = self.local_member_id();
        match self.view.members.get(&local_member) {
            Some(member) => member.name.to_string(),
            None => self.ports.membership.host_facts().hostname,
        }
    }

    /// Returns the member named by `target=`, unless it is the local member.
    pub fn remote_target_member(&self) -> Result<Option<NodeId>, Error> {
        let Some(name) = self.target() else { return Ok(None) };
        let matching_member = self.view.members.values().find(|m| m.name.as_str() == name);
        let member = matching_member.ok_or_else(|| Error::NotFound(format!("Cluster member {name:?}")))?;
        Ok(Some(member.id).filter(|id| *id != self.local_member_id()))
    }

    /// Returns a handle through which a long-running stream checks that the caller still has its rights.
    pub fn rights_lease(&self) -> RightsLease {
        RightsLease::new(self.tasks.cluster.clone(), &self.caller)
    }

    /// Proposes a command and waits for its outcome. Refuses a command that adds snapshots in a project that forbids
    /// them, or that gives the caller access to a host.
    ///
    /// # Errors
    /// The command is refused, or there is no quorum.
    pub async fn propose(&self, command: Command) -> Result<Applied, Error> {
        self.latest_view().check_new_snapshots(&command).map_err(Error::Forbidden)?;
        host_access::check_command(&self.caller, &self.latest_view(), &command)?;
        self.tasks.propose(command).await
    }

    /// Publishes a lifecycle event for objects that a project can own: images, networks and related objects. Other
    /// projects may share the default project's objects, so events about these are published without a project.
    /// `source` is the object's URL.
    pub fn publish_project_event(&self, action: &str, source: String, project: &ProjectName) {
        self.publish_event(action, source, Some(project).filter(|project| !project.is_default()));
    }

    /// Publishes a lifecycle event. `source` is the URL of the object.
    pub fn publish_event(&self, action: &str, source: String, project: Option<&ProjectName>) {
        self.tasks.events.publish_lifecycle(self.prepare_event(action, source, project));
    }

    /// Prepares a lifecycle event that the caller of this request causes.
    pub(crate) fn prepare_event(&self, action: &str, source: String, project: Option<&ProjectName>) -> LifecycleEvent {
        let name = source.rsplit('/').next().unwrap_or_default().to_owned();
        LifecycleEvent {
            action: action.into(),
            source_url: source,
            name,
            project: project.cloned(),
            requestor: Some(self.caller.requestor()),
            context: Map::new(),
        }
    }

    /// Sets the desired run state of an instance, and returns the number of that request. A guest that has to stop is
    /// killed.
    pub(crate) async fn set_run_intent_forcibly(&self, id: InstanceId, intent: Intent) -> Result<u64, Error> {
        let stop = StopMode { force: true, timeout_secs: None };
        let requested_at = clock::now();
        self.propose(Command::Instance(InstanceCommand::SetRun {
            id,
            intent,
            restart: false,
            stop_mode: stop,
            at: requested_at,
        }))
        .await?;
        Ok(self.latest_view().instances.get(&id).map_or(0, |instance| instance.desired_run.request_number))
    }

    /// Publishes a lifecycle event of an instance.
    pub fn publish_instance_event(&self, action: &str, instance: &Instance) {
        self.publish_event(action, format!("/1.0/instances/{}", instance.name), Some(&instance.project));
    }

    pub fn target(&self) -> Option<&str> {
        self.parameters.target.as_deref()
    }

    /// Checks that this member is `node`. Otherwise returns [`Error::ForwardTo`], so that the request is forwarded.
    pub fn forward_unless_local(&self, node: NodeId) -> Result<(), Error> {
        if node == self.local_member_id() { Ok(()) } else { Err(Error::ForwardTo(node)) }
    }

    /// Like [`Call::forward_unless_local`], for the member in `target=`. A request that another member has sent is not
    /// forwarded again.
    pub fn forward_to_target(&self) -> Result<(), Error> {
        match self.remote_target_member()? {
            Some(node) if !self.caller.is_from_member => self.forward_unless_local(node),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that the object still has the ETag that the request is based on.
    pub fn check_etag(&self, current_etag: impl FnOnce() -> String) -> Result<(), Error> {
        etag::check(self.parameters.if_match.as_deref(), current_etag)
    }

    /// Returns the generation that a conditional change must match; `None` for an unconditional change.
    pub fn expected_generation(&self, current_generation: Generation) -> Option<Generation> {
        self.parameters.is_conditional.then_some(current_generation)
    }

    /// Continues the request in an operation.
    pub(crate) fn continue_in_operation<Fut>(
        &self,
        spec: OperationSpec,
        run: impl FnOnce(Call, OperationHandle) -> Fut,
    ) -> Outcome
    where
        Fut: Future<Output = OperationResult> + Send + 'static,
    {
        let spec = OperationSpec { requestor: Some(self.caller.requestor()), ..spec };
        let caller = self.caller.clone();
        // Errors must not reveal the load of members to a tenant.
        let error_for_caller = move |error: Error| load::redact_error(&caller, error);
        outcome::started(&self.start_operation(spec, |handle| run(self.clone(), handle).map_err(error_for_caller)))
    }

    /// Returns an operation that does nothing, for a completed change to which clients expect an operation in response.
    pub(crate) fn completed_operation(&self, spec: OperationSpec) -> Outcome {
        self.continue_in_operation(spec, |_, _| async { Ok(Map::new()) })
    }
}

/// Whether a `?project=` value means the default project. Some tools send their language's null value.
pub fn means_default_project(project: &str) -> bool {
    matches!(project, "" | "None")
}
