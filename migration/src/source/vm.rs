//! Old home of a running virtual machine that is being moved: sends it, and tells the cluster how far that is.
//!
//! ```text
//!   Copying   the machine runs; its new home has copied its disks, and connects
//!             what has changed on the disks is copied, round by round, until little is left
//!             the memory is sent, and the rounds go on beside that
//!   Paused    the last changes of the disks, then the rest of the memory
//!   Sent      the machine stays paused, whatever happens here: its new home may let it go on
//! ```
//! **Failure.** Only this module says that a machine was sent, so until then it may go on here. An agent that was restarted
//! does not know what the one before has said: it has the move aborted first, and the next pass resumes the machine.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use basalt_driver::{ByteStream, InstanceDriver, Lines, Sending, State};
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, Kind, LiveStage, Move, Phase};
use basalt_model::keys::instance::HARDWARE_VERSION;
use basalt_model::keys::pool::transfer_rate;
use basalt_model::{Command, InstanceId, ProposeError, StateView};
use basalt_runtime::OnExit;
use basalt_step::StepError;
use basalt_step::user_error::recorded;
use tokio::time::timeout;

use crate::context::{Agent, Context, over};
use crate::precopy::Copying;
use crate::vm_transport::{Departure, Line, written_volumes};

/// Delay between attempts to reach the cluster.
const AGAIN: Duration = Duration::from_millis(200);
/// How long a machine may be paused while the rest of it is sent, besides what its user allows.
const LONGEST: Duration = Duration::from_secs(60);
/// What the changes of a disk may take on which hardly anything has changed, on a busy host.
const LEAST: Duration = Duration::from_millis(200);
/// Time between two copies of these changes while the memory is sent.
const BREAK: Duration = Duration::from_millis(200);
/// Attempts to let a machine go on. Its engine may be busy, and nobody else would resume it.
const ATTEMPTS: usize = 5;

type Connected = BTreeMap<Line, Box<dyn ByteStream>>;

/// Connections of machines that still lack others.
#[derive(Default)]
pub struct Departures(Mutex<BTreeMap<Departure, Connected>>);

impl std::fmt::Debug for Departures {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Departures")
    }
}

/// Returns the connections of a machine that writes to these `volumes`. `None` if its new home has made others.
fn lines(mut connected: Connected, volumes: Vec<String>) -> Option<Lines> {
    let (memory, disk) = (connected.remove(&Line::Memory)?, connected.remove(&Line::Disk)?);
    let line = |(number, device): (usize, String)| Some((device, connected.remove(&Line::Volume(number))?));
    Some(Lines { memory, disk, volumes: volumes.into_iter().enumerate().map(line).collect::<Option<_>>()? })
}

/// Finds a machine of this member that is being moved while it runs.
fn leaving(view: &StateView, ctx: &Context, departure: Departure) -> Result<(Instance, Move), StepError> {
    let instance = view.instances.get(&departure.id);
    let moving = instance.and_then(|instance| instance.placement.moving());
    match instance.zip(moving.filter(|moving| moving.from == ctx.me && moving.target_epoch == departure.target_epoch)) {
        Some((instance, moving)) => Ok((instance.clone(), moving.clone())),
        None => Err(StepError::Overtaken),
    }
}

fn driver<'a>(ctx: &'a Context, instance: &Instance) -> Result<&'a Arc<dyn InstanceDriver>, StepError> {
    ctx.drivers.get(&instance.spec.kind).ok_or_else(|| "this member cannot run it any more".into())
}

/// Describes a machine to its new home.
///
/// # Errors
/// It cannot be moved while it runs.
pub async fn describe(ctx: &Context, departure: Departure) -> Result<String, StepError> {
    // This replica may not show the move yet.
    let view = ctx.cluster.linearizable().await.map_err(|e| StepError::NoQuorum(e.to_string()))?;
    let (instance, _) = leaving(&view, ctx, departure)?;
    let engine = driver(ctx, &instance)?.migratable();
    Ok(engine.ok_or("its engine cannot move running guests")?.describe(instance.id).await?)
}

/// Returns which hardware a machine keeps from one start to the next, for its new home. `None` if it keeps none.
pub async fn hardware(agent: &dyn Agent, departure: Departure) -> Result<Option<String>, StepError> {
    let ctx = agent.migration();
    let view = ctx.cluster.linearizable().await.map_err(|e| StepError::NoQuorum(e.to_string()))?;
    let (instance, _) = leaving(&view, ctx, departure)?;
    let Some(engine) = driver(ctx, &instance)?.migratable() else { return Ok(None) };
    let state = agent.vm_state_directory(&view, &instance).await?;
    let version = HARDWARE_VERSION.of(&view.expanded_config(&instance.project, &instance.spec));
    Ok(engine.hardware(&state, version.as_deref()).await?)
}

