//! Tracks guests that have just resumed, after a migration or from saved memory. Their guest agents still run, but are
//! unreachable until vsock works again. Requests of users wait until then.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_driver::Error;
use basalt_driver::host::process::Process;
use basalt_model::InstanceId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

/// Time after a resume for which requests wait for the guest agent. It is limited because the guest may have no agent.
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

    /// Repeats `ping` while it reports `NoAgent` for a guest that has just resumed. Any other error ends the wait
    /// and is not returned, because the caller's own request to the guest agent follows and reports its own error.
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
        let resumed_guests = ResumedGuests::default();
        let id = "00000000-0000-4000-8000-000000000001".parse().unwrap();
        let process = Process::find(std::process::id()).unwrap();
        // Waits for a guest agent that answers only the ping number `answered_ping` (0 for none), and returns how many
        // pings were sent.
        let count_pings = async |answered_ping: u32| {
            let count = Cell::new(0);
            let ping = || {
                count.set(count.get() + 1);
                std::future::ready(if count.get() == answered_ping { Ok(()) } else { Err(Error::NoAgent { id }) })
            };
            resumed_guests.wait_for_agent(id, ping).await;
            count.get()
        };
        // Requests do not wait for a guest that has booted instead of resuming.
        assert_eq!(count_pings(3).await, 0, "it boots");
        resumed_guests.expect_agent(id, process);
        assert_eq!([count_pings(3).await, count_pings(3).await], [3, 0]);
        resumed_guests.expect_agent(id, process);
        assert!(count_pings(0).await > 3);
        assert_eq!(count_pings(3).await, 0, "it has no agent");
    }
}
