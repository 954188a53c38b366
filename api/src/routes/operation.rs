//! Routes of `/1.0/operations`: the background operations of all members, and unredeemed tokens for joining the cluster
//! or adding a client certificate, which the API presents as operations.
//!
//! A stream of an operation is a websocket, such as the standard input of a command. The client that has started the
//! operation gets a secret for each stream, and presents it in the query parameter `secret`.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::extract::ws::WebSocketUpgrade;
use basalt_model::identity::Token;
use basalt_model::{NodeId, TokenId};
use basalt_port::clock;
use basalt_service::load::redact_operation;
use basalt_service::members::parse_response_metadata;
use basalt_service::operation::{OperationHandle, member_of_id};
use basalt_service::token_operation::{revoke, token_operation};
use basalt_types::operation::Operation;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/1.0/operations",
            Access::Trusted,
            Need::View,
            list,
            "Operations by status: URLs, or objects with `recursion`.",
        )
        .served_on_unix_socket_without_cluster()
        .in_project()
        .with_parameters(&[Parameter::AllProjects, Parameter::Recursion])
        .returns::<BTreeMap<String, Vec<Value>>>(),
        Route::get("/1.0/operations/{id}", Access::Trusted, Need::View, get, "An operation.")
            .served_on_unix_socket_without_cluster()
            .returns::<Operation>(),
        Route::delete("/1.0/operations/{id}", Access::Trusted, Need::StartAndStop, delete, "Cancels an operation.")
            .works_without_quorum()
            .served_on_unix_socket_without_cluster()
            .returns_nothing(),
        Route::get("/1.0/operations/{id}/wait", Access::Public, Need::Nothing, wait, "Waits for an operation to end.")
            .served_on_unix_socket_without_cluster()
            .with_parameters(&[Parameter::Timeout, Parameter::Secret])
            .returns::<Operation>(),
        Route::get(
            "/1.0/operations/{id}/websocket",
            Access::Public,
            Need::Nothing,
            websocket,
            "A stream of an operation.",
        )
        .served_on_unix_socket_without_cluster()
        .with_parameters(&[Parameter::Secret])
        .upgrades_to_protocol("a websocket"),
    ]
}

/// Maximum size of a message on a stream, in bytes.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// Lists operations by status; `recursion=1` returns objects.
async fn list(call: HttpCall) -> Reply {
    let projects = call.listed_projects()?;
    let mut operations: Vec<Operation> = call
        .tasks
        .operations
        .list()
        .into_iter()
        .filter(|(project, _)| match project {
            Some(project) => projects.contains(project),
            None => call.caller.has_full_access(),
        })
        .map(|(_, operation)| operation)
        .collect();
    // If another member sent the request, the response covers only this member.
    if !call.caller.is_from_member {
        if call.caller.has_full_access() {
            operations.extend(
                call.view
                    .tokens
                    .values()
                    .filter(|t| !t.has_expired(clock::now()))
                    .map(|t| token_operation(&call, t, None)),
            );
        }
        operations.extend(list_on_other_members(&call).await?);
    }
    operations.sort_by(|a, b| a.created_at.cmp(&b.created_at));
    let mut by_status: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for operation in operations {
        let operation = redact_operation(&call.caller, operation);
        let value = match call.recursion() {
            0 => json!(format!("/1.0/operations/{}", operation.id)),
            _ => json!(operation),
        };
        by_status.entry(operation.status.to_ascii_lowercase()).or_default().push(value);
    }
    reply::sync(by_status)
}

/// Returns the operations of the other members that can be reached.
async fn list_on_other_members(call: &HttpCall) -> Result<Vec<Operation>, Error> {
    let project_parameter = match (call.flag("all-projects"), call.query("project")) {
        (true, _) => "&all-projects=true".to_owned(),
        (false, Some(_)) => format!("&project={}", call.project()?),
        (false, None) => String::new(),
    };
    let path = format!("/1.0/operations?recursion=1{project_parameter}");
    let responses = call
        .query_other_members(|_| Some(path.clone()), parse_response_metadata::<BTreeMap<String, Vec<Operation>>>)
        .await;
    Ok(responses.into_iter().flat_map(BTreeMap::into_values).flatten().collect())
}

/// Location of an operation.
enum OperationLocation {
    Local(OperationHandle),
    Token(Token),
    OnMember(NodeId),
}

fn locate_operation(call: &HttpCall, id: &str) -> Result<OperationLocation, Error> {
    let not_found_error = || Error::NotFound("Operation".into());
    let id = Uuid::parse_str(id).map_err(|_| not_found_error())?;
    if let Some(handle) = call.tasks.operations.get(id) {
        // A caller that knows an operation's secret may wait for it and use its streams. Other callers must have access
        // to its project.
        let is_visible = match handle.project() {
            Some(project) => call.caller.is_trusted() && call.caller.is_allowed_in(project),
            None => call.caller.rights.has_on_server(Need::View) || is_started_by_caller(call, &handle),
        };
        let knows_secret = call.query("secret").is_some_and(|s| handle.accepts_secret(s));
        // Such a caller is let through even with a wrong secret. `wait` and `websocket` check the secret and refuse it.
        let is_untrusted_with_secret = call.query("secret").is_some() && !call.caller.is_trusted();
        return if is_visible || knows_secret || is_untrusted_with_secret {
            Ok(OperationLocation::Local(handle))
        } else {
            Err(not_found_error())
        };
    }
    if let Some(token) = call.view.tokens.get(&TokenId(id)).filter(|t| !t.has_expired(clock::now())) {
        return if call.caller.has_full_access() {
            Ok(OperationLocation::Token(token.clone()))
        } else {
            Err(not_found_error())
        };
    }
    match member_of_id(id).filter(|node| *node != call.local_member_id() && call.view.members.contains_key(node)) {
        Some(node) if !call.caller.is_from_member => Ok(OperationLocation::OnMember(node)),
        Some(_) | None => Err(not_found_error()),
    }
}

