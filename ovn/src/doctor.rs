//! Diagnoses an OVN logical network: compares its expected state with what is found in each component.
//!
//! ```text
//!  expected_network   derives the ports, their members, the gateways and the MTU from the cluster state
//!  check_rows         compares the rows of the northbound database with the desired rows
//!  check_bindings     checks the chassis and the port bindings in the southbound database
//!  check_hosts        checks the Open vSwitch of each host
//! ```
//! The checks return findings, each of which names a component, a problem and a remedy.
//! These functions do no I/O; the caller collects the data. A component that could not be inspected is reported as a
//! finding too, so a network counts as healthy only if all of it was inspected.

pub mod bindings;
pub mod expected;
pub mod hosts;
pub mod rows;

pub use bindings::{Progress, check_bindings};
pub use expected::{ExpectedNetwork, Port, expected_network};
pub use hosts::{Host, HostPort, check_hosts};
pub use rows::check_rows;

/// How serious a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Something does not work, or will fail when it is needed.
    Error,
    /// For information.
    Note,
}

/// Where the problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Component {
    /// The replicated state, which holds the network's configuration.
    State,
    Northbound,
    Southbound,
    Gateway,
    Port,
    Host,
}

/// One problem, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub severity: Severity,
    pub component: Component,
    /// The affected host; empty if there is none in particular.
    pub host: String,
    pub problem: String,
    pub remedy: String,
}

impl Component {
    /// The name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Component::State => "state",
            Component::Northbound => "northbound",
            Component::Southbound => "southbound",
            Component::Gateway => "gateway",
            Component::Port => "port",
            Component::Host => "host",
        }
    }
}

impl Finding {
    /// A finding about something that does not work.
    pub fn error(component: Component, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Finding {
            severity: Severity::Error,
            component,
            host: String::new(),
            problem: problem.into(),
            remedy: remedy.into(),
        }
    }

    /// A finding for information.
    pub fn note(component: Component, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Finding { severity: Severity::Note, ..Self::error(component, problem, remedy) }
    }

    /// Sets the affected host.
    #[must_use]
    pub fn on_host(mut self, host: impl Into<String>) -> Self {
        self.host = host.into();
        self
    }
}

/// The first few names, and the number of the others.
fn abbreviated_list(names: &[String]) -> String {
    const MAX_SHOWN_NAMES: usize = 5;
    match names.len().checked_sub(MAX_SHOWN_NAMES) {
        Some(omitted_count) if omitted_count > 0 => {
            format!("{}, and {omitted_count} more", names[..MAX_SHOWN_NAMES].join(", "))
        }
        Some(_) | None => names.join(", "),
    }
}
