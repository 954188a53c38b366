//! Instance consoles: the text console with its log, and the screen of VMs. Sessions run on the instance's owner.

use std::path::PathBuf;

use basalt_model::instance::Instance;
use basalt_service::instance::owner::must_run;
use basalt_service::operation::New;
use basalt_types::instance::Console;
use basalt_types::operation::{Class, Operation};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::exec::terminal_size;
use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, BYTES, Need, Parameter, Route};
use crate::stream::console::{self, Kind};
use crate::stream::screen;

/// Media type of screenshots.
const PNG: &str = "image/png";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/{name}/console",
            Access::Projects,
            Need::Console,
            get,
            "Log of the text console; with `type=vga`, a screenshot of a virtual machine.",
        )
        .with(&[Parameter::Console])
        .returns_raw(BYTES)
        .returns_raw(PNG),
        Route::post(
            "/{name}/console",
            Access::Projects,
            Need::Console,
            post,
            "Attaches to a console. For `vga` (SPICE) and `vnc` (RFB), each viewer connection needs a websocket \
             with the secret `0`.",
        )
        .local()
        .takes::<Console>()
        .starts_operation(),
        Route::delete("/{name}/console", Access::Projects, Need::Console, clear_log, "Clears the console log.")
            .local()
            .returns_nothing(),
    ]
}

async fn get(mut call: HttpCall, name: String) -> Reply {
    let kind = Kind::named(call.query("type").unwrap_or_default())?;
    let instance = call.local_instance(&name).await?;
    let guests = &call.ports.guests;
    let answer = match kind {
        Kind::Text => reply::raw(BYTES, guests.console_log(instance.id).await?),
        Kind::Screen(_) => reply::raw(PNG, guests.screenshot(instance.id).await?),
    };
    call.publish_instance_event("instance-console-retrieved", &instance);
    Ok(answer)
}

async fn post(mut call: HttpCall, name: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    let body: Console = call.json().await?;
    let kind = Kind::named(&body.kind)?;
    must_run(&mut call, &name, &instance).await?;
    let started = match kind {
        Kind::Text => {
            let taken = call.api.consoles.take(instance.id, kind, body.force)?;
            text(&call, &instance, terminal_size(body.width, body.height), taken)
        }
        Kind::Screen(protocol) => {
            // Get the socket first, so that a request for an unavailable screen does not disconnect the current
            // session.
            let socket = call.ports.guests.screen(instance.id, protocol).await?;
            let taken = call.api.consoles.take(instance.id, kind, body.force)?;
            screen(&call, &instance, socket, taken)
        }
    };
    call.publish_instance_event("instance-console", &instance);
    reply::operation(&started)
}

async fn clear_log(mut call: HttpCall, name: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    call.ports.guests.clear_console_log(instance.id).await?;
    call.publish_instance_event("instance-console-reset", &instance);
    reply::empty()
}

fn operation(call: &HttpCall, instance: &Instance) -> New {
    New {
        class: Class::Websocket,
        owner: Some(call.who.requestor()),
        ..call.instance_operation("Showing console", instance)
    }
}

/// Starts a session with the text console.
fn text(call: &HttpCall, instance: &Instance, size: (u16, u16), taken: CancellationToken) -> Operation {
    let api = call.api.clone();
    let id = instance.id;
    let lease = call.lease();
    call.start_operation(operation(call, instance), |handle| {
        let (data_secret, data) = handle.socket();
        let (control_secret, control) = handle.socket();
        handle.private("fds", json!({"0": data_secret, "control": control_secret}));
        async move {
            let session = console::Session { id, size, data, control, taken: taken.clone() };
            lease.run(&taken, console::run(&*api.ports.guests, session)).await
        }
    })
}

/// Starts a session with the screen that is served on `socket`.
fn screen(call: &HttpCall, instance: &Instance, socket: PathBuf, taken: CancellationToken) -> Operation {
    let lease = call.lease();
    call.start_operation(operation(call, instance), |handle| {
        let (data_secret, connections) = handle.sockets();
        let (control_secret, control) = handle.socket();
        handle.private("fds", json!({"0": data_secret, "control": control_secret}));
        async move {
            let session = screen::Session { screen: socket, connections, control, taken: taken.clone() };
            lease.run(&taken, screen::run(session)).await
        }
    })
}
