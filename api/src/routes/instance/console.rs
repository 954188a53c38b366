//! Instance consoles: the text console with its log, and the screen of VMs. Sessions run on the instance's owner.

use std::path::PathBuf;

use basalt_model::instance::Instance;
use basalt_service::instance::owner::require_running;
use basalt_service::operation::OperationSpec;
use basalt_types::instance::Console;
use basalt_types::operation::{Class, Operation};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::exec::terminal_size;
use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, OCTET_STREAM, Parameter, Route};
use crate::stream::console::{self, Kind};
use crate::stream::screen;

/// Media type of screenshots.
const PNG: &str = "image/png";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/{name}/console",
            Access::Trusted,
            Need::Console,
            get,
            "Log of the text console; with `type=vga`, a screenshot of a virtual machine.",
        )
        .with_parameters(&[Parameter::ConsoleType])
        .returns_raw(OCTET_STREAM)
        .returns_raw(PNG),
        Route::post(
            "/{name}/console",
            Access::Trusted,
            Need::Console,
            post,
            "Attaches to a console. For `vga` (SPICE) and `vnc` (RFB), each viewer connection needs a websocket \
             with the secret `0`.",
        )
        .works_without_quorum()
        .takes_json::<Console>()
        .starts_operation(),
        Route::delete("/{name}/console", Access::Trusted, Need::Console, clear_log, "Clears the console log.")
            .works_without_quorum()
            .returns_nothing(),
    ]
}

async fn get(mut call: HttpCall, name: String) -> Reply {
    let kind = Kind::parse(call.query("type").unwrap_or_default())?;
    let instance = call.find_instance_or_forward(&name).await?;
    let guests = &call.ports.guests;
    let response = match kind {
        Kind::Text => reply::raw(OCTET_STREAM, guests.console_log(instance.id).await?),
        Kind::Screen(_) => reply::raw(PNG, guests.screenshot(instance.id).await?),
    };
    call.publish_instance_event("instance-console-retrieved", &instance);
    Ok(response)
}

async fn post(mut call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    let body: Console = call.read_json_body().await?;
    let kind = Kind::parse(&body.kind)?;
    require_running(&mut call, &name, &instance).await?;
    let operation = match kind {
        Kind::Text => {
            let session_ended = call.api.consoles.reserve_for_session(instance.id, kind, body.force)?;
            start_text_session(&call, &instance, terminal_size(body.width, body.height), session_ended)
        }
        Kind::Screen(protocol) => {
            // Get the socket first, so that a request for an unavailable screen does not disconnect the current
            // session.
            let socket = call.ports.guests.screen(instance.id, protocol).await?;
            let session_ended = call.api.consoles.reserve_for_session(instance.id, kind, body.force)?;
            start_screen_session(&call, &instance, socket, session_ended)
        }
    };
    call.publish_instance_event("instance-console", &instance);
    reply::operation(&operation)
}

async fn clear_log(mut call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    call.ports.guests.clear_console_log(instance.id).await?;
    call.publish_instance_event("instance-console-reset", &instance);
    reply::empty()
}

fn console_operation(call: &HttpCall, instance: &Instance) -> OperationSpec {
    OperationSpec {
        class: Class::Websocket,
        // Only this caller may attach the websockets.
        stream_owner: Some(call.caller.requestor()),
        ..call.instance_operation("Showing console", instance)
    }
}

/// Starts a session with the text console. `terminal_size` is in columns and rows.
fn start_text_session(
    call: &HttpCall,
    instance: &Instance,
    terminal_size: (u16, u16),
    session_ended: CancellationToken,
) -> Operation {
    let api = call.api.clone();
    let id = instance.id;
    // `caller_rights.run_stream` cancels `session_ended` if the caller loses its access rights during the session.
    let caller_rights = call.rights_lease();
    call.start_operation(console_operation(call, instance), |handle| {
        // Each call returns a secret, and a receiver for the websocket that the client attaches with that secret.
        let (data_secret, data_socket) = handle.expect_socket();
        let (control_secret, control_socket) = handle.expect_socket();
        handle.set_private_metadata("fds", json!({"0": data_secret, "control": control_secret}));
        async move {
            let session = console::Session {
                id,
                terminal_size,
                data_socket,
                control_socket,
                session_ended: session_ended.clone(),
            };
            caller_rights.run_stream(&session_ended, console::run(&*api.ports.guests, session)).await
        }
    })
}

/// Starts a session with the screen that is served on `socket`.
fn start_screen_session(
    call: &HttpCall,
    instance: &Instance,
    socket: PathBuf,
    session_ended: CancellationToken,
) -> Operation {
    let caller_rights = call.rights_lease();
    call.start_operation(console_operation(call, instance), |handle| {
        let (data_secret, connections) = handle.expect_sockets();
        let (control_secret, control) = handle.expect_socket();
        handle.set_private_metadata("fds", json!({"0": data_secret, "control": control_secret}));
        async move {
            let session =
                screen::Session { screen_socket: socket, connections, control, session_ended: session_ended.clone() };
            caller_rights.run_stream(&session_ended, screen::run(session)).await
        }
    })
}
