//! Operations of all members, and tokens, which clients see as operations.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::extract::ws::WebSocketUpgrade;
use basalt_model::identity::Token;
use basalt_model::{NodeId, TokenId};
use basalt_port::clock;
use basalt_service::load::shown_operation;
use basalt_service::members::metadata;
use basalt_service::operation::{Handle, owner};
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
            Access::Projects,
            Need::View,
            list,
            "Operations by status: URLs, or objects with `recursion`.",
        )
        .while_joining()
        .in_project()
        .with(&[Parameter::AllProjects, Parameter::Recursion])
        .returns::<BTreeMap<String, Vec<Value>>>(),
        Route::get("/1.0/operations/{id}", Access::Projects, Need::View, get, "An operation.")
            .while_joining()
            .returns::<Operation>(),
        Route::delete("/1.0/operations/{id}", Access::Projects, Need::Power, delete, "Cancels an operation.")
            .local()
            .while_joining()
            .returns_nothing(),
        Route::get("/1.0/operations/{id}/wait", Access::Public, Need::Nothing, wait, "Waits for an operation to end.")
            .while_joining()
            .with(&[Parameter::Timeout, Parameter::Secret])
            .returns::<Operation>(),
        Route::get(
            "/1.0/operations/{id}/websocket",
            Access::Public,
            Need::Nothing,
            websocket,
            "A stream of an operation.",
        )
        .while_joining()
        .with(&[Parameter::Secret])
        .upgrades("a websocket"),
    ]
}

/// Maximum size of a message on a stream, in bytes.
const MAX_MESSAGE: usize = 16 << 20;

/// Lists operations by status; `recursion=1` returns objects.
async fn list(call: HttpCall) -> Reply {
    let projects = call.projects()?;
    let mut all: Vec<Operation> = call
        .tasks
        .operations
        .list()
        .into_iter()
        .filter(|(project, _)| match project {
            Some(project) => projects.contains(project),
            None => call.who.has_full_access(),
        })
        .map(|(_, operation)| operation)
        .collect();
    if !call.who.from_member {
        if call.who.has_full_access() {
            all.extend(
                call.view.tokens.values().filter(|t| !t.expired(clock::now())).map(|t| token_operation(&call, t, None)),
            );
        }
        all.extend(of_others(&call).await?);
    }
    all.sort_by(|a, b| a.created_at.cmp(&b.created_at));
    let mut by_status: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for operation in all {
        let operation = shown_operation(&call.who, operation);
        let value = match call.recursion() {
            0 => json!(format!("/1.0/operations/{}", operation.id)),
            _ => json!(operation),
        };
        by_status.entry(operation.status.to_ascii_lowercase()).or_default().push(value);
    }
    reply::sync(by_status)
}

/// Returns the operations of the other members that can be reached.
async fn of_others(call: &HttpCall) -> Result<Vec<Operation>, Error> {
    let scope = match (call.flag("all-projects"), call.query("project")) {
        (true, _) => "&all-projects=true".to_owned(),
        (false, Some(_)) => format!("&project={}", call.project()?),
        (false, None) => String::new(),
    };
    let path = format!("/1.0/operations?recursion=1{scope}");
    let answers = call.ask_other_members(|_| Some(path.clone()), metadata::<BTreeMap<String, Vec<Operation>>>).await;
    Ok(answers.into_iter().flat_map(BTreeMap::into_values).flatten().collect())
}

/// Location of an operation.
enum Found {
    Here(Handle),
    Token(Token),
    At(NodeId),
}

fn find(call: &HttpCall, id: &str) -> Result<Found, Error> {
    let missing = || Error::NotFound("Operation".into());
    let id = Uuid::parse_str(id).map_err(|_| missing())?;
    if let Some(handle) = call.tasks.operations.get(id) {
        // Any caller that knows the secret may use streams and waits; others must see the project.
        let seen = match handle.project() {
            Some(project) => call.who.trusted() && call.who.sees(project),
            None => call.who.rights.on_server(Need::View) || started_by_caller(call, &handle),
        };
        let secret = call.query("secret").is_some_and(|s| handle.knows(s));
        let bears_secret = call.query("secret").is_some() && !call.who.trusted();
        return if seen || secret || bears_secret { Ok(Found::Here(handle)) } else { Err(missing()) };
    }
    if let Some(token) = call.view.tokens.get(&TokenId(id)).filter(|t| !t.expired(clock::now())) {
        return if call.who.has_full_access() { Ok(Found::Token(token.clone())) } else { Err(missing()) };
    }
    match owner(id).filter(|node| *node != call.me() && call.view.members.contains_key(node)) {
        Some(node) if !call.who.from_member => Ok(Found::At(node)),
        Some(_) | None => Err(missing()),
    }
}