/// Takes a connection of the new home's engine. The machine is sent once all are there.
pub fn depart(agent: Arc<dyn Agent>, departure: Departure, line: Line, stream: Box<dyn ByteStream>) {
    let ctx = agent.migration();
    let lines = {
        let mut waiting = ctx.departures.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Those of moves that have ended lack the others for good.
        let view = ctx.cluster.view();
        waiting.retain(|held, _| *held == departure || leaving(&view, ctx, *held).is_ok());
        let found = leaving(&view, ctx, departure);
        let volumes = found.map(|(instance, moving)| written_volumes(&view, &instance, &moving)).unwrap_or_default();
        let connected = waiting.entry(departure).or_default();
        connected.insert(line, stream);
        if connected.len() < 2 + volumes.len() {
            return;
        }
        waiting.remove(&departure).and_then(|connected| lines(connected, volumes))
    };
    let Some(lines) = lines else { return };
    ctx.supervisor.spawn("send machine", OnExit::Log, run(Arc::clone(&agent), departure, lines));
}

/// Sends the VM and records the outcome.
async fn run(agent: Arc<dyn Agent>, departure: Departure, lines: Lines) {
    let ctx = agent.migration();
    // Its own task leaves it alone meanwhile: it would report that somebody has paused the machine.
    let turn = ctx.paused.turn(departure.id).await;
    let sent = tokio::select! {
        sent = send(ctx, departure, lines) => sent,
        () = over(ctx, departure.id, departure.target_epoch) => Err(Unsent::Over),
        () = ctx.supervisor.shutdown().cancelled() => Err(Unsent::Failed("this member's agent is stopping".into())),
    };
    let sent = match sent {
        Ok(()) => confirm(ctx, departure).await,
        failed => failed,
    };
    match sent {
        Ok(()) => {}
        // Another member may have it already.
        Err(Unsent::Over) => stay_if_here(ctx, departure).await,
        Err(Unsent::Failed(why)) => {
            tracing::warn!(instance = %departure.id, %why, "cannot send the machine; it goes on here");
            ctx.metrics.failures.inc();
            let why = why.to_string();
            // At once: its new home only sees that the connection has ended, and would say no more than that.
            tokio::join!(stay(ctx, departure.id), abort(ctx, departure, &why));
        }
    }
    drop(turn);
    Arc::clone(&agent).wake(departure.id);
}

/// Why a machine was not sent.
enum Unsent {
    /// The cluster does not know that it was sent, and never will: it may go on here.
    Failed(StepError),
    /// The move has ended.
    Over,
}

impl<E: Into<StepError>> From<E> for Unsent {
    fn from(why: E) -> Self {
        Unsent::Failed(why.into())
    }
}

/// Sends the machine. After an error, it may go on here.
async fn send(ctx: &Context, departure: Departure, lines: Lines) -> Result<(), Unsent> {
    // Late connections of a move that is over, or has gone on without them, say nothing about where the machine may run.
    let Ok((instance, moving)) = leaving(&ctx.cluster.view(), ctx, departure) else { return Err(Unsent::Over) };
    if moving.stage() != Some(LiveStage::Copying) {
        return Err(Unsent::Over);
    }
    let pause = moving.live.and_then(|live| live.budget_ms).map(Duration::from_millis);
    let allowed = pause.map(|pause| pause.max(LEAST));
    let engine = driver(ctx, &instance)?.migratable().ok_or("its engine cannot move running guests")?;
    let machine = engine.send(instance.id, lines, pause).await?;
    let copying = Copying::begin(ctx, instance.id.into(), allowed);
    let rate = rate(&ctx.cluster.view(), &instance, &moving);
    approach(&*machine, copying, rate).await?;
    ctx.cluster.propose(advance(departure, LiveStage::Paused)).await?;
    let late = || StepError::PeerGone("its new member did not receive the rest of it in time".into());
    // Once for its memory, and once for its disk.
    let longest = LONGEST.saturating_add(pause.unwrap_or_default().saturating_mul(2));
    timeout(longest, finish(&*machine, allowed)).await.map_err(|_| late())??;
    Ok(())
}

/// Returns how many bytes per second may be copied from the machine's storage pool to the one that it gets.
fn rate(view: &StateView, instance: &Instance, moving: &Move) -> Option<u64> {
    let plan = &moving.plan;
    let pools = [view.root_pool(&instance.project, &instance.spec), view.root_pool(&plan.project, &plan.spec)];
    pools.into_iter().flatten().filter_map(|pool| transfer_rate(&view.pools.get(&pool)?.config)).min()
}

/// Copies what has changed on the disk. Returns how long that took.
async fn copy(machine: &dyn Sending, rate: Option<u64>) -> Result<Duration, StepError> {
    let begun = Instant::now();
    machine.copy_changes(rate).await?;
    Ok(begun.elapsed())
}

/// Sends the machine until little of it is left, and it is paused.
async fn approach(machine: &dyn Sending, mut copying: Copying<'_>, rate: Option<u64>) -> Result<(), StepError> {
    while !copying.is_enough(copy(machine, rate).await?)? {}
    machine.begin_memory().await?;
    let mut paused = machine.paused();
    loop {
        let again = async {
            tokio::time::sleep(BREAK).await;
            copy(machine, rate).await
        };
        tokio::select! {
            // What a round has not copied by then belongs to the last changes.
            paused = &mut paused => return Ok(paused?),
            took = again => copying.add(took?),
        }
    }
}

