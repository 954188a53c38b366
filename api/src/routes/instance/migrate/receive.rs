//! `POST /1.0/instances` with `source.type=migration`: takes an instance from another server, or brings an earlier copy of
//! it up to date.
//!
//! ```text
//!  request: configuration -------.              .--> Import  --> a new instance
//!                                 >-- records --+
//!  other server: its snapshots --'              '--> Receive --> the new content of an old one
//! ```

mod wanted;

use axum::extract::Request;
use basalt_types::instance::Post;
use basalt_types::volume::Target;

use self::wanted::Wanted;
use crate::call::Call;
use crate::error::Error;
use crate::reply::Reply;
use crate::routes::instance::import::home;
use crate::routes::instance::{new_instance, refresh};
use crate::routes::migration::{self, Mode};

/// The member that handles the request owns a new instance, so the whole request is forwarded if that should be another
/// member.
pub(in crate::routes::instance) async fn post(call: Call, request: Request, mut body: Post) -> Reply {
    let old = if body.source.refresh { refresh::target(&call, &body)? } else { None };
    let home = match &old {
        Some(old) => old.placement.home().map(|(home, _)| home),
        None => {
            let project = call.project()?;
            Some(home::choose(&call, &project, &new_instance::target(&call, &project)?)?)
        }
    };
    let home = home.ok_or_else(|| Error::Refused("the instance is not on a member yet".into()))?;
    if home != call.me() {
        return call.forward(home, request).await;
    }
    let source = &mut body.source;
    let other = Target {
        operation: std::mem::take(&mut source.operation),
        certificate: std::mem::take(&mut source.certificate),
        secrets: std::mem::take(&mut source.secrets),
    };
    let mode = Mode::of(&call, &source.mode, other)?;
    let wanted = Wanted::of(&call, old, body)?;
    migration::receive::receive(call, mode, wanted).await
}
