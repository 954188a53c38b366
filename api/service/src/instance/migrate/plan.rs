//! Previews a move. It is tried on a copy of the state, with the command of a real move, and the member that the leader
//! would choose.

use std::collections::BTreeSet;

use basalt_model::instance::Instance;
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, InstanceId};
use basalt_scheduler::{Choice, choice, migration_id};
use basalt_types::instance::Rename;
use basalt_types::migration as wire;

use super::{Guest, Proposal, is_move, send};
use crate::call::Call;
use crate::error::Error;
use crate::instance::stopped;
use crate::leader::Loads;
use crate::outcome::{self, Shown};
use crate::render::{self, Live};

pub async fn post(call: Call, name: String, body: Rename) -> Shown<wire::Plan> {
    call.on_leader()?;
    let instance = call.instance(&name)?;
    if send::is_wanted(&call, &body) || !is_move(&call, &body) {
        let why = "only a move to another member, pool or project of this cluster can be planned";
        return Err(Error::Refused(why.into()));
    }
    let live = call.ports.telemetry.live().await;
    let downtime = live.get(&instance.id).map(|live| live.downtime).unwrap_or_default();
    let proposal = Proposal::of(&call, &instance, &body, downtime)?;
    let volumes = call.view.volumes_to_move(&instance, (&proposal.plan.project, &proposal.plan.spec));
    let plan = tried(&call, &instance, proposal, &live)?;
    // Attached volumes keep their pools, so they are only sent to another member.
    let leaves = !plan.to.is_empty() && plan.to != plan.from;
    let size = size(&call, &instance, if leaves { &volumes } else { &[] }).await;
    outcome::shown(wire::Plan { size: size.or(plan.size), ..plan })
}

/// Adds the attached volumes to the sizes of the instances that move. A shared volume counts once.
pub(crate) async fn with_volumes(call: &Call, plans: Vec<(&Instance, wire::Plan)>) -> Vec<wire::Plan> {
    let (mut counted, mut measured) = (BTreeSet::new(), Vec::new());
    for (instance, mut plan) in plans {
        let mut volumes = call.view.volumes_to_move(instance, (&instance.project, &instance.spec));
        volumes.retain(|volume| !plan.to.is_empty() && counted.insert(volume.id));
        if !volumes.is_empty() {
            plan.size = size(call, instance, &volumes).await.or(plan.size);
        }
        measured.push(plan);
    }
    measured
}

/// Measures the root volume of an instance, and these volumes. Samples may be minutes old, and a stopped instance has none.
async fn size(call: &Call, instance: &Instance, volumes: &[&CustomVolume]) -> Option<u64> {
    let (owner, _) = instance.placement.owner()?;
    let mut bytes = call.ports.volumes.usage_on(owner, instance.id.into()).await?;
    for volume in volumes {
        bytes = bytes.saturating_add(call.ports.volumes.usage_on(owner, volume.id).await?);
    }
    Some(bytes)
}

/// Returns what the move would do.
///
/// # Errors
/// The request would be refused.
fn tried(call: &Call, instance: &Instance, proposal: Proposal, live: &Live) -> Result<wire::Plan, Error> {
    let mut state = ClusterState::clone(&call.view);
    let known = render::plan(&call.view, instance, live);
    let (known, hindrance) = match proposal.guest {
        Guest::RunsOn => match call.view.live_migration_blocker(instance) {
            Some(why) => (wire::Plan { guest: wire::Guest::Stops, ..known }, Some(why)),
            None => (render::on_its_way(known, instance, live), None),
        },
        Guest::Stops(why) => {
            stopped::stop(&mut state, instance.id);
            (wire::Plan { guest: wire::Guest::Stops, ..known }, Some(why))
        }
        Guest::Down => (wire::Plan { guest: wire::Guest::Down, ..known }, None),
    };
    state.apply(&proposal.command)?;
    let (to, reason, refusal) = match destination(&state, &call.loads(), instance.id) {
        Some(Ok(Choice { node, why })) => (render::member(&call.view, Some(node)), why, None),
        Some(Err(why)) => (String::new(), String::new(), Some(why)),
        None => Default::default(),
    };
    Ok(wire::Plan { to, reason, obstacles: hindrance.into_iter().chain(refusal).collect(), ..known })
}

/// Returns the destination that the leader would choose for a move that has begun, or why there is none; `None` if the
/// instance stays on its member.
fn destination(state: &ClusterState, loads: &Loads<'_>, id: InstanceId) -> Option<Result<Choice, String>> {
    let request = migration_id(state, state.instances.get(&id)?)?;
    Some(choice(state, loads, &request).map_err(|why| why.to_string()))
}
