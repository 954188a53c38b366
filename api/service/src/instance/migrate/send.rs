//! Sends an instance or a snapshot to another server.

use basalt_model::instance::Kind;
use basalt_model::volume::Volume;
use basalt_types::instance::Rename;

use crate::call::Call;
use crate::error::Error;
use crate::migration;
use crate::outcome::Outcome;

/// Whether a request is about another server, not about another member, pool or project. `Rename` is the body of every
/// rename or move; `body.target` is the receiving server, and `call.target()` is a member of this cluster.
pub(crate) fn targets_other_server(call: &Call, body: &Rename) -> bool {
    let stays_in_cluster = call.target().is_some() || !body.pool.is_empty() || !body.project.is_empty();
    body.target.is_some() || body.migration && !stays_in_cluster
}

/// Sends an instance with its snapshots. Only its owner can do that, so any other member forwards the whole request.
pub(crate) async fn instance(mut call: Call, name: &str, body: Rename) -> Outcome {
    let instance = call.find_instance_or_forward(name).await?;
    if instance.is_running_or_frozen() {
        if instance.spec.kind == Kind::VirtualMachine {
            let why = format!("Virtual machine {name} is running: stop it first, or copy one of its snapshots");
            return Err(Error::Refused(why));
        }
        if body.live {
            let why = "Instance is running, and its memory cannot be sent: stop it first, or copy it with --stateless";
            return Err(Error::Refused(why.into()));
        }
    }
    // `container_only` is the older name of `instance_only`.
    let without_snapshots = body.instance_only || body.container_only;
    let snapshot = None;
    migration::send(&call, Volume::root(&call.view, &instance), snapshot, without_snapshots, body.target)
}

/// Sends an instance as it was when one of its snapshots was taken.
pub(crate) async fn snapshot(mut call: Call, name: &str, snapshot: &str, body: Rename) -> Outcome {
    let instance = call.find_instance_or_forward(name).await?;
    let without_snapshots = true;
    migration::send(&call, Volume::root(&call.view, &instance), Some(snapshot), without_snapshots, body.target)
}
