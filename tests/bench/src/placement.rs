//! The scheduler and the state machine place 20,000 instances on 1,000 members. The members exist only in the state: there is no
//! log, network or API.

use anyhow::{Result, bail, ensure};
use basalt_model::command::{ClusterCommand, InstanceCommand};
use basalt_model::instance::Instance;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::pool::PoolStatus;
use basalt_model::port::{Liveness, Load};
use basalt_model::testing::{self, map};
use basalt_model::{ClusterState, Command, Epoch, NetworkName, NodeId};
use basalt_scheduler::{Decision, Ledger, next_placements_with_ledger};

use super::{Report, Sample, Target, cpu_time};

const MEMBERS: u32 = 1000;
const INSTANCES: u32 = 20_000;
const MEMORY: u64 = 64 << 30;
const DISK: u64 = 1 << 40;
/// Instances that wait at once: about as many as the controller takes in a burst, and those of eight clients.
const BATCHES: [(u32, Option<Target>); 2] = [(250, Some(Target::AtLeast(3750.0))), (8, None)];

/// The same heartbeat from every member.
#[derive(Debug)]
struct Idle(Load);

impl Liveness for Idle {
    fn load(&self, _: NodeId) -> Option<Load> {
        Some(self.0.clone())
    }
}

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("{INSTANCES} instances on {MEMBERS} members, in one process");
    for (batch, target) in BATCHES {
        let mut state = cluster()?;
        let before = cpu_time()?;
        fill(&mut state, batch)?;
        let rate = f64::from(INSTANCES) / cpu_time()?.saturating_sub(before).as_secs_f64();
        let share = usize::try_from(INSTANCES / MEMBERS)?;
        ensure!(
            state.members.keys().all(|node| state.instances_owned_by(*node).count() == share),
            "the spread is uneven"
        );
        let figure = format!("placing 20,000 instances on 1,000 members, {batch} at once");
        report.check(&figure, &Sample::one(rate), "/s of CPU time", target);
    }
    Ok(())
}

/// Returns equal members in ten failure domains, with a pool and a network that the default profile uses.
fn cluster() -> Result<ClusterState> {
    let mut state = ClusterState::default();
    let mut pool = testing::pool("default");
    state.apply(&Command::Cluster(ClusterCommand::Init(Box::new(testing::init()))))?;
    for number in 1..=u64::from(MEMBERS) {
        let mut member = testing::member(NodeId(number), &format!("node{number}"));
        member.failure_domain = format!("rack{}", number % 10);
        (member.announced.cpus, member.announced.memory_bytes) = (32, MEMORY);
        member.announced.engine_versions = map(&[("container", "5.0.2"), ("virtual-machine", "10.0.2")]);
        pool.status.insert(member.id, PoolStatus::Ready { total_bytes: DISK });
        state.members.insert(member.id, member);
    }
    state.pools.insert(pool.name.clone(), pool);
    let network = Network::new(NetworkName::new("br0")?, NetworkKind::Bridge);
    state.networks.insert(network.id(), network);
    let mut devices = testing::root_disk("default");
    devices.entry("root".into()).or_default().insert("size".into(), "10GiB".into());
    devices.insert("eth0".into(), map(&[("type", "nic"), ("network", "br0")]));
    state.apply(&testing::set_default_profile(devices))?;
    Ok(state)
}

/// Creates all instances, and places each `batch` before the next one is created.
fn fill(state: &mut ClusterState, batch: u32) -> Result<()> {
    let pool_free = [("default".to_owned(), DISK)].into();
    let heartbeats = Idle(Load { memory_available: MEMORY, pool_free_bytes: pool_free, ..Load::default() });
    let mut ledger = Ledger::default();
    for round in 0..INSTANCES / batch {
        for number in round * batch..(round + 1) * batch {
            state.apply(&Command::Instance(InstanceCommand::Create(Box::new(instance(number)))))?;
        }
        for decision in next_placements_with_ledger(&mut ledger, state, &heartbeats, usize::MAX) {
            let Decision::Place { id, node, why } = decision else { bail!("not placed: {decision:?}") };
            state.apply(&Command::Instance(InstanceCommand::ChooseMember { id, epoch: Epoch(1), node, why }))?;
        }
    }
    Ok(())
}

fn instance(number: u32) -> Instance {
    let mut instance = testing::instance(&format!("web-{number}"));
    instance.spec.config = map(&[("limits.cpu", "2"), ("limits.memory", "1GiB")]);
    instance
}
