//! Receives a backup file in the body of a request, and hands it on as it arrives.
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

/// Pieces of the body that wait for their reader.
const DEPTH: usize = 8;

/// The index is at the beginning of the file.
pub(super) const INDEX_DEADLINE: Duration = Duration::from_secs(60);

/// Reads the index of the backup in the body, and calls `work` with it. The body is read on until that has returned.
pub(crate) async fn receive<F, Fut>(call: &HttpCall, work: F) -> Outcome
where
    F: FnOnce(Box<dyn BackupFile>, Arrived) -> Fut,
    Fut: Future<Output = Outcome>,
{
    let mut body = call.request.take()?.into_body().into_data_stream();
    let (pieces, file) = mpsc::channel(DEPTH);
    let arrived = Arrived::default();
    let used = async {
        let file = StreamReader::new(whole(file));
        let opened = tokio::time::timeout(INDEX_DEADLINE, call.ports.backups.open(Box::new(file))).await;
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
pub(super) fn whole(pieces: mpsc::Receiver<Bytes>) -> Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>> {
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
            let mut file = StreamReader::new(whole(file));
            let (read, ()) = tokio::join!(file.read_to_string(&mut text), pass(&mut body, pieces, &arrived));
            assert_eq!((read.is_ok(), arrived.0.load(Ordering::Relaxed)), (is_whole, 3));
        }
    }
}
