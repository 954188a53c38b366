//! Receives an instance from another server, or refreshes an earlier copy of it.
//!
//! ```text
//!  request: configuration -------.              .--> Import  --> a new instance
//!                                 >-- records --+
//!  other server: its snapshots --'              '--> Receive --> the new content of an old one
//! ```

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

/// The member that handles the request owns a new instance.
pub(crate) async fn post(call: Call, mut body: Post) -> Outcome {
    let old = if body.source.refresh { refresh::target(&call, &body)? } else { None };
    let owner = match &old {
        Some(old) => old.placement.owner().map(|(owner, _)| owner),
        None => {
            let project = call.project()?;
            Some(owner::choose(&call, &project, &new_instance::target(&call, &project)?)?)
        }
    };
    let owner = owner.ok_or_else(|| Error::Refused("the instance is not on a member yet".into()))?;
    call.on(owner)?;
    let source = &mut body.source;
    let other = Target {
        operation: std::mem::take(&mut source.operation),
        certificate: std::mem::take(&mut source.certificate),
        secrets: std::mem::take(&mut source.secrets),
    };
    let mode = Mode::of(&call, &source.mode, other)?;
    let wanted = ReceiveRequest::of(&call, old, body)?;
    receive::receive(call, mode, wanted).await
}
