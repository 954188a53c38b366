//! Cancellation of blocking steps: work that runs on a separate thread, and so keeps running when the future that waits
//! for it is dropped. The step's final, visible change must not happen after the caller has stopped waiting, so that
//! change is only made while the future exists.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::Error;

/// The blocking step's handle, through which it checks whether it was cancelled.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cancellation {
    is_cancelled: Arc<Mutex<bool>>,
}

/// The waiting future's handle, which cancels the step on drop.
#[derive(Debug)]
pub(crate) struct CancelOnDrop(Cancellation);

impl Cancellation {
    pub(crate) fn cancel_on_drop(&self) -> CancelOnDrop {
        CancelOnDrop(self.clone())
    }

    /// Fails if the step was cancelled.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.commit(|| Ok(())).map_err(io::Error::other)
    }

    /// Makes a short final change, unless the step was cancelled.
    pub(crate) fn commit<T>(&self, change: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let is_cancelled = self.is_cancelled.lock();
        if *is_cancelled {
            Err(Error::Busy { object: "volume".into(), why: "the operation was cancelled".into() })
        } else {
            change()
        }
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        *self.0.is_cancelled.lock() = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_committed_after_cancellation() {
        let cancellation = Cancellation::default();
        let guard = cancellation.cancel_on_drop();
        assert_eq!(cancellation.commit(|| Ok(1)).unwrap(), 1);
        drop(guard);
        assert!(cancellation.commit(|| -> Result<(), Error> { panic!("committed") }).is_err());
    }
}