fn is_started_by_caller(call: &HttpCall, handle: &OperationHandle) -> bool {
    call.caller.is_trusted() && handle.requestor().is_some_and(|requestor| call.caller.is_requestor(requestor))
}

async fn get(call: HttpCall, id: String) -> Reply {
    match locate_operation(&call, &id)? {
        OperationLocation::Local(handle) => reply::sync(redact_operation(&call.caller, handle.current_state())),
        OperationLocation::Token(token) => reply::sync(token_operation(&call, &token, None)),
        OperationLocation::OnMember(node) => call.forward_to_operation(node).await,
    }
}

/// Waits for an operation to end or for the timeout, and returns the operation even if it failed: scripts read the
/// result from it.
async fn wait(call: HttpCall, id: String) -> Reply {
    if !call.caller.is_trusted() && call.query("secret").is_none() {
        return Err(Error::NotTrusted);
    }
    let handle = match locate_operation(&call, &id)? {
        OperationLocation::Local(handle) => handle,
        OperationLocation::Token(token) => return reply::sync(token_operation(&call, &token, None)),
        OperationLocation::OnMember(node) => return call.forward_to_operation(node).await,
    };
    if !call.caller.is_trusted() && !call.query("secret").is_some_and(|s| handle.accepts_secret(s)) {
        return Err(Error::NotTrusted);
    }
    // A negative timeout means no time limit.
    let seconds = match call.query("timeout").map(str::parse::<i64>) {
        None => -1,
        Some(Ok(seconds)) => seconds,
        Some(Err(_)) => return Err(Error::invalid("timeout", "must be a whole number of seconds")),
    };
    let final_state = match u64::try_from(seconds) {
        Err(_) => Some(handle.wait_until_done().await),
        Ok(seconds) => tokio::time::timeout(Duration::from_secs(seconds), handle.wait_until_done()).await.ok(),
    };
    reply::sync(redact_operation(&call.caller, final_state.unwrap_or_else(|| handle.current_state())))
}

async fn delete(call: HttpCall, id: String) -> Reply {
    match locate_operation(&call, &id)? {
        OperationLocation::Local(handle) => {
            let may_edit = handle
                .project()
                .map_or(call.caller.has_full_access(), |project| call.caller.has_right(Need::Edit, project));
            if !may_edit && !is_started_by_caller(&call, &handle) {
                return Err(call.caller.missing_right_error(Need::Edit, handle.project()));
            }
            handle.cancel()?;
            call.publish_event("operation-cancelled", format!("/1.0/operations/{id}"), handle.project());
            reply::empty()
        }
        OperationLocation::Token(token) => reply::from_accepted_change(revoke(&call, &token).await?),
        // This error forwards the request to the member that runs the operation.
        OperationLocation::OnMember(node) => Err(Error::ForwardTo(node)),
    }
}

/// Attaches to the stream that the secret selects.
async fn websocket(call: HttpCall, id: String) -> Reply {
    let secret = call.query("secret").ok_or_else(|| Error::invalid("secret", "is missing"))?;
    let handle = match locate_operation(&call, &id)? {
        OperationLocation::Local(handle) => handle,
        OperationLocation::Token(_) => return Err(Error::Refused("a token has no stream".into())),
        OperationLocation::OnMember(node) => return Err(Error::ForwardTo(node)),
    };
    // If the operation has a stream owner, only that client may attach, even if others know the secret.
    if !handle.stream_owner().is_none_or(|requestor| call.caller.is_requestor(requestor)) {
        return Err(Error::NotTrusted);
    }
    if !handle.accepts_secret(secret) {
        return Err(if call.caller.is_trusted() && handle.current_state().is_final() {
            Error::Refused("the operation has ended".into())
        } else {
            Error::NotTrusted
        });
    }
    let (mut parts, _) = call.request.take()?.into_parts();
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &())
        .await
        .map_err(|e| Error::invalid("websocket", e.body_text()))?
        // noVNC may request this subprotocol, and browsers close the socket unless the server selects it.
        .protocols(["binary"]);
    // The secret is redeemed after the upgrade check: a request that is not a WebSocket must not use it up.
    let socket_sender = handle.redeem_socket_secret(secret).ok_or(Error::NotTrusted)?;
    // If the operation has ended meanwhile, the socket is closed, from which the client learns of the end.
    Ok(upgrade
        .max_message_size(MAX_MESSAGE_BYTES)
        .max_frame_size(MAX_MESSAGE_BYTES)
        .on_upgrade(|socket| socket_sender.send(socket)))
}
