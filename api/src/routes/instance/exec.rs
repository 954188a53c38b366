//! Programs in guests. Their operations run on the instance's owner.

use basalt_model::instance::Instance;
use basalt_model::keys;
use basalt_port::ExecRequest;
use basalt_service::instance::owner::must_run;
use basalt_service::operation::{Handle, New};
use basalt_types::instance::Exec;
use basalt_types::operation::Class;
use serde_json::{Map, Value, json};
use tokio_util::sync::CancellationToken;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};
use crate::stream::exec::{self, Sockets};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::post("/{name}/exec", Access::Projects, Need::Guest, exec, "Runs a program in the guest.")
            .local()
            .takes::<Exec>()
            .starts_operation(),
    ]
}

/// Default `PATH` of programs.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Default terminal size, in columns and rows.
const DEFAULT_SIZE: (u16, u16) = (80, 25);

/// Returns the size of a terminal that a client asks for.
pub(super) fn terminal_size(width: u16, height: u16) -> (u16, u16) {
    match (width, height) {
        (0, _) | (_, 0) => DEFAULT_SIZE,
        size => size,
    }
}

async fn exec(mut call: HttpCall, name: String) -> Reply {
    let instance = call.local_instance(&name).await?;
    let body: Exec = call.json().await?;
    must_run(&mut call, &name, &instance).await?;
    if body.command.is_empty() || body.command[0].is_empty() {
        return Err(Error::invalid("command", "is missing"));
    }
    if body.command.iter().chain(body.environment.values()).chain(body.environment.keys()).any(|t| t.contains('\0')) {
        return Err(Error::invalid("command", "must not contain a NUL byte"));
    }
    if body.record_output && (body.wait_for_websocket || body.interactive) {
        return Err(Error::invalid("record-output", "cannot be used with wait-for-websocket or interactive"));
    }
    call.publish_instance_event("instance-exec", &instance);
    let wanted = exec_request(&call, &instance, &body);
    if body.wait_for_websocket {
        with_sockets(&call, &instance, &body, wanted)
    } else {
        without_sockets(&call, &instance, &body, wanted)
    }
}

fn exec_request(call: &HttpCall, instance: &Instance, body: &Exec) -> ExecRequest {
    let mut environment = Map::new();
    let root = body.user == 0;
    for (key, value) in [("PATH", PATH), ("LANG", "C.UTF-8")] {
        environment.insert(key.into(), json!(value));
    }
    if root {
        environment.insert("HOME".into(), json!("/root"));
        environment.insert("USER".into(), json!("root"));
    }
    let mut environment: basalt_types::Map =
        environment.into_iter().map(|(k, v)| (k, v.as_str().unwrap_or_default().to_owned())).collect();
    let config = call.view.expanded_config(&instance.project, &instance.spec);
    let own = keys::instance::ENVIRONMENT.of(&config);
    environment.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
    environment.extend(body.environment.clone());
    let size = terminal_size(body.width, body.height);
    let cwd = Some(body.cwd.clone()).filter(|cwd| !cwd.is_empty());
    ExecRequest {
        command: body.command.clone(),
        environment,
        cwd,
        uid: body.user,
        gid: body.group,
        terminal: body.interactive.then_some(size),
    }
}

fn operation(call: &HttpCall, instance: &Instance, class: Class, body: &Exec) -> New {
    New {
        class,
        metadata: [("interactive".to_owned(), json!(body.interactive))].into_iter().collect(),
        owner: Some(call.who.requestor()),
        ..call.instance_operation("Executing command", instance)
    }
}

/// Repeats the request in the response. Arguments and variables may contain passwords.
fn describe(handle: &Handle, request: &ExecRequest) {
    handle.private("command", json!(request.command));
    handle.private("environment", json!(request.environment));
}

fn with_sockets(call: &HttpCall, instance: &Instance, body: &Exec, request: ExecRequest) -> Reply {
    let new = operation(call, instance, Class::Websocket, body);
    let api = call.api.clone();
    let id = instance.id;
    let lease = call.lease();
    let names: &[&str] = if body.interactive { &["0"] } else { &["0", "1", "2"] };
    let started = call.start_operation(new, |handle| {
        // Created before the response is sent: the client attaches with these secrets.
        let mut fds = Map::new();
        let mut data = Vec::new();
        for name in names {
            let (secret, socket) = handle.socket();
            fds.insert((*name).to_owned(), json!(secret));
            data.push(socket);
        }
        let (secret, control) = handle.socket();
        fds.insert("control".into(), json!(secret));
        handle.private("fds", Value::Object(fds));
        describe(&handle, &request);
        async move {
            let withdrawn = CancellationToken::new();
            let sockets = Sockets { data, control, withdrawn: withdrawn.clone() };
            let program = exec::run(&*api.ports.guests, api.tasks.spawner.clone(), id, request, sockets);
            let outcome = lease.run(&withdrawn, program).await;
            if outcome.is_err() {
                handle.metadata("return", json!(-1));
            }
            outcome.map(exec::returned)
        }
    });
    reply::operation(&started)
}

fn without_sockets(call: &HttpCall, instance: &Instance, body: &Exec, request: ExecRequest) -> Reply {
    let new = operation(call, instance, Class::Task, body);
    let api = call.api.clone();
    let id = instance.id;
    let name = instance.name.clone();
    let record = body.record_output;
    let started = call.start_operation(new, |handle| {
        describe(&handle, &request);
        async move {
            let record = record.then(|| handle.snapshot().id);
            let outcome = exec::run_recorded(&*api.ports.guests, &api.recordings, id, request, record).await;
            if outcome.is_err() {
                handle.metadata("return", json!(-1));
            }
            let (code, recorded) = outcome?;
            let mut metadata = exec::returned(code);
            if let Some([out, err]) = recorded {
                let url = |file| format!("/1.0/instances/{name}/logs/exec-output/{file}");
                metadata.insert("output".into(), json!({"1": url(out), "2": url(err)}));
            }
            Ok(metadata)
        }
    });
    reply::operation(&started)
}
