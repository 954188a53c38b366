//! Runs programs in guests (`exec`). The operations run on the instance's owner.
//!
//! An operation's metadata key `return` holds the program's exit code, or -1 if the operation has failed.

use basalt_model::instance::Instance;
use basalt_model::keys;
use basalt_port::ExecRequest;
use basalt_service::instance::owner::require_running;
use basalt_service::operation::{OperationHandle, OperationSpec};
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
        Route::post("/{name}/exec", Access::Trusted, Need::GuestData, exec, "Runs a program in the guest.")
            .works_without_quorum()
            .takes_json::<Exec>()
            .starts_operation(),
    ]
}

/// Default value of the environment variable `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Default terminal size, in columns and rows.
const DEFAULT_TERMINAL_SIZE: (u16, u16) = (80, 25);

/// Returns the terminal size that a client asks for, in columns and rows, or the default size if either is 0.
pub(super) fn terminal_size(width: u16, height: u16) -> (u16, u16) {
    match (width, height) {
        (0, _) | (_, 0) => DEFAULT_TERMINAL_SIZE,
        size => size,
    }
}

async fn exec(mut call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    let body: Exec = call.read_json_body().await?;
    require_running(&mut call, &name, &instance).await?;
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
    let request = exec_request(&call, &instance, &body);
    if body.wait_for_websocket {
        start_with_sockets(&call, &instance, &body, request)
    } else {
        start_without_sockets(&call, &instance, &body, request)
    }
}

fn exec_request(call: &HttpCall, instance: &Instance, body: &Exec) -> ExecRequest {
    let mut environment = Map::new();
    let is_root = body.user == 0;
    for (key, value) in [("PATH", DEFAULT_PATH), ("LANG", "C.UTF-8")] {
        environment.insert(key.into(), json!(value));
    }
    if is_root {
        environment.insert("HOME".into(), json!("/root"));
        environment.insert("USER".into(), json!("root"));
    }
    let mut environment: basalt_types::Map =
        environment.into_iter().map(|(k, v)| (k, v.as_str().unwrap_or_default().to_owned())).collect();
    let config = call.view.expanded_config(&instance.project, &instance.spec);
    let instance_variables = keys::instance::ENVIRONMENT.of(&config);
    environment.extend(instance_variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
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

fn exec_operation(call: &HttpCall, instance: &Instance, class: Class, body: &Exec) -> OperationSpec {
    OperationSpec {
        class,
        metadata: [("interactive".to_owned(), json!(body.interactive))].into_iter().collect(),
        // Only this caller may attach the streams, even if another knows their secrets.
        stream_owner: Some(call.caller.requestor()),
        ..call.instance_operation("Executing command", instance)
    }
}

/// Adds the command and its environment to the response only, and not to the operation, because they may contain
/// passwords.
fn set_private_metadata(handle: &OperationHandle, request: &ExecRequest) {
    handle.set_private_metadata("command", json!(request.command));
    handle.set_private_metadata("environment", json!(request.environment));
}

fn start_with_sockets(call: &HttpCall, instance: &Instance, body: &Exec, request: ExecRequest) -> Reply {
    let operation_spec = exec_operation(call, instance, Class::Websocket, body);
    let api = call.api.clone();
    let id = instance.id;
    // The lease ends the program's streams when the caller loses its rights.
    let rights_lease = call.rights_lease();
    let descriptor_names: &[&str] = if body.interactive { &["0"] } else { &["0", "1", "2"] };
    let operation = call.start_operation(operation_spec, |handle| {
        // Each websocket gets a secret. The secrets are created before the response is sent, because the client reads
        // them from the response to attach the websockets.
        let mut fds = Map::new();
        let mut data_sockets = Vec::new();
        for name in descriptor_names {
            let (secret, socket) = handle.expect_socket();
            fds.insert((*name).to_owned(), json!(secret));
            data_sockets.push(socket);
        }
        let (secret, control) = handle.expect_socket();
        fds.insert("control".into(), json!(secret));
        handle.set_private_metadata("fds", Value::Object(fds));
        set_private_metadata(&handle, &request);
        async move {
            let access_revoked = CancellationToken::new();
            let sockets = Sockets { data: data_sockets, control, access_revoked: access_revoked.clone() };
            let program = exec::run(&*api.ports.guests, api.tasks.spawner.clone(), id, request, sockets);
            let outcome = rights_lease.run_stream(&access_revoked, program).await;
            if outcome.is_err() {
                handle.set_metadata("return", json!(-1));
            }
            outcome.map(exec::exit_code_metadata)
        }
    });
    reply::operation(&operation)
}

fn start_without_sockets(call: &HttpCall, instance: &Instance, body: &Exec, request: ExecRequest) -> Reply {
    let operation_spec = exec_operation(call, instance, Class::Task, body);
    let api = call.api.clone();
    let id = instance.id;
    let name = instance.name.clone();
    let records_output = body.record_output;
    let operation = call.start_operation(operation_spec, |handle| {
        set_private_metadata(&handle, &request);
        async move {
            let recording_name = records_output.then(|| handle.current_state().id);
            let outcome = exec::run_recorded(&*api.ports.guests, &api.recordings, id, request, recording_name).await;
            if outcome.is_err() {
                handle.set_metadata("return", json!(-1));
            }
            let (code, output_files) = outcome?;
            let mut metadata = exec::exit_code_metadata(code);
            if let Some([stdout_file, stderr_file]) = output_files {
                let url_of = |file| format!("/1.0/instances/{name}/logs/exec-output/{file}");
                metadata.insert("output".into(), json!({"1": url_of(stdout_file), "2": url_of(stderr_file)}));
            }
            Ok(metadata)
        }
    });
    reply::operation(&operation)
}
