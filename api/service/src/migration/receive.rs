//! Receives instances and storage volumes from another server. Their records are created in the cluster state first,
//! and then their content is transferred. In pull mode this member connects to the other server, and in push mode the
//! other server connects to this member. The client gets its response at these points:
//!
//! ```text
//!  pull   connect, create the records --> response --> content
//!  push   response with the websockets' secrets --> the other server connects, create the records --> content
//! ```

use async_trait::async_trait;
use basalt_model::{SnapshotId, VolumeId};
use basalt_port::PortError;
use basalt_port::migration::{IncomingCopy, PayloadKind, Transport};
use basalt_types::operation::Class;
use futures_util::future::BoxFuture;
use serde_json::json;

use super::{Mode, abort_transfer_on_error, open_websockets, progress_reporter, while_permitted};
use crate::call::Call;
use crate::error::Error;
use crate::identity::lease::RightsLease;
use crate::operation::{OperationHandle, OperationSpec};
use crate::outcome::{self, OperationResult, Outcome};

/// A request to receive an instance or a volume from another server.
#[async_trait]
pub(crate) trait ReceiveRequest: Send + Sync + Sized + 'static {
    /// What `create_records` passes on to `await_content` about the new or refreshed instance or volume.
    type Record: Send + 'static;

    fn payload_kind(&self) -> PayloadKind;

    fn operation_spec(&self, call: &Call) -> Result<OperationSpec, Error>;

    /// Runs the checks that need no information from the other server.
    fn check(&self, call: &Call) -> Result<(), Error>;

    /// Chooses among the snapshots that the other server offers, and creates the records in the cluster state.
    async fn create_records(
        &self,
        call: &Call,
        incoming: &mut dyn IncomingCopy,
    ) -> Result<PendingRecords<Self::Record>, Error>;

    /// Waits until the content has arrived and the owner of the instance or volume has confirmed it.
    async fn await_content(
        call: &Call,
        record: Self::Record,
        delivery: Delivery<'_>,
        handle: &OperationHandle,
    ) -> Result<(), Error>;
}

/// The future that transfers the content into the volume.
pub(crate) type Delivery<'a> = BoxFuture<'a, Result<(), PortError>>;

/// The records of an instance or volume and its snapshots, whose content has not arrived yet.
pub(crate) struct PendingRecords<R> {
    pub(crate) record: R,
    pub(crate) volume: VolumeId,
    pub(crate) snapshots: Vec<SnapshotId>,
    pub(crate) warnings: Vec<String>,
}

/// Starts the operation that receives the instance or volume.
pub(crate) async fn receive<W: ReceiveRequest>(call: Call, mode: Mode, request: W) -> Outcome {
    let operation_spec = request.operation_spec(&call)?;
    let payload_kind = request.payload_kind();
    // Through this handle, `while_permitted` aborts the transfer if the caller loses its rights.
    let rights_lease = call.rights_lease();
    match mode {
        Mode::Pull(peer) => {
            // Connect before responding: if this fails, clients try the next address of the other server.
            let mut incoming = call.ports.migrations.open(Transport::Outgoing(peer), payload_kind).await?;
            let pending_records = request.create_records(&call, &mut *incoming).await;
            let (incoming, mut pending_records) = abort_transfer_on_error(incoming, pending_records).await?;
            let warnings = std::mem::take(&mut pending_records.warnings);
            let operation = call.continue_in_operation(operation_spec, |call, handle| async move {
                transfer_content::<W>(&call, incoming, pending_records, &rights_lease, &handle).await
            });
            outcome::with_warnings(operation, warnings)
        }
        Mode::Push => {
            request.check(&call)?;
            call.continue_in_operation(OperationSpec { class: Class::Websocket, ..operation_spec }, |call, handle| {
                let transport = open_websockets(&handle);
                async move {
                    let mut call = call;
                    let mut incoming =
                        while_permitted(&rights_lease, call.ports.migrations.open(transport, payload_kind)).await?;
                    call.view = call.latest_view();
                    let pending_records = request.create_records(&call, &mut *incoming).await;
                    let (incoming, pending_records) = abort_transfer_on_error(incoming, pending_records).await?;
                    transfer_content::<W>(&call, incoming, pending_records, &rights_lease, &handle).await
                }
            })
        }
    }
}

async fn transfer_content<W: ReceiveRequest>(
    call: &Call,
    incoming: Box<dyn IncomingCopy>,
    pending_records: PendingRecords<W::Record>,
    rights_lease: &RightsLease,
    handle: &OperationHandle,
) -> OperationResult {
    let PendingRecords { record, volume, snapshots, mut warnings } = pending_records;
    let incoming_volume = incoming.receive_as(volume, snapshots, progress_reporter(handle));
    let delivery = Box::pin(while_permitted(rights_lease, incoming_volume.deliver()));
    let transfer_result = W::await_content(call, record, delivery, handle).await;
    incoming.report_result(transfer_result.as_ref().err().map(Error::to_string)).await;
    transfer_result?;
    // The returned metadata would overwrite a warning that the operation already has, so include that warning.
    warnings.extend(
        handle.current_state().metadata.and_then(|metadata| Some(metadata.get("warning")?.as_str()?.to_owned())),
    );
    let warning = (!warnings.is_empty()).then(|| ("warning".to_owned(), json!(warnings.join("; "))));
    Ok(warning.into_iter().collect())
}
