//! What goes wrong: the network, the programs, disks, power, and the choice of the leader. The configuration changes, too.
//!
//! Left out is what no lease helps against: an agent and its guard that fail at the same time.

use std::time::Duration;

use rand::RngExt;

use super::{Cluster, State};

/// What happens to one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    CutOff,
    AgentStopped,
    AgentRestarted,
    DiskHangs,
    PowerCut,
}

impl Cluster {
    /// Causes a fault that lasts until `back`. Only another event ends a cut.
    pub(super) fn cause(&mut self, now: u64, at: usize, fault: Fault, back: u64) {
        let member = &mut self.members[at];
        match fault {
            Fault::CutOff => member.side = !member.side,
            Fault::AgentStopped => member.agent_back = back,
            Fault::AgentRestarted => member.restart(back),
            Fault::DiskHangs => {
                member.agent_back = back;
                member.disk_hangs = now..back;
            }
            Fault::PowerCut => {
                member.restart(back);
                member.kill_at = None;
                member.ends = member.ends.min(now);
                // Entries are synced before they are acknowledged, but not the record of which ones are committed.
                member.applied = self.random.random_range(0..=member.applied);
            }
        }
        self.note(now, &format!("member {at}: {fault:?} until {back}"));
    }

    pub(super) fn elect(&mut self, now: u64) {
        // A candidate has to store its vote.
        let is_able = |at: &usize| self.has_quorum(now, *at) && self.members[*at].agent_back <= now;
        let able: Vec<usize> = (0..self.members.len()).filter(is_able).collect();
        if able.is_empty() {
            return;
        }
        let elected = able[self.random.random_range(0..able.len())];
        self.leader = (self.leader.0 + 1, elected);
        (self.members[elected].leader, self.members[elected].confirmed) = (Some(self.leader), now);
        self.note(now, &format!("member {elected} is elected"));
    }

    pub(super) fn fail(&mut self, now: u64) {
        let (_, last) = self.last();
        let any = self.random.random_range(0..self.members.len());
        let at = if self.random.random_bool(0.5) { last.owner } else { any };
        let longest = if self.random.random_bool(0.5) { 2000 } else { 40_000 };
        let back = now + self.random.random_range(100..=longest);
        let member = &mut self.members[at];
        // One of the two keeps running, and knows when the guest must be dead.
        let has_agent = member.agent_back <= now;
        let has_guard = member.guard_back <= now;
        let what = match self.random.random_range(0..12) {
            0 => {
                for member in &mut self.members {
                    member.side = self.random.random_bool(0.3);
                }
                let sides: Vec<bool> = self.members.iter().map(|member| member.side).collect();
                format!("the network is split: {sides:?}")
            }
            1 => {
                self.members.iter_mut().for_each(|member| member.side = false);
                "the network is whole".to_owned()
            }
            2 | 3 if has_agent && has_guard => return self.cause(now, at, Fault::AgentStopped, back),
            4 if has_agent && has_guard => return self.cause(now, at, Fault::AgentRestarted, back),
            10 if has_agent && has_guard => return self.cause(now, at, Fault::DiskHangs, back),
            11 if has_agent => return self.cause(now, at, Fault::PowerCut, back),
            5 if has_agent && has_guard && member.lease.kill_deadline().is_some() => {
                member.guard_back = back;
                format!("the guard of member {at} is stopped until {back}")
            }
            6..=8 if self.has_quorum(now, self.leader.1) => {
                let length = Duration::from_secs(self.random.random_range(5..=20));
                self.log.push(State { length, ..last });
                format!("leases last {length:?}")
            }
            9 => return self.elect(now),
            _ => return,
        };
        self.note(now, &what);
    }
}
