//! Sends storage volumes to a server outside this cluster, and receives them from such a server.
//!
//! A `Target` identifies the other server's operation, whether that server sends or receives: it has the operation's
//! URL, the server's certificate and the secrets of the websockets. `Mode` says which side opens the connection.

mod request;

use basalt_model::pool::Pool;
use basalt_model::volume::{CustomVolume, Volume};
use basalt_types::volume::{Post, Target};

use super::{VolumeParams, find};
use crate::call::Call;
use crate::error::Error;
use crate::migration::{self, Mode, receive};
use crate::outcome::Outcome;
use request::ReceiveRequest;

/// Sends a volume or one of its snapshots. Only its owner can do that, so any other member forwards the whole request.
pub(crate) async fn send(
    mut call: Call,
    params: &VolumeParams,
    snapshot: Option<&str>,
    without_snapshots: bool,
    target: Option<Target>,
) -> Outcome {
    let volume = find::custom_volume_or_forward(&mut call, params).await?;
    find::check_local(&call, &volume)?;
    migration::send(&call, Volume::custom(&call.view, &volume), snapshot, without_snapshots, target)
}

/// Receives a volume from another server, or refreshes an earlier copy.
pub(crate) async fn receive(call: Call, pool: &Pool, mut body: Post) -> Outcome {
    let earlier_copy = if body.source.refresh { find_earlier_copy(&call, pool, &body.name)? } else { None };
    if let Some(earlier_copy) =
        earlier_copy.as_ref().filter(|earlier_copy| earlier_copy.owner != call.local_member_id())
    {
        // The request is forwarded to the owner of the earlier copy.
        return Err(Error::ForwardTo(earlier_copy.owner));
    }
    let source = &mut body.source;
    let sender = Target {
        operation: std::mem::take(&mut source.operation),
        certificate: std::mem::take(&mut source.certificate),
        secrets: std::mem::take(&mut source.secrets),
    };
    let mode = Mode::parse(&call, &source.mode, sender)?;
    let request = ReceiveRequest::from_post(earlier_copy, pool, body)?;
    receive::receive(call, mode, request).await
}

/// Returns the existing volume `name` that a refresh will update, or `None` if the refresh has to create the volume.
fn find_earlier_copy(call: &Call, pool: &Pool, name: &str) -> Result<Option<CustomVolume>, Error> {
    let project = call.project()?;
    let requested_member = call.target();
    match find::by_name(&call.view, &pool.name, &project, name, requested_member) {
        Ok(volume) => Ok(Some(volume.clone())),
        Err(Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