/// Sends the rest of a paused machine. The last changes of its disk may take as long as is `allowed`.
async fn finish(machine: &dyn Sending, allowed: Option<Duration>) -> Result<(), StepError> {
    let last = machine.copy_changes(None);
    match allowed {
        Some(allowed) => timeout(allowed, last).await.map_err(|_| too_much(allowed))??,
        None => last.await?,
    }
    Ok(machine.finish().await?)
}

fn too_much(allowed: Duration) -> StepError {
    StepError::Refused(format!(
        "it has written so much to its disk meanwhile that it would be paused for more than {} ms: allow more, or move it \
         when it writes less",
        allowed.as_millis()
    ))
}

/// Tells the cluster that the machine was sent. From the first attempt on, its new home may be allowed to run it: until the
/// outcome is known, it is paused at both.
async fn confirm(ctx: &Context, departure: Departure) -> Result<(), Unsent> {
    loop {
        match ctx.cluster.propose(advance(departure, LiveStage::Sent)).await {
            Ok(_) => return Ok(()),
            Err(ProposeError::Rejected(_)) => return Err(Unsent::Over),
            // The next agent has the move aborted, if that is still possible: see `outgoing`.
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return Ok(()),
            Err(error) => tracing::warn!(instance = %departure.id, %error, "waiting for a quorum to end a move"),
        }
        tokio::time::sleep(AGAIN).await;
    }
}

fn advance(Departure { id, target_epoch }: Departure, stage: LiveStage) -> Command {
    Command::Instance(InstanceCommand::AdvanceMove { id, target_epoch, stage })
}

/// Lets a machine go on here. Only call this if its new home cannot have been allowed to run it.
async fn stay(ctx: &Context, id: InstanceId) {
    let view = ctx.cluster.view();
    let instance = view.instances.get(&id);
    let driver = instance.and_then(|instance| ctx.drivers.get(&instance.spec.kind));
    let Some(engine) = driver.and_then(|driver| driver.migratable()) else { return };
    for _ in 0..ATTEMPTS {
        match engine.stay(id).await {
            Ok(()) | Err(basalt_driver::Error::NotRunning { .. } | basalt_driver::Error::NotFound { .. }) => return,
            Err(error) => {
                tracing::error!(instance = %id, %error, "cannot resume the machine after its move has failed");
            }
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Lets a machine go on here if its move was aborted.
async fn stay_if_here(ctx: &Context, departure: Departure) {
    let view = loop {
        match ctx.cluster.linearizable().await {
            Ok(view) => break view,
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return,
            Err(_) => tokio::time::sleep(AGAIN).await,
        }
    };
    // A later move may have sent the machine already.
    let tended = view.instances.get(&departure.id).filter(|instance| instance.placement.is_tended());
    let home = tended.and_then(|instance| instance.placement.home());
    if home.is_some_and(|(home, epoch)| home == ctx.me && epoch < departure.target_epoch) {
        stay(ctx, departure.id).await;
    }
}

/// Has a move aborted that did not get far enough.
pub(super) async fn abort(ctx: &Context, departure: Departure, why: &str) {
    let Departure { id, target_epoch } = departure;
    loop {
        let reason = recorded(&ctx.cluster.view(), id, ctx.me, why);
        let abort = InstanceCommand::AbortMove { id, target_epoch, reason };
        match ctx.cluster.propose(Command::Instance(abort)).await {
            Ok(_) | Err(ProposeError::Rejected(_)) => return,
            // The next agent does it: see `outgoing`.
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return,
            Err(_) => tokio::time::sleep(AGAIN).await,
        }
    }
}

/// Lets machines go on that were being moved when the agent was killed, and of which the cluster believes that they run. Some
/// were paused. Others run, and their engine still holds on to the new home, although the move was aborted.
pub async fn resume_all(ctx: &Context, view: &StateView) {
    let runs = |instance: &&Instance| {
        instance.spec.kind == Kind::VirtualMachine
            && instance.placement.home().is_some_and(|(home, _)| home == ctx.me)
            && instance.placement.is_tended()
            && instance.run.intent == Intent::Running
            && instance.phase() == Some(Phase::Running)
    };
    for instance in view.concerning(ctx.me).filter(runs) {
        let Some(driver) = ctx.drivers.get(&instance.spec.kind) else { continue };
        let Ok(Some(guest)) = driver.inspect(instance.id).await else { continue };
        let is_left = match guest.state {
            State::Frozen => guest.failure.is_none(),
            State::Running => instance.placement.moving().is_none() && instance.pending.move_failed.is_some(),
            State::Stopped => false,
        };
        if is_left {
            stay(ctx, instance.id).await;
        }
    }
}
