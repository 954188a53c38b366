//! Instances and storage volumes that another server sends: their records first, then their content.
//!
//! ```text
//!  pull   connect, make the records --> response --> content
//!  push   response with secrets --> the other server connects, make the records --> content
//! ```

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_port::PortError;
use basalt_port::migration::{Incoming, PayloadKind, Transport};
use basalt_types::operation::Class;
use futures_util::future::BoxFuture;
use serde_json::json;

use super::{Mode, await_connection, or_refuse, reporter, while_permitted};
use crate::call::Call;
use crate::error::Error;
use crate::identity::lease::Lease;
use crate::operation::{Handle, New};
use crate::outcome::{self, Metadata, Outcome};

/// A request to receive an instance or a volume from another server.
#[async_trait]
pub(crate) trait ReceiveRequest: Send + Sync + Sized + 'static {
    /// State of the new or refreshed object while its content is transferred.
    type Record: Send + 'static;

    fn payload_kind(&self) -> PayloadKind;

    fn operation(&self, call: &Call) -> Result<New, Error>;

    /// Runs the checks that need no information from the other server.
    fn check(&self, call: &Call) -> Result<(), Error>;

    /// Chooses among the snapshots that the other server has, and makes the records.
    async fn begin(&self, call: &Call, incoming: &mut dyn Incoming) -> Result<Begun<Self::Record>, Error>;

    /// Waits for the content, and until its owner has confirmed it.
    async fn finish(call: &Call, record: Self::Record, delivery: Delivery<'_>, handle: &Handle) -> Result<(), Error>;
}

/// The content in transit.
pub(crate) type Delivery<'a> = BoxFuture<'a, Result<(), PortError>>;

/// Records that wait for their content.
pub(crate) struct Begun<R> {
    pub(crate) record: R,
    pub(crate) volume: VolumeId,
    pub(crate) snapshots: Vec<SnapshotId>,
    pub(crate) warnings: Vec<String>,
}

/// Starts the operation that receives the instance or volume.
pub(crate) async fn receive<W: ReceiveRequest>(call: Call, mode: Mode, wanted: W) -> Outcome {
    let new = wanted.operation(&call)?;
    let payload_kind = wanted.payload_kind();
    let lease = call.lease();
    match mode {
        Mode::Pull(peer) => {
            // Connect before responding: if this fails, clients try the next address of the other server.
            let mut incoming = call.ports.migrations.open(Transport::Dialled(peer), payload_kind).await?;
            let begun = wanted.begin(&call, &mut *incoming).await;
            let (incoming, mut begun) = or_refuse(incoming, begun).await?;
            let warnings = std::mem::take(&mut begun.warnings);
            let started = call
                .start(new, |call, handle| async move { finish::<W>(&call, incoming, begun, &lease, &handle).await });
            outcome::warned(started, warnings)
        }
        Mode::Push => {
            wanted.check(&call)?;
            call.start(New { class: Class::Websocket, ..new }, |call, handle| {
                let way = await_connection(&handle);
                async move {
                    let mut call = call;
                    let mut incoming = while_permitted(&lease, call.ports.migrations.open(way, payload_kind)).await?;
                    call.view = call.latest();
                    let begun = wanted.begin(&call, &mut *incoming).await;
                    let (incoming, begun) = or_refuse(incoming, begun).await?;
                    finish::<W>(&call, incoming, begun, &lease, &handle).await
                }
            })
        }
    }
}

async fn finish<W: ReceiveRequest>(
    call: &Call,
    incoming: Box<dyn Incoming>,
    begun: Begun<W::Record>,
    lease: &Lease,
    handle: &Handle,
) -> Metadata {
    let Begun { record, volume, snapshots, mut warnings } = begun;
    let incoming_volume = incoming.bring(volume, snapshots, reporter(handle));
    let delivery = Box::pin(while_permitted(lease, incoming_volume.deliver()));
    let committed = W::finish(call, record, delivery, handle).await;
    incoming.end(committed.as_ref().err().map(Error::to_string)).await;
    committed?;
    // The result would overwrite a warning that the operation already has, so include that warning.
    warnings
        .extend(handle.snapshot().metadata.and_then(|metadata| Some(metadata.get("warning")?.as_str()?.to_owned())));
    let warning = (!warnings.is_empty()).then(|| ("warning".to_owned(), json!(warnings.join("; "))));
    Ok(warning.into_iter().collect())
}
