//! Orderly shutdown: a cancellation token asks work to stop, and a gate (a set of guards that running work holds) shows
//! when it has stopped.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::gate::{Gate, Guard};

/// A handle to request a shutdown and to wait for it. It is cheap to clone, and all clones share one shutdown.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    token: CancellationToken,
    gate: Gate,
    parent: Option<Box<Shutdown>>,
}

impl Shutdown {
    /// A shutdown that has not been requested.
    pub fn new() -> Self {
        Self::default()
    }

    /// The token, for `select!` and child tokens.
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Asks all work of this shutdown and of its children to stop. Idempotent.
    pub fn cancel(&self) {
        self.token.cancel();
    }

    /// Whether a stop was requested.
    pub fn is_cancelled(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Waits until a stop is requested. Cancel-safe.
    pub async fn cancelled(&self) {
        self.token.cancelled().await;
    }

    /// Returns a child shutdown, which can be cancelled alone and is cancelled with its parent. Its guards also count
    /// in the parent.
    pub fn child(&self) -> Self {
        Self { token: self.token.child_token(), gate: Gate::new(), parent: Some(Box::new(self.clone())) }
    }

    /// Marks work that a shutdown must wait for.
    pub fn guard(&self, name: &'static str) -> Guard {
        let guard = self.gate.enter(name);
        match &self.parent {
            Some(parent) => guard.with_outer_guard(parent.guard(name)),
            None => guard,
        }
    }

    /// The gate, to count and name running work.
    pub fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Waits until there are no guards. The error names the guards that remain after `time_limit`.
    pub async fn wait_until_finished(&self, time_limit: Duration) -> Result<(), Vec<&'static str>> {
        match tokio::time::timeout(time_limit, self.gate.wait_until_empty()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.gate.names()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_child_is_cancelled_with_its_parent_which_waits_for_its_guards() {
        let parent = Shutdown::new();
        let child = parent.child();
        let guard = child.guard("worker");
        parent.cancel();
        child.cancelled().await;
        assert_eq!(parent.wait_until_finished(Duration::from_secs(1)).await, Err(vec!["worker"]));
        drop(guard);
        assert_eq!(parent.wait_until_finished(Duration::from_secs(1)).await, Ok(()));
    }

    #[test]
    fn a_child_stops_alone() {
        let parent = Shutdown::new();
        let child = parent.child();
        child.cancel();
        assert!(child.is_cancelled() && !parent.is_cancelled());
    }
}
