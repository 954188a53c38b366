//! Receives a backup file in the body of a request, and hands it on as it arrives.
//!
//! ```text
//!  body --pass--> channel --> open: the index --> handler: checks, makes the record --> the agent makes the volume of the rest
//! ```
//! The response ends the body, so it comes last: when the operation is over.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use basalt_port::backups::BackupFile;
use basalt_service::operation::Handle;
use basalt_types::operation::Operation;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;

use crate::api::Api;
use crate::body::discard;
use crate::error::Error;
use crate::reply::Reply;

/// Pieces of the body that wait for their reader.
const DEPTH: usize = 8;
/// The index is at the beginning of the file.
const INDEX_DEADLINE: Duration = Duration::from_secs(60);
/// Time between two progress reports.
const TELL: Duration = Duration::from_millis(500);
/// Metadata key in which clients look for progress.
pub(super) const PROGRESS: &str = "create_from_backup_progress";

/// Counts the bytes that have arrived.
#[derive(Debug, Clone, Default)]
pub(crate) struct Arrived(Arc<AtomicU64>);

impl Arrived {
    /// Performs the `work` of an operation on the file, and reports progress.
    pub(crate) async fn told<T>(&self, handle: &Handle, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                () = tokio::time::sleep(TELL) => {
                    let bytes = self.0.load(Ordering::Relaxed);
                    handle.progress(PROGRESS, format!("Unpacking: {:.2}MB", bytes as f64 / 1e6));
                }
            }
        }
    }
}

/// Reads the index of the backup in `body`, and calls `work` with it. The body is read on until that has returned.
pub(crate) async fn receive<F, Fut>(api: &Api, body: Body, work: F) -> Reply
where
    F: FnOnce(Box<dyn BackupFile>, Arrived) -> Fut,
    Fut: Future<Output = Reply>,
{
    let mut body = body.into_data_stream();
    let (pieces, file) = mpsc::channel(DEPTH);
    let arrived = Arrived::default();
    let used = async {
        let file = StreamReader::new(whole(file));
        let opened = tokio::time::timeout(INDEX_DEADLINE, api.ports.backups.open(Box::new(file))).await;
        work(opened.map_err(|_| Error::Timeout)??, arrived.clone()).await
    };
    let (answer, ()) = tokio::join!(used, pass(&mut body, pieces, &arrived));
    // There may be more after the end of the archive.
    discard(&mut body).await;
    answer
}

/// Passes the body on, until there is no reader any more. An empty piece is the end.
async fn pass(body: &mut BodyDataStream, pieces: mpsc::Sender<Bytes>, arrived: &Arrived) {
    while let Some(piece) = body.next().await {
        // The reader learns of an error by the missing end.
        let Ok(piece) = piece else { return };
        arrived.0.fetch_add(piece.len() as u64, Ordering::Relaxed);
        if !piece.is_empty() && pieces.send(piece).await.is_err() {
            return;
        }
    }
    let _ = pieces.send(Bytes::new()).await;
}

/// The file, which fails if the client disconnects: a part of an archive may look like a whole one.
fn whole(pieces: mpsc::Receiver<Bytes>) -> Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>> {
    let next = |pieces: Option<mpsc::Receiver<Bytes>>| async move {
        let mut pieces = pieces?;
        match pieces.recv().await {
            Some(piece) if piece.is_empty() => None,
            Some(piece) => Some((Ok(piece), Some(pieces))),
            None => Some((Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the upload was aborted")), None)),
        }
    };
    Box::pin(stream::unfold(Some(pieces), next))
}

/// Waits for the end of an operation that reads the body of its request. Returns its last state.
pub(crate) async fn over(api: &Api, begun: Operation) -> Operation {
    match begun.id.parse().ok().and_then(|id| api.tasks.operations.get(id)) {
        Some(handle) => handle.over().await,
        None => begun,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn only_a_whole_body_is_a_file() {
        for is_whole in [true, false] {
            let mut all = vec![Ok(Bytes::from_static(b"ab")), Ok(Bytes::new()), Ok(Bytes::from_static(b"c"))];
            all.extend((!is_whole).then(|| Err(io::Error::from(io::ErrorKind::ConnectionReset))));
            let mut body = Body::from_stream(stream::iter(all)).into_data_stream();
            let (pieces, file) = mpsc::channel(1);
            let (mut text, arrived) = (String::new(), Arrived::default());
            let mut file = StreamReader::new(whole(file));
            let (read, ()) = tokio::join!(file.read_to_string(&mut text), pass(&mut body, pieces, &arrived));
            assert_eq!((read.is_ok(), arrived.0.load(Ordering::Relaxed)), (is_whole, 3));
        }
    }
}
