//! Turns a function into the handler of a route: parses its arguments, calls it, and renders its result.
//!
//! ```text
//!  async fn put(call: Call, network: String, name: String, body: Put) -> Outcome
//!               |           '-- path parameters, in order  '-- JSON      '-- or an object, a list, or a response
//!               '-- `basalt_service::Call`; `HttpCall` for a function of this crate
//! ```
//! A function that returns [`Error::ForwardTo`] has changed nothing, and the request is forwarded to that member.

use std::collections::VecDeque;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Request};
use axum::response::Response;
use basalt_service::filter::Filter;
use basalt_service::outcome::AcceptedChange;
use basalt_service::volume::VolumeParams;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::Serialize;

use crate::api::Api;
use crate::body::parse_json;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::volume_path::VolumePath;

/// The parts of a request from which the arguments of a handler are parsed.
pub(crate) struct Input {
    call: HttpCall,
    /// Names and values of the path parameters that no argument has consumed yet.
    path_parameters: VecDeque<(String, String)>,
    body: Bytes,
}

/// A type that a handler function can take as an argument.
pub(crate) trait Argument: Sized {
    const IS_BODY: bool = false;

    fn parse(input: &mut Input) -> Result<Self, Error>;
}

impl Argument for String {
    fn parse(input: &mut Input) -> Result<Self, Error> {
        input
            .path_parameters
            .pop_front()
            .map(|(_, value)| value)
            .ok_or_else(|| Error::Internal("a path parameter is missing".into()))
    }
}

impl Argument for VolumeParams {
    fn parse(input: &mut Input) -> Result<Self, Error> {
        let mut next_parameter = || input.path_parameters.pop_front().map(|(_, value)| value).unwrap_or_default();
        Ok(VolumeParams { pool_name: next_parameter(), kind: next_parameter(), volume: next_parameter() })
    }
}

impl Argument for VolumePath {
    fn parse(input: &mut Input) -> Result<Self, Error> {
        if input.path_parameters.iter().any(|(name, _)| name == "volume") {
            VolumeParams::parse(input).map(VolumePath::Pool)
        } else {
            String::parse(input).map(VolumePath::Instance)
        }
    }
}

impl Argument for Filter {
    fn parse(input: &mut Input) -> Result<Self, Error> {
        Filter::parse(input.call.query("filter").unwrap_or_default())
    }
}

/// Implements `Argument` for the listed types of `basalt_types`, which are parsed from the JSON body.
macro_rules! bodies {
    ($($module:ident::{$($name:ident),*}),*) => {$($(
        impl Argument for basalt_types::$module::$name {
            const IS_BODY: bool = true;

            fn parse(input: &mut Input) -> Result<Self, Error> {
                parse_json(&input.body)
            }
        }
    )*)*};
}

bodies! {
    login::{ApiTokenPost, UserPost, UserReset},
    auth::{Group, GroupPut, IdentityPut, ProviderGroup, TlsPost},
    acl::{Acl, Put}, address_set::{AddressSet, Put}, backup::{Post, Rename}, certificate::{Post, Put},
    backup_target::{Post, RestorePost, StartBackupPost, VerifyPost}, balance::{Balancer, BalancerPut, Forward, ForwardPut},
    cluster::{Certificate, Group, GroupPut, MemberName, MemberPut, MemberStatePost, Put, RebalancePost, WebCertificate},
    image::{Alias, AliasPut, ExportPost, Put}, image_metadata::{ImageMetadata, Patch},
    instance::{BulkState, Put, Rebuild, Rename, SnapshotPost, SnapshotPut, StatePut}, network::{Post, Put, Rename},
    peer::{Peer}, pool::{Post}, profile::{Profile, Put}, project::{Project}, warning::{Put},
    volume::{Change, Put, SnapshotChange, SnapshotPost, SnapshotPut}, zone::{Record, RecordPut, Zone}
}

/// The result of a handler function, which can be turned into a response. `recursion` is the query parameter: with 0, a
/// list has only URLs.
pub(crate) trait Render {
    fn render(self, recursion: u8) -> Reply;
}

