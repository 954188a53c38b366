//! OVSDB monitors: handles to a session's local replica of database tables. A caller reads the tables or waits for
//! changes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::Error;
use crate::session::Session;
use crate::tables::{Feed, MonitorTable, Tables};

/// A monitor. Clones share the tables, but each tracks on its own which changes it has seen. The monitor ends with its
/// last clone.
#[derive(Debug, Clone)]
pub struct Monitor {
    session: Session,
    /// Holds the replicated tables, which the session's connection updates.
    feed: Arc<Feed>,
    generation_receiver: watch::Receiver<u64>,
}

impl Session {
    /// Starts to replicate tables. They are loaded in the background: see [`Monitor::wait_until_loaded`].
    pub fn monitor(&self, tables: Vec<MonitorTable>) -> Monitor {
        let feed = self.add_feed(tables);
        Monitor { session: self.clone(), generation_receiver: feed.watch_generation(), feed }
    }
}

impl Monitor {
    /// The current tables; `None` before the first load.
    pub fn snapshot(&self) -> Option<Arc<Tables>> {
        self.feed.tables()
    }

    /// The tables, if they were received over the session's current connection, so that no change is known to be
    /// missing.
    pub fn current_tables(&self) -> Option<Arc<Tables>> {
        // The link number identifies one connection of the session. It is `None` while the session is disconnected.
        let current_link_number = self.session.status().borrow().link_number();
        self.snapshot().filter(|tables| current_link_number == Some(tables.link_number()))
    }

    /// Waits for a change that this handle has not seen: changed rows, or the first load after a reconnect.
    /// Cancel-safe.
    pub async fn changed(&mut self) {
        // The channel cannot close: its sender is in `self.feed`.
        let _ = self.generation_receiver.changed().await;
    }

    /// Waits until the tables are loaded.
    ///
    /// # Errors
    /// The database refuses the monitor, or the tables are not loaded within `time_limit`.
    pub async fn wait_until_loaded(&mut self, time_limit: Duration) -> Result<Arc<Tables>, Error> {
        let loaded_tables = self.wait_for(time_limit, |tables| Some(Arc::clone(tables))).await?;
        match loaded_tables {
            Some(tables) => Ok(tables),
            // If the session is not connected, this returns the connection error of each remote.
            None => match self.session.wait_until_connected(Duration::ZERO).await {
                Ok(_) => Err(self.not_loaded_error(format!("no tables within {time_limit:?}"))),
                Err(error) => Err(error),
            },
        }
    }

    /// Waits until `inspect` returns a value; it is called now and after each change. `None` after `time_limit`.
    ///
    /// # Errors
    /// The database refuses the monitor.
    pub async fn wait_for<T>(
        &mut self,
        time_limit: Duration,
        mut inspect: impl FnMut(&Arc<Tables>) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let search = async {
            loop {
                self.generation_receiver.borrow_and_update();
                if let Some(refusal) = self.feed.refusal() {
                    let database = self.session.database().to_owned();
                    let refusal = Box::new(refusal);
                    return Err(Error::Refused { database, refusal });
                }
                if let Some(result) = self.feed.tables().as_ref().and_then(&mut inspect) {
                    return Ok(result);
                }
                let _ = self.generation_receiver.changed().await;
            }
        };
        match timeout(time_limit, search).await {
            Ok(result) => result.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Watches the generation (change counter) of the tables, for callers that wait for several things at once.
    pub fn watch_generation(&self) -> watch::Receiver<u64> {
        self.generation_receiver.clone()
    }

    /// The session that the monitor belongs to.
    pub fn session(&self) -> &Session {
        &self.session
    }

    fn not_loaded_error(&self, why: String) -> Error {
        Error::NotSent { database: self.session.database().to_owned(), why }
    }
}
