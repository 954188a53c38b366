//! Instances and storage volumes that another server sends: their records first, then their content.
//!
//! ```text
//!  pull   connect, make the records --> response --> content
//!  push   response with secrets --> the other server connects, make the records --> content
//! ```

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_port::PortError;
use basalt_port::migration::{Incoming, PayloadKind, Way};
use basalt_service::operation::{Handle, New};
use basalt_types::operation::Class;
use futures_util::future::BoxFuture;
use serde_json::{Map, Value, json};

use super::{Mode, awaited, or_refuse, permitted, telling};
use crate::auth::Lease;
use crate::call::Call;
use crate::error::Error;
use crate::reply::{self, Reply};

/// What a request wants from another server.
#[async_trait]
pub(in crate::routes) trait Wanted: Send + Sync + Sized + 'static {
    /// What is known of the new or refreshed object while its content comes.
    type Record: Send + 'static;

    fn payload_kind(&self) -> PayloadKind;

    fn operation(&self, call: &Call) -> Result<New, Error>;

    /// Checks what can be checked before the other server says anything.
    fn check(&self, call: &Call) -> Result<(), Error>;

    /// Chooses among the snapshots that the other server has, and makes the records.
    async fn begin(&self, call: &Call, incoming: &mut dyn Incoming) -> Result<Begun<Self::Record>, Error>;

    /// Waits for the content, and until its owner has confirmed it.
    async fn finish(call: &Call, record: Self::Record, delivery: Delivery<'_>, handle: &Handle) -> Result<(), Error>;
}

/// The content in transit.
pub(in crate::routes) type Delivery<'a> = BoxFuture<'a, Result<(), PortError>>;

/// Records that wait for their content.
pub(in crate::routes) struct Begun<R> {
    pub(in crate::routes) record: R,
    pub(in crate::routes) volume: VolumeId,
    pub(in crate::routes) snapshots: Vec<SnapshotId>,
    pub(in crate::routes) warnings: Vec<String>,
}

/// Starts the operation that receives what is wanted.
pub(in crate::routes) async fn receive<W: Wanted>(call: Call, mode: Mode, wanted: W) -> Reply {
    let (new, payload_kind) = (wanted.operation(&call)?, wanted.payload_kind());
    let (api, lease) = (call.api.clone(), call.lease());
    match mode {
        Mode::Pull(peer) => {
            // Before the response: if this fails, clients try the next address of the other server.
            let mut incoming = api.ports.migrations.open(Way::Dialled(peer), payload_kind).await?;
            let begun = wanted.begin(&call, &mut *incoming).await;
            let (incoming, mut begun) = or_refuse(incoming, begun).await?;
            let warnings = std::mem::take(&mut begun.warnings);
            let started = api.start_operation(new, |handle| async move {
                finish::<W>(&call, incoming, begun, (&lease, &handle)).await
            });
            reply::warned(reply::operation(&started), warnings)
        }
        Mode::Push => {
            wanted.check(&call)?;
            let started = api.start_operation(New { class: Class::Websocket, ..new }, |handle| {
                let way = awaited(&handle);
                async move {
                    let mut call = call;
                    let mut incoming = permitted(&lease, call.api.ports.migrations.open(way, payload_kind)).await?;
                    call.view = call.api.view();
                    let begun = wanted.begin(&call, &mut *incoming).await;
                    let (incoming, begun) = or_refuse(incoming, begun).await?;
                    finish::<W>(&call, incoming, begun, (&lease, &handle)).await
                }
            });
            reply::operation(&started)
        }
    }
}

async fn finish<W: Wanted>(
    call: &Call,
    incoming: Box<dyn Incoming>,
    begun: Begun<W::Record>,
    (lease, handle): (&Lease, &Handle),
) -> Result<Map<String, Value>, Error> {
    let Begun { record, volume, snapshots, warnings } = begun;
    let incoming_volume = incoming.bring(volume, snapshots, telling(handle));
    let delivery = Box::pin(permitted(lease, incoming_volume.deliver()));
    W::finish(call, record, delivery, handle).await?;
    let warning = (!warnings.is_empty()).then(|| ("warning".to_owned(), json!(warnings.join("; "))));
    Ok(warning.into_iter().collect())
}
