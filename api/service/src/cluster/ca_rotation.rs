//! Replaces the cluster's certificate authority (CA). The request stores a new CA in the replicated state, and each
//! member then renews its own certificate. The operation only waits until the new CA is in effect.

use basalt_model::command::ClusterCommand;
use basalt_model::level::LEVEL_11;
use basalt_model::{ClusterState, Command};
use serde_json::Map;

use crate::call::Call;
use crate::error::Error;
use crate::operation::OperationSpec;
use crate::outcome::Outcome;
use crate::wait;

/// Begins a rotation of the CA, or waits for the rotation that is in progress.
pub async fn post(call: Call) -> Outcome {
    if call.view.feature_level < LEVEL_11 {
        return Err(Error::Refused("some members run a release that cannot replace the CA: upgrade them first".into()));
    }
    if call.view.secrets.ca_rotation.is_none() {
        if let Some(name) = offline_member(&call.view) {
            return Err(Error::Refused(format!(
                "member {name} is offline, and every member needs a new certificate: bring it back, or remove it"
            )));
        }
        let authority = call.ports.membership.new_authority()?;
        call.propose(Command::Cluster(ClusterCommand::BeginCaRotation(authority))).await?;
    }
    let old_ca = call.view.secrets.ca_certificate.clone();
    call.continue_in_operation(
        OperationSpec { description: "Replacing the cluster's CA", ..OperationSpec::default() },
        |call, _| async move {
            wait::until(&call.tasks, |view| {
                if view.secrets.ca_certificate != old_ca {
                    return Some(Ok(()));
                }
                let name = offline_member(view)?;
                Some(Err(Error::Unavailable(format!(
                    "member {name} is offline: the replacement of the CA continues when it is back, or is removed"
                ))))
            })
            .await?;
            call.publish_event("cluster-certificate-updated", "/1.0/cluster/ca".into(), None);
            Ok(Map::new())
        },
    )
}

fn offline_member(state: &ClusterState) -> Option<String> {
    state.members.values().find(|member| !state.is_online(member.id)).map(|member| member.name.to_string())
}
