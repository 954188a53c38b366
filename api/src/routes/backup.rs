//! Backups of instances and storage volumes, and their export as files.

pub(super) mod receive;
// Receives the backup files of an instance and its storage volumes in one request.
pub(super) mod several;

use axum::body::Body;
use basalt_service::outcome::{ObjectResult, Outcome};
use basalt_service::volume::find;
use basalt_service::{Call, backup as service, render};
use basalt_types::backup as wire;
use http::HeaderValue;
use http::header::CONTENT_DISPOSITION;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::OCTET_STREAM;
use crate::volume_path::VolumePath;

pub(super) async fn list(call: HttpCall, path: VolumePath) -> Reply {
    let volume = path.find(&call)?;
    let backups = render::backups(&call.view, volume.id);
    match call.recursion() {
        0 => {
            let suffix = volume.project().query_suffix();
            reply::sync(
                backups.iter().map(|backup| format!("{}/{}{suffix}", call.path, backup.name)).collect::<Vec<_>>(),
            )
        }
        _ => reply::sync(backups),
    }
}

pub(super) async fn create(call: Call, path: VolumePath, body: wire::Post) -> Outcome {
    service::create(&call, path.find(&call)?, body).await
}

pub(super) async fn get(call: Call, path: VolumePath, name: String) -> ObjectResult<wire::Backup> {
    service::get(&call, path.find(&call)?, &name)
}

pub(super) async fn rename(call: Call, path: VolumePath, name: String, body: wire::Rename) -> Outcome {
    service::rename(&call, path.find(&call)?, &name, body).await
}

pub(super) async fn delete(call: Call, path: VolumePath, name: String) -> Outcome {
    service::delete(&call, path.find(&call)?, &name).await
}

/// Streams the backup file. A member that does not own the volume forwards the request to the owner.
pub(super) async fn export(mut call: HttpCall, path: VolumePath, name: String) -> Reply {
    let volume_id = match &path {
        VolumePath::Instance(instance) => call.find_instance_or_forward(instance).await?.id.into(),
        VolumePath::Pool(volume_path) => {
            let volume = find::custom_volume_or_forward(&mut call, volume_path).await?;
            // The request was not forwarded if the owner is offline. Refuse it in that case.
            find::check_local(&call, &volume)?;
            volume.id
        }
    };
    let without_volumes = call.flag("without-volumes");
    let (file_name, file) = service::export(call.into(), volume_id, &name, without_volumes).await?;
    let mut response = reply::raw(OCTET_STREAM, Body::from_stream(file));
    let value = HeaderValue::from_str(&format!("attachment;filename={file_name}"));
    response.headers_mut().insert(CONTENT_DISPOSITION, value.map_err(|why| Error::Internal(why.to_string()))?);
    Ok(response)
}