impl Render for Response {
    fn render(self, _: u8) -> Reply {
        Ok(self)
    }
}

impl Render for AcceptedChange {
    fn render(self, _: u8) -> Reply {
        reply::from_accepted_change(self)
    }
}

// An object, with its ETag if it has one. `reply::sync` returns a synchronous response in the sense of the LXD API: one
// that contains the result instead of an operation.
impl<T: Serialize> Render for (T, Option<String>) {
    fn render(self, _: u8) -> Reply {
        let (object, etag) = self;
        match &etag {
            Some(tag) => reply::sync_with_etag(object, tag),
            None => reply::sync(object),
        }
    }
}

// A list of objects, each with its URL.
impl<T: Serialize> Render for Vec<(String, T)> {
    fn render(self, recursion: u8) -> Reply {
        let (urls, objects): (Vec<String>, Vec<T>) = self.into_iter().unzip();
        if recursion == 0 { reply::sync(urls) } else { reply::sync(objects) }
    }
}

/// The future of a handler that has been called, or the error from parsing its arguments.
type StartedHandler = Result<BoxFuture<'static, Reply>, Error>;

/// A handler function. `Arguments` is the tuple of its argument types.
pub(crate) trait Handler<Arguments>: Send + Sync + 'static {
    const READS_BODY: bool;

    fn run(&self, input: Input) -> StartedHandler;
}

macro_rules! handlers {
    ($(($($name:ident $Type:ident),*))*) => {$(
        impl<F, Fut, C: From<HttpCall>, R: Render, $($Type: Argument),*> Handler<(C, $($Type),*)> for F
        where
            F: Fn(C, $($Type),*) -> Fut + Send + Sync + 'static,
            Fut: Future<Output = Result<R, Error>> + Send + 'static,
        {
            const READS_BODY: bool = false $(|| $Type::IS_BODY)*;

            fn run(&self, #[allow(unused_mut)] mut input: Input) -> StartedHandler {
                $(let $name = $Type::parse(&mut input)?;)*
                let recursion = input.call.recursion();
                let result = self(input.call.into(), $($name),*);
                Ok(Box::pin(result.map(move |result| result?.render(recursion))))
            }
        }
    )*};
}

// Handlers take the call and up to three further arguments. `C` is skipped, because it is the type of the call.
handlers!(() (a A) (a A, b B) (a A, b B, d D));

/// A type-erased handler. Using this one type for all routes keeps the program small, because Axum generates several
/// kilobytes of code for each type of handler that it is given.
#[derive(Clone)]
pub(crate) struct ErasedHandler {
    run_handler: Arc<dyn Fn(Input) -> StartedHandler + Send + Sync>,
    reads_body: bool,
}

impl ErasedHandler {
    pub(crate) fn new<H: Handler<T>, T>(handler: H) -> Self {
        ErasedHandler { run_handler: Arc::new(move |input| handler.run(input)), reads_body: H::READS_BODY }
    }

    async fn respond(&self, api: &Arc<Api>, request: Request) -> Reply {
        let (mut parts, body) = request.into_parts();
        let path = Path::<VecDeque<(String, String)>>::from_request_parts(&mut parts, &()).await;
        let call = HttpCall::from_request(api, Request::from_parts(parts, body)).await?;
        let caller = call.caller.clone();
        let request = call.request.clone();
        let Path(path) = path.map_err(|e| Error::invalid("path", e.body_text()))?;
        let body = if self.reads_body { request.copy_body().await? } else { Bytes::new() };
        match (self.run_handler)(Input { call, path_parameters: path, body })?.await {
            Err(Error::ForwardTo(node)) => api.forward(&caller, node, request.take()?).await,
            reply => reply,
        }
    }
}

impl axum::handler::Handler<ErasedHandler, Arc<Api>> for ErasedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, api: Arc<Api>) -> Self::Future {
        Box::pin(async move { reply::into_response(self.respond(&api, request).await) })
    }
}
