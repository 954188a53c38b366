//! Instance logs: the engine log, the console log, and recordings, which hold the output of programs that were run with
//! `exec`. The instance's owner stores them, so requests are forwarded to it.

use basalt_model::instance::Instance;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, OCTET_STREAM, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/{name}/logs", Access::Trusted, Need::GuestData, list, "Logs of an instance.")
            .returns::<Vec<String>>(),
        Route::get("/{name}/logs/{file}", Access::Trusted, Need::GuestData, get, "A log.").returns_raw(OCTET_STREAM),
        Route::get(
            "/{name}/logs/exec-output",
            Access::Trusted,
            Need::GuestData,
            list_recordings,
            "Recorded output of programs.",
        )
        .returns::<Vec<String>>(),
        Route::get("/{name}/logs/exec-output/{file}", Access::Trusted, Need::GuestData, get_recording, "A recording.")
            .returns_raw(OCTET_STREAM),
        Route::delete(
            "/{name}/logs/exec-output/{file}",
            Access::Trusted,
            Need::GuestData,
            delete_recording,
            "Removes a recording.",
        )
        .returns_nothing(),
    ]
}

const CONSOLE_LOG: &str = "console.log";

/// Returns the name of the engine's log: `lxc.log` or `qemu.log`.
fn engine_log_name(instance: &Instance) -> String {
    format!("{}.log", instance.spec.default_engine().as_str())
}

async fn list(call: HttpCall, name: String) -> Reply {
    let engine_log = engine_log_name(&call.find_instance(&name)?);
    reply::sync([&engine_log, CONSOLE_LOG].map(|file| format!("/1.0/instances/{name}/logs/{file}")))
}

async fn get(mut call: HttpCall, name: String, file: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    let log = match file.as_str() {
        file if file == engine_log_name(&instance) => call.ports.guests.engine_log(instance.id).await?,
        CONSOLE_LOG => call.ports.guests.console_log(instance.id).await?,
        _ => return Err(Error::NotFound("Log".into())),
    };
    Ok(reply::raw("application/octet-stream", log))
}

async fn list_recordings(mut call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    let names = call.api.recordings.list(instance.id).into_iter();
    reply::sync(names.map(|file| format!("/1.0/instances/{name}/logs/exec-output/{file}")).collect::<Vec<_>>())
}

async fn get_recording(mut call: HttpCall, name: String, file: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    let bytes = call.api.recordings.get(instance.id, &file).ok_or_else(|| Error::NotFound("Recording".into()))?;
    Ok(reply::raw("application/octet-stream", bytes))
}

async fn delete_recording(mut call: HttpCall, name: String, file: String) -> Reply {
    let instance = call.find_instance_or_forward(&name).await?;
    if call.api.recordings.remove(instance.id, &file) {
        reply::empty()
    } else {
        Err(Error::NotFound("Recording".into()))
    }
}
