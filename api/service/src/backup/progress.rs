//! Progress of a backup file that a client uploads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::operation::OperationHandle;

/// Time between two progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Metadata key in which clients look for progress.
pub(crate) const PROGRESS_KEY: &str = "create_from_backup_progress";

/// Counts the bytes that have arrived.
#[derive(Debug, Clone, Default)]
pub struct ReceivedBytes(pub Arc<AtomicU64>);

impl ReceivedBytes {
    /// Runs `work`, and meanwhile reports the number of received bytes as the progress of the operation.
    pub(crate) async fn report_progress_during<T>(&self, handle: &OperationHandle, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                result = &mut work => return result,
                () = tokio::time::sleep(PROGRESS_INTERVAL) => {
                    let bytes = self.0.load(Ordering::Relaxed);
                    handle.set_progress(PROGRESS_KEY, format!("Unpacking: {:.2}MB", bytes as f64 / 1e6));
                }
            }
        }
    }
}
