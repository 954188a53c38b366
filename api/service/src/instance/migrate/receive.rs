//! Receives an instance from another server, or refreshes an earlier copy of it.
//!
//! The request provides the instance's configuration, and the other server provides its list of snapshots. Both go into
//! one command: `Import` for a new instance, or `RefreshFromExternal` for an existing copy.

mod request;

use basalt_types::instance::Post;
use basalt_types::volume::Target;

use crate::call::Call;
use crate::error::Error;
use crate::instance::import::owner;
use crate::instance::{new_instance, refresh};
use crate::migration::{Mode, receive};
use crate::outcome::Outcome;
use request::ReceiveRequest;

/// Handles a request to receive an instance. The request is forwarded to the owner of the copy to refresh, or to the
/// member chosen for a new instance.
pub(crate) async fn post(call: Call, mut body: Post) -> Outcome {
    let refreshed_copy = if body.source.refresh { refresh::find_copy_to_refresh(&call, &body)? } else { None };
    let owner = match &refreshed_copy {
        Some(refreshed_copy) => refreshed_copy.placement.owner().map(|(owner, _)| owner),
        None => {
            let project = call.project()?;
            // The member or group in the request's `?target=`, if the project allows it.
            let requested_placement = new_instance::allowed_placement_target(&call, &project)?;
            Some(owner::choose(&call, &project, &requested_placement)?)
        }
    };
    let owner = owner.ok_or_else(|| Error::Refused("the instance is not on a member yet".into()))?;
    call.forward_unless_local(owner)?;
    let source = &mut body.source;
    // `Target` is the API's type for the other end of a migration, which here is the sending server.
    let source_server = Target {
        operation: std::mem::take(&mut source.operation),
        certificate: std::mem::take(&mut source.certificate),
        secrets: std::mem::take(&mut source.secrets),
    };
    // The mode says whether this member connects to the other server, or waits for a connection.
    let mode = Mode::parse(&call, &source.mode, source_server)?;
    let receive_request = ReceiveRequest::parse(&call, refreshed_copy, body)?;
    receive::receive(call, mode, receive_request).await
}