fn started_by_caller(call: &HttpCall, handle: &Handle) -> bool {
    call.who.trusted() && handle.requestor().is_some_and(|requestor| call.who.is(requestor))
}

async fn get(call: HttpCall, id: String) -> Reply {
    match find(&call, &id)? {
        Found::Here(handle) => reply::sync(shown_operation(&call.who, handle.snapshot())),
        Found::Token(token) => reply::sync(token_operation(&call, &token, None)),
        Found::At(node) => call.forward_to_operation(node).await,
    }
}

/// Returns the final operation, whether it succeeded or failed: scripts read the result from it.
async fn wait(call: HttpCall, id: String) -> Reply {
    if !call.who.trusted() && call.query("secret").is_none() {
        return Err(Error::NotTrusted);
    }
    let handle = match find(&call, &id)? {
        Found::Here(handle) => handle,
        Found::Token(token) => return reply::sync(token_operation(&call, &token, None)),
        Found::At(node) => return call.forward_to_operation(node).await,
    };
    if !call.who.trusted() && !call.query("secret").is_some_and(|s| handle.knows(s)) {
        return Err(Error::NotTrusted);
    }
    let seconds = match call.query("timeout").map(str::parse::<i64>) {
        None => -1,
        Some(Ok(seconds)) => seconds,
        Some(Err(_)) => return Err(Error::invalid("timeout", "must be a whole number of seconds")),
    };
    let ended = match u64::try_from(seconds) {
        Err(_) => Some(handle.wait_until_done().await),
        Ok(seconds) => tokio::time::timeout(Duration::from_secs(seconds), handle.wait_until_done()).await.ok(),
    };
    reply::sync(shown_operation(&call.who, ended.unwrap_or_else(|| handle.snapshot())))
}

async fn delete(call: HttpCall, id: String) -> Reply {
    match find(&call, &id)? {
        Found::Here(handle) => {
            let edits =
                handle.project().map_or(call.who.has_full_access(), |project| call.who.may(Need::Edit, project));
            if !edits && !started_by_caller(&call, &handle) {
                return Err(call.who.lacks(Need::Edit, handle.project()));
            }
            handle.cancel()?;
            call.publish_event("operation-cancelled", format!("/1.0/operations/{id}"), handle.project());
            reply::empty()
        }
        Found::Token(token) => reply::done(revoke(&call, &token).await?),
        Found::At(node) => Err(Error::Elsewhere(node)),
    }
}

/// Attaches to the stream that the secret selects.
async fn websocket(call: HttpCall, id: String) -> Reply {
    let secret = call.query("secret").ok_or_else(|| Error::invalid("secret", "is missing"))?;
    let handle = match find(&call, &id)? {
        Found::Here(handle) => handle,
        Found::Token(_) => return Err(Error::Refused("a token has no stream".into())),
        Found::At(node) => return Err(Error::Elsewhere(node)),
    };
    if !handle.owner().is_none_or(|owner| call.who.is(owner)) {
        return Err(Error::NotTrusted);
    }
    if !handle.knows(secret) {
        return Err(if call.who.trusted() && handle.snapshot().is_final() {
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
    // Redeemed only now: a request that is not a WebSocket must not use up the secret.
    let waiting = handle.attach(secret).ok_or(Error::NotTrusted)?;
    // If the operation has ended meanwhile, the client learns it from the end of the socket.
    Ok(upgrade.max_message_size(MAX_MESSAGE).max_frame_size(MAX_MESSAGE).on_upgrade(|socket| waiting.give(socket)))
}
