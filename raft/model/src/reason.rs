//! Why a request for an instance has failed, or what is wrong with its guest.
//!
//! Code branches on the [`Cause`], never on the text, which is only for users.

// Recovers the causes of a reason that was stored only as text.
mod stored_text;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::MemberName;
use crate::level::LEVEL_11;

// The fixed texts of the causes with the same names.
pub use stored_text::{NEVER_ARRIVED, TARGET_RESTARTED, UNRESPONSIVE};

/// The kinds of problems that code tells apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A change of the configuration applies only at the next start of the guest.
    Deferred,
    /// The operating system of the guest has crashed, and the engine still runs.
    Crashed,
    /// The engine does not respond.
    Unresponsive,
    /// The content of a new volume was expected from outside the cluster, but was never sent.
    NeverArrived,
    /// The agent on the target of a move was restarted. The move may be retried.
    TargetRestarted,
    Other,
}

/// One problem, such as a device that a running guest did not get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub cause: Cause,
    pub text: String,
    /// The free and the needed capacity of a member, if it has too little. Tenants must not see these figures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_figures: Option<String>,
}

impl Problem {
    pub fn new(cause: Cause, text: impl Into<String>) -> Self {
        Problem { cause, text: text.into(), capacity_figures: None }
    }

    pub fn other(text: impl Into<String>) -> Self {
        Problem::new(Cause::Other, text)
    }

    /// Returns the text of several problems.
    pub fn join(problems: &[Problem]) -> String {
        let texts: Vec<String> = problems.iter().map(Problem::to_string).collect();
        texts.join(stored_text::SEPARATOR)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.capacity_figures {
            Some(figures) => write!(f, "{}: {figures}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

/// The problems that are recorded for an instance or a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Reason {
    /// Plain text. Below feature level 11 every reason has this form; from that level, only those whose cause does not
    /// matter.
    Text(String),
    /// A list of problems with their causes (from feature level 11).
    Problems {
        problems: Vec<Problem>,
        /// The member whose log has the details that the texts omit.
        logged_on: Option<MemberName>,
    },
}

impl Reason {
    /// Returns the reason in a form that all members of a cluster at this feature level can store.
    pub fn for_level(self, level: u32) -> Self {
        if level < self.required_feature_level() { Reason::Text(self.to_string()) } else { self }
    }

    /// Returns the lowest feature level at which all members can store this variant.
    pub(crate) fn required_feature_level(&self) -> u32 {
        match self {
            Reason::Text(_) => 1,
            Reason::Problems { .. } => LEVEL_11,
        }
    }

    pub fn problems(&self) -> Vec<Problem> {
        self.clone().into_parts().0
    }

    /// Returns the text for users who may not see the capacity of members.
    pub fn text_without_capacity_figures(&self) -> String {
        let (mut problems, logged_on) = self.clone().into_parts();
        for problem in &mut problems {
            problem.capacity_figures = None;
        }
        Reason::Problems { problems, logged_on }.to_string()
    }

    pub fn has_cause(&self, cause: Cause) -> bool {
        self.problems().iter().any(|problem| problem.cause == cause)
    }

    /// Whether the only problems are changes that wait for the next start.
    pub fn is_deferred(&self) -> bool {
        self.problems().iter().all(|problem| problem.cause == Cause::Deferred)
    }

    /// Returns the reason with only the problems that `predicate` accepts; `None` if none is left.
    pub fn filter(&self, predicate: impl Fn(&Problem) -> bool) -> Option<Reason> {
        let (mut problems, logged_on) = self.clone().into_parts();
        problems.retain(predicate);
        if problems.is_empty() { None } else { Some(Reason::Problems { problems, logged_on }) }
    }

    /// Returns the problems, and the member whose log has the details.
    fn into_parts(self) -> (Vec<Problem>, Option<MemberName>) {
        match self {
            Reason::Text(text) => stored_text::parse(&text),
            Reason::Problems { problems, logged_on } => (problems, logged_on),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Text(text) => f.write_str(text),
            Reason::Problems { problems, logged_on: None } => f.write_str(&Problem::join(problems)),
            Reason::Problems { problems, logged_on: Some(member) } => {
                // Appends " (the log of member NAME has the details)".
                write!(f, "{}{}{member}{}", Problem::join(problems), stored_text::HINT_START, stored_text::HINT_END)
            }
        }
    }
}

impl From<Problem> for Reason {
    fn from(problem: Problem) -> Self {
        Reason::Problems { problems: vec![problem], logged_on: None }
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Reason::Text(text)
    }
}

impl From<&str> for Reason {
    fn from(text: &str) -> Self {
        Reason::Text(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::level::LEVEL_10;

    #[test]
    fn the_cause_does_not_depend_on_the_text() {
        assert!(Reason::from(Problem::new(Cause::Deferred, "device a: later")).is_deferred());
        assert!(!Reason::from(Problem::other("device a: it failed at its next start")).is_deferred());
    }

    #[test]
    fn below_level_11_a_reason_is_stored_as_its_text() {
        let problems = vec![Problem::other("device a: no"), Problem::new(Cause::Deferred, "b: at its next start")];
        let reason = Reason::Problems { problems, logged_on: Some(MemberName::new("node1").unwrap()) };
        let text = "device a: no; b: at its next start (the log of member node1 has the details)";

        let stored = rmp_serde::to_vec_named(&reason.clone().for_level(LEVEL_10)).unwrap();
        assert_eq!(stored, rmp_serde::to_vec_named(text).unwrap());
        let read: Reason = codec::decode(&stored).unwrap();
        assert_eq!(read.filter(|_| true).as_ref(), Some(&reason));

        let stored = rmp_serde::to_vec_named(&reason.clone().for_level(LEVEL_11)).unwrap();
        assert_eq!(codec::decode::<Reason>(&stored).unwrap(), reason);
        assert_eq!(reason.to_string(), text);
    }
}
