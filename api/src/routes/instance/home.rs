//! Requests that only an instance's owner can answer.

use axum::extract::Request;
use axum::response::Response;
use basalt_model::instance::Instance;
use http::Method;
use http::header::UPGRADE;

use crate::call::Call;
use crate::error::Error;

/// Returns the instance if this member owns it, otherwise its owner's response. An instance that is unknown here, or
/// has no owner yet, may just have been created or placed through another member, so the quorum is consulted before
/// either is reported.
///
/// # Errors
/// The instance does not exist, has no owner, or its owner does not respond; or a change would be lost because the root
/// file system is being replaced.
pub(super) async fn at_home(
    call: &mut Call,
    name: &str,
    request: Request,
) -> Result<Result<(Instance, Request), Response>, Error> {
    if !call.instance(name).is_ok_and(|instance| instance.placement.home().is_some()) {
        call.confirm().await?;
    }
    let instance = call.instance(name)?;
    let reads = matches!(call.method, Method::GET | Method::HEAD) && !request.headers().contains_key(UPGRADE);
    let replaces = match instance.pending.refresh {
        Some(_) => Some("refreshed"),
        None => instance.is_being_rebuilt().then_some("rebuilt"),
    };
    if let Some(replaces) = replaces.filter(|_| !reads) {
        return Err(Error::Conflict(format!("Instance {name:?} is being {replaces}: wait for that to finish")));
    }
    match instance.placement.home() {
        Some((node, _)) if node == call.me() => Ok(Ok((instance, request))),
        Some((node, _)) => call.forward(node, request).await.map(Err),
        None => Err(Error::Refused("the instance is not on a member yet".into())),
    }
}
