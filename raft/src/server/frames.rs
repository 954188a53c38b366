//! The follower's side of a connection on which the leader sends entries and heartbeats in the protocol of
//! [`crate::transport::frames`].
//!
//! In this module, the engine is the Raft library. `Core` holds the running engine of this member, and `Service`
//! checks the callers of the cluster's TCP port.

use std::io;
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::debug;

use super::{Service, engine_stopped_error};
use crate::core::Core;
use crate::handle::RaftCluster;
use crate::tls::peer_fingerprint;
use crate::transport::convert::encode;
use crate::transport::frames::Frames;
use crate::transport::proto::{FrameReply, Message, Refusal, frame_reply::Outcome};
use crate::transport::{MAX_UNANSWERED_MESSAGES, PeerCertificate, Progress, removed};

/// How long the leader may take to read the last answer when the connection is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl RaftCluster {
    /// Serves a connection of the cluster port whose handshake chose [`crate::tls::FRAMES_PROTOCOL`], until it ends or
    /// this member stops.
    pub async fn serve_frames(self: Arc<Self>, stream: TlsStream<TcpStream>) {
        let core = match self.core() {
            Ok(core) => core,
            Err(refusal) => {
                if let Ok(frames) = Frames::new(stream.into()) {
                    close(frames, Some(Status::failed_precondition(refusal.to_string()))).await;
                }
                return;
            }
        };
        let serve_task = core.engine_thread.spawn("raft-frames", serve(Service(self), Arc::clone(&core), stream));
        // Dropping the task closes the connection.
        if let Some(result) = core.stopping.run_until_cancelled(serve_task.join()).await
            && let Err(error) = result.map_err(io::Error::other).and_then(|result| result)
        {
            debug!(%error, "cannot serve a connection from the leader");
        }
    }
}

async fn serve(service: Service, core: Arc<Core>, mut stream: TlsStream<TcpStream>) -> io::Result<()> {
    let (socket, session) = stream.get_mut();
    let certificate = peer_fingerprint(session.peer_certificates()).map(PeerCertificate);
    // A socket wakes the runtime that registered it. So the socket is replaced by a duplicate that is registered with
    // this thread's runtime.
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    let mut frames = Frames::new(stream.into())?;
    let refusal = process_frames(&service, &core, certificate.as_ref(), &mut frames).await.err();
    close(frames, refusal).await;
    Ok(())
}

/// Passes messages to the consensus engine and sends its answers, until the engine rejects a message. If a message
/// cannot be passed to the engine, the error is the refusal to send to the leader.
async fn process_frames(
    service: &Service,
    core: &Core,
    certificate: Option<&PeerCertificate>,
    frames: &mut Frames,
) -> Result<(), Status> {
    let (requests, queue) = mpsc::channel(MAX_UNANSWERED_MESSAGES);
    let mut answers = pin!(core.raft.stream_append(ReceiverStream::new(queue)));
    // After a refusal, `requests` holds the error instead of the sender. That closes the channel, so the engine's
    // answers end after the outstanding ones.
    let mut requests = Ok(requests);
    loop {
        // Both arms are cancel-safe.
        tokio::select! {
            biased;
            answer = answers.next() => {
                let Some(answer) = answer else { return requests.map(drop) };
                let progress: Progress = answer.map_err(engine_stopped_error)?.map_err(Into::into);
                // `HigherVote` means that the sender is an outdated leader.
                if !matches!(progress, Err(openraft::raft::StreamAppendError::HigherVote(_))) {
                    core.record_leader_contact();
                }
                frames.queue(&FrameReply { outcome: Some(Outcome::Progress(encode(&progress)?)) })?;
            }
            message = frames.receive::<Message>(), if requests.is_ok() => {
                requests = requests.and_then(|requests| {
                    let (_, message) = service.authorize_message(certificate, message?)?;
                    let too_many_error = |_| Status::resource_exhausted(format!("more than {MAX_UNANSWERED_MESSAGES} messages are unanswered"));
                    requests.try_send(core.decode_append_request(message.content())?).map_err(too_many_error)?;
                    Ok(requests)
                });
            }
        }
    }
}

async fn close(mut frames: Frames, refusal: Option<Status>) {
    if let Some(status) = refusal {
        let code = status.code().into();
        let message = status.message().to_owned();
        // `removed` tells the caller that it was refused because it is no longer a member.
        let refusal = Refusal { code, message, removed: removed::is_removal_error(&status) };
        // If the refusal cannot be queued, the caller sees the connection end.
        let _ = frames.queue(&FrameReply { outcome: Some(Outcome::Refused(refusal)) });
    }
    let _ = timeout(CLOSE_TIMEOUT, frames.close()).await;
}
