//! Runs a future that makes many file calls in a row.

use std::future::poll_fn;
use std::pin::pin;

use basalt_runtime::block_in_place;

/// Polls `future` under [`block_in_place`]. Each file call would otherwise wake another thread to take over the async
/// worker, which costs much more than the call itself. Here, that happens once for each poll.
pub(crate) async fn poll_in_place<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| block_in_place(|| future.as_mut().poll(context))).await
}
