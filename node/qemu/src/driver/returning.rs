//! Tracks guests that have just resumed, after a migration or from saved memory. Their guest agents still run, but are
//! unreachable until vsock works again. Requests of users wait until then.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_driver::Error;
use basalt_driver::host::process::Process;
use basalt_model::InstanceId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

/// Time after a resume for which requests wait for the guest agent. The guest may have no agent.
const AGENT_RETURN_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The QEMU process and the deadline for each guest whose agent is expected to become reachable.
#[derive(Debug, Default)]
pub(super) struct ResumedGuests(Mutex<BTreeMap<InstanceId, (Process, Instant)>>);

impl ResumedGuests {
    pub(super) fn expect_agent(&self, id: InstanceId, process: Process) {
        let now = Instant::now();
        let mut guests = self.0.lock();
        guests.retain(|_, (_, deadline)| *deadline > now);
        guests.insert(id, (process, now + AGENT_RETURN_TIMEOUT));
    }

    /// Repeats `ping` while it reports `NoAgent` for a guest that has just resumed. Other errors are left to the
    /// request that follows.
    pub(super) async fn wait_for_agent<F>(&self, id: InstanceId, ping: impl Fn() -> F)
    where
        F: Future<Output = Result<(), Error>>,
    {
        let expected_entry = self.0.lock().get(&id).copied();
        let Some((_, deadline)) =
            expected_entry.filter(|(process, expires_at)| *expires_at > Instant::now() && process.is_alive())
        else {
            return;
        };
        loop {
            match timeout_at(deadline, ping()).await {
                Ok(Err(Error::NoAgent { .. })) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                Ok(Err(_)) | Err(_) => return,
                Ok(Ok(())) => break,
            }
        }
        self.0.lock().retain(|guest_id, entry| *guest_id != id || Some(*entry) != expected_entry);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_wait_only_for_an_agent_that_is_expected() {
        let returning = ResumedGuests::default();
        let id = "00000000-0000-4000-8000-000000000001".parse().unwrap();
        let process = Process::find(std::process::id()).unwrap();
        // Returns the number of calls to an agent that answers the one with this number.
        let calls = async |answers: u32| {
            let count = Cell::new(0);
            let call = || {
                count.set(count.get() + 1);
                std::future::ready(if count.get() == answers { Ok(()) } else { Err(Error::NoAgent { id }) })
            };
            returning.wait_for_agent(id, call).await;
            count.get()
        };
        assert_eq!(calls(3).await, 0, "it boots");
        returning.expect_agent(id, process);
        assert_eq!([calls(3).await, calls(3).await], [3, 0]);
        returning.expect_agent(id, process);
        assert!(calls(0).await > 3);
        assert_eq!(calls(3).await, 0, "it has no agent");
    }
}
