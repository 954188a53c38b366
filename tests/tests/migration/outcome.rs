//! The state of an instance after a move with a fault: it must match what the operation reported.

use anyhow::{Context, Result, ensure};
use basalt_model::instance::Kind;
use basalt_tests::migration::owner;
use basalt_tests::testbed::Node;
use serde_json::Value;

use crate::migration::counter::{last, run};
use crate::migration::subject::Subject;

/// A move that has ended.
#[derive(Debug)]
pub(super) struct Outcome<'a> {
    subject: &'a Subject<'a>,
    /// Its source and its intended target.
    owners: [&'a Node; 2],
    /// A member that had no fault. It has the operation.
    asked: &'a Node,
    /// Whether the instance is on the target, and everything reported to the user.
    has_moved: bool,
    reported: String,
    /// Where its engine was killed, if that was the fault.
    killed: Option<&'a Node>,
}

impl<'a> Outcome<'a> {
    /// Reads what the operation reported.
    pub(super) fn read(
        subject: &'a Subject<'a>,
        owners: [&'a Node; 2],
        asked: &'a Node,
        ended: &Result<Value>,
        killed: Option<&'a Node>,
    ) -> Result<Self> {
        let (has_moved, reported) = match ended {
            Ok(_) => (true, "success".to_owned()),
            Err(why) => {
                let why = format!("{why:#}");
                let has_moved = has_moved(&why)?;
                let owner = &owners[usize::from(has_moved)].name;
                let names_owner =
                    [format!(" on {owner}"), format!("moved to {owner}")].iter().any(|text| why.contains(text));
                ensure!(names_owner, "it does not name {owner}: {why}");
                (has_moved, why)
            }
        };
        Ok(Outcome { subject, owners, asked, has_moved, reported, killed })
    }

    fn owner(&self) -> &'a Node {
        self.owners[usize::from(self.has_moved)]
    }

    /// Whether the guest itself has ended, and not only what would have become of it at the other member.
    fn was_killed(&self) -> bool {
        self.killed.is_some_and(|node| node.name == self.owners[0].name || self.has_moved)
    }

    /// Waits until the instance is running on the member reported to the user, and nothing of it remains elsewhere.
    pub(super) fn settles(&self) -> Result<()> {
        let settled = || -> Result<()> {
            self.subject.runs_on(self.owner(), self.asked, self.was_killed())?;
            self.subject.is_alone()?;
            let owner = owner(&self.asked.api(), self.subject.name())?;
            ensure!(owner == self.owner().name, "its owner is {owner}, not {}", self.owner().name);
            Ok(())
        };
        settled().with_context(|| format!("after {:?}", self.reported))
    }

    /// Checks that it has everything that it had saved, of which these are some lines, the first one from before the fault.
    pub(super) fn has_kept(&self, saved: &[String]) -> Result<()> {
        let written = self.subject.written(self.asked)?;
        let end = last(&written)?;
        let lost = saved.iter().find(|line| !written.lines().any(|written| written == *line));
        ensure!(lost.is_none(), "{lost:?} was saved, and is lost after {:?}: the file ends with {end}", self.reported);
        self.subject.is_whole(self.owner(), &written)?;
        let first = saved.first().context("it has saved nothing meanwhile")?;
        let keeps_memory = self.subject.kind == Kind::VirtualMachine && !self.was_killed();
        let is_same = first.split(' ').nth(1) == run(&written);
        ensure!(is_same || !keeps_memory, "the VM has restarted after {:?}", self.reported);
        Ok(())
    }
}

/// Whether the instance is on the target, according to an error.
fn has_moved(why: &str) -> Result<bool> {
    let has_moved = ["was moved, but does not run there", "was moved to"].iter().any(|text| why.contains(text));
    let has_stayed = why.contains("Failed moving instance");
    ensure!(has_moved != has_stayed, "it does not say where the instance is: {why}");
    Ok(has_moved)
}
