//! Receives a backup file in the body of a request, and streams it to the restore as it arrives.
//!
//! ```text
//!  body --pass--> channel --> open: the index --> service: checks, makes the record --> the agent makes the volume of the rest
//! ```

use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::BodyDataStream;
use basalt_port::backups::BackupFile;
use basalt_service::backup::progress::Arrived;
use basalt_service::outcome::Outcome;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;

use crate::body::discard;
use crate::call::HttpCall;
use crate::error::Error;

/// Number of body chunks that are queued for the reader.
const QUEUED_CHUNKS: usize = 8;

/// Time limit for receiving the index, which is at the beginning of the file.
pub(super) const INDEX_DEADLINE: Duration = Duration::from_secs(60);

/// Reads the index of the backup in the body, and calls `work` with the file. Streams the body until `work` returns.
pub(crate) async fn receive<F, Fut>(call: &HttpCall, work: F) -> Outcome
where
    F: FnOnce(Box<dyn BackupFile>, Arrived) -> Fut,
    Fut: Future<Output = Outcome>,
{
    let mut body = call.request.take()?.into_body().into_data_stream();
    let (pieces, file) = mpsc::channel(QUEUED_CHUNKS);
    let arrived = Arrived::default();
    let used = async {
        let file = StreamReader::new(chunk_stream(file));
        let opened = tokio::time::timeout(INDEX_DEADLINE, call.ports.backups.open(Box::new(file))).await;
        work(opened.map_err(|_| Error::Timeout)??, arrived.clone()).await
    };
    let (answer, ()) = tokio::join!(used, forward_body(&mut body, pieces, &arrived));
    // There may be more after the end of the archive.
    discard(&mut body).await;
    answer
}

/// Sends the chunks of the body to the reader, until the reader is dropped. An empty chunk marks the end.
async fn forward_body(body: &mut BodyDataStream, pieces: mpsc::Sender<Bytes>, arrived: &Arrived) {
    while let Some(piece) = body.next().await {
        // The reader detects the error by the missing end marker.
        let Ok(piece) = piece else { return };
        arrived.0.fetch_add(piece.len() as u64, Ordering::Relaxed);
        if !piece.is_empty() && pieces.send(piece).await.is_err() {
            return;
        }
    }
    let _ = pieces.send(Bytes::new()).await;
}

/// Returns the chunks as a stream, which fails if the client disconnects: a truncated archive may look complete.
pub(super) fn chunk_stream(pieces: mpsc::Receiver<Bytes>) -> Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>> {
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

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn only_a_whole_body_is_a_file() {
        for is_whole in [true, false] {
            let mut all = vec![Ok(Bytes::from_static(b"ab")), Ok(Bytes::new()), Ok(Bytes::from_static(b"c"))];
            all.extend((!is_whole).then(|| Err(io::Error::from(io::ErrorKind::ConnectionReset))));
            let mut body = Body::from_stream(stream::iter(all)).into_data_stream();
            let (pieces, file) = mpsc::channel(1);
            let mut text = String::new();
            let arrived = Arrived::default();
            let mut file = StreamReader::new(chunk_stream(file));
            let (read, ()) = tokio::join!(file.read_to_string(&mut text), forward_body(&mut body, pieces, &arrived));
            assert_eq!((read.is_ok(), arrived.0.load(Ordering::Relaxed)), (is_whole, 3));
        }
    }
}
