//! Empties a project that is being deleted with everything in it (`force=1`).

use basalt_model::acl::Acl;
use basalt_model::change::Section;
use basalt_model::command::{AclCommand, Expect, NetworkCommand, ProfileCommand};
use basalt_model::instance::{Devices, Instance, Intent};
use basalt_model::{Command, ProjectName};

use crate::call::Call;
use crate::error::Error;
use crate::instance::delete::check_deletable;
use crate::wait;

/// Action in the audit log.
const AUDIT_ACTION: &str = "deleted-with-project";

/// Deletes everything in a project. If an object is created meanwhile, the removal of the project fails and the client
/// has to repeat the request, as it does after an interruption.
pub(crate) async fn delete_all_objects(call: &Call, project: &ProjectName) -> Result<(), Error> {
    let project_instances = call.view.instances.values().filter(|i| i.project == *project);
    let project_instances: Vec<Instance> = project_instances.cloned().collect();
    let mut unfenced_instances = project_instances.iter().filter(|instance| !call.view.is_owner_fenced(instance));
    if let Some(offline_error) =
        unfenced_instances.find_map(|instance| wait::owner_offline_error(&call.view, instance.id))
    {
        return Err(offline_error);
    }
    for instance in &project_instances {
        check_deletable(call, instance)?;
    }
    for instance in &project_instances {
        call.set_run_intent_forcibly(instance.id, Intent::Deleted).await?;
        call.audit_instance_action(AUDIT_ACTION, instance);
    }
    for instance in project_instances {
        // The number identifies the deletion request in the owner's reports. It is unused if the instance is gone.
        let request_number = call.latest_view().instances.get(&instance.id).map_or(0, |i| i.desired_run.request_number);
        if let Err(error) = wait::until_deleted(&call.tasks, instance.id, request_number).await {
            // If the owner is offline, it deletes the instance when it is back online. The rest of the project is
            // deleted only if the client repeats its request.
            let view = call.latest_view();
            let offline_error =
                view.instances.get(&instance.id).and_then(|instance| wait::owner_offline_error(&view, instance.id));
            return Err(offline_error.unwrap_or(error));
        }
        call.publish_event("instance-deleted", format!("/1.0/instances/{}", instance.name), Some(project));
    }
    remove_references(call, project).await?;
    for object in call.latest_view().objects_in_project(project) {
        let path = object.path();
        // Objects without a removal command need several commands, or are removed with the project.
        let Some(removal) = object.removal_command else { continue };
        call.propose(removal).await?;
        call.audit_action(AUDIT_ACTION, path.clone(), project);
        if object.section == Section::Images {
            call.publish_project_event("image-deleted", path, project);
        }
    }
    Ok(())
}

/// Removes profile devices, ACL rules and peerings first. Otherwise the project's networks and ACLs would refer to each
/// other in cycles, and its storage volumes would be in use.
async fn remove_references(call: &Call, project: &ProjectName) -> Result<(), Error> {
    let view = call.latest_view();
    for profile in view.profiles.values().filter(|p| p.project == *project && !p.devices.is_empty()) {
        let remove_devices = ProfileCommand::Update {
            project: project.clone(),
            name: profile.name.clone(),
            expected_generation: None,
            description: profile.description.clone(),
            config: profile.config.clone(),
            devices: Devices::new(),
        };
        call.propose(Command::Profile(remove_devices)).await?;
    }
    // A project that uses the networks and ACLs of the default project has none of its own.
    if view.network_project(project) != *project {
        return Ok(());
    }
    for acl in view.acls.values().filter(|acl| acl.project == *project) {
        let acl_without_rules = Acl { ingress: Vec::new(), egress: Vec::new(), ..acl.clone() };
        let expected_generation = None;
        let expect = Expect::Present(expected_generation);
        call.propose(Command::Acl(AclCommand::Put { acl: Box::new(acl_without_rules), expect })).await?;
    }
    for network in view.networks.values().filter(|network| network.project == *project) {
        for peer in network.peers.keys() {
            let remove_peer = NetworkCommand::RemovePeer { network: network.id(), name: peer.clone() };
            call.propose(Command::Network(remove_peer)).await?;
        }
    }
    Ok(())
}
