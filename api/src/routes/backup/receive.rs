//! Receives a backup file in the body of a request, and streams it to the restore as it arrives. The file begins with
//! an index, which describes the instance or volume that it contains.
//!
//! ```text
//!  body --> channel --> the index is read --> service: checks it, creates the record --> agent: fills the volume
//! ```

use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::BodyDataStream;
use basalt_port::backups::BackupFile;
use basalt_service::backup::progress::ReceivedBytes;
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

/// Reads the index of the backup in the body, and calls `restore` with the file. Streams the body until `restore` returns.
pub(crate) async fn receive<F, Fut>(call: &HttpCall, restore: F) -> Outcome
where
    F: FnOnce(Box<dyn BackupFile>, ReceivedBytes) -> Fut,
    Fut: Future<Output = Outcome>,
{
    let mut body = call.request.take()?.into_body().into_data_stream();
    let (chunk_sender, chunk_receiver) = mpsc::channel(QUEUED_CHUNKS);
    let received_bytes = ReceivedBytes::default();
    let restore_future = async {
        let file = StreamReader::new(chunk_stream(chunk_receiver));
        let open_result = tokio::time::timeout(INDEX_DEADLINE, call.ports.backups.open(Box::new(file))).await;
        restore(open_result.map_err(|_| Error::Timeout)??, received_bytes.clone()).await
    };
    let (outcome, ()) = tokio::join!(restore_future, forward_body(&mut body, chunk_sender, &received_bytes));
    // The body may continue after the end of the archive.
    discard(&mut body).await;
    outcome
}

/// Sends the chunks of the body to the reader, until the reader is dropped. An empty chunk marks the end.
async fn forward_body(body: &mut BodyDataStream, chunk_sender: mpsc::Sender<Bytes>, received_bytes: &ReceivedBytes) {
    while let Some(chunk) = body.next().await {
        // After a read error, no empty chunk is sent, so the reader can tell that the body is incomplete.
        let Ok(chunk) = chunk else { return };
        received_bytes.0.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        if !chunk.is_empty() && chunk_sender.send(chunk).await.is_err() {
            return;
        }
    }
    let _ = chunk_sender.send(Bytes::new()).await;
}

/// Returns the chunks as a stream, which fails if the client disconnects: a truncated archive may look complete.
pub(super) fn chunk_stream(chunks: mpsc::Receiver<Bytes>) -> Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>> {
    let read_next_chunk = |chunks: Option<mpsc::Receiver<Bytes>>| async move {
        let mut chunks = chunks?;
        match chunks.recv().await {
            Some(chunk) if chunk.is_empty() => None,
            Some(chunk) => Some((Ok(chunk), Some(chunks))),
            None => Some((Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the upload was aborted")), None)),
        }
    };
    Box::pin(stream::unfold(Some(chunks), read_next_chunk))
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
            let (sender, receiver) = mpsc::channel(1);
            let mut text = String::new();
            let received_bytes = ReceivedBytes::default();
            let mut file = StreamReader::new(chunk_stream(receiver));
            let (read, ()) =
                tokio::join!(file.read_to_string(&mut text), forward_body(&mut body, sender, &received_bytes));
            assert_eq!((read.is_ok(), received_bytes.0.load(Ordering::Relaxed)), (is_whole, 3));
        }
    }
}
