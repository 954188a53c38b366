//! The live table of instances, which all listeners (connections to `/1.0/instance-watch`) of a member share. One task,
//! the feed, keeps the table current and publishes each version as a frame.
//!
//! ```text
//!   feed: renders changed rows --latest Frame--> Listener: compares with the frame that it sent last --> message
//! ```
//! Frames share their unchanged rows, and nothing is queued: a slow listener gets fewer messages, each with more
//! changes.

mod difference;
mod feed;
mod listener;
mod row;

use std::sync::{Arc, Weak};

use basalt_service::{Call, Error};
use parking_lot::Mutex;
use tokio::sync::watch;

use feed::Frame;
pub use listener::Listener;

/// `None` until the first frame is ready. The feed ends when the last receiver is dropped.
type Frames = watch::Receiver<Option<Frame>>;

/// The table of one member.
#[derive(Debug, Default)]
pub struct InstanceTable(Mutex<Weak<Frames>>);

impl InstanceTable {
    /// Returns a listener for the projects of a request. The first listener starts the feed.
    ///
    /// # Errors
    /// The caller may not see the project.
    pub fn listen(&self, call: &Call) -> Result<Listener, Error> {
        let projects = call.listed_projects()?;
        let project = if call.parameters.all_projects { None } else { projects.into_iter().next() };
        let mut shared_frames = self.0.lock();
        // `has_changed` fails once the feed has ended.
        let frames = shared_frames.upgrade().filter(|frames| frames.has_changed().is_ok()).unwrap_or_else(|| {
            let (sender, frames) = watch::channel(None);
            call.tasks.spawner.spawn("instance table", feed::run(call.service.clone(), sender));
            Arc::new(frames)
        });
        *shared_frames = Arc::downgrade(&frames);
        Ok(Listener::new(call, project, frames))
    }
}
