//! Finds the member that has the storage volumes of an instance in a backup file. The stock clients cannot name one.

use std::io::Cursor;

use axum::body::Body;
use axum::extract::Request;
use basalt_model::{MemberName, NodeId, PoolName, ProjectName, StateView, VolumeName, keys};
use basalt_types::backup_file::Index;
use futures_util::{StreamExt, stream};

use crate::call::Call;

/// The index comes first in the file, and bzip2 yields nothing of a block before it has all 900 kB.
const HEAD: usize = 1 << 20;

/// Looks at the beginning of the file, and returns the request as it was. No member is returned if any would do, or if the file
/// cannot be read: the import then says why.
pub(super) async fn member(call: &Call, project: &ProjectName, request: Request) -> (Request, Option<MemberName>) {
    if call.view.members.len() < 2 || call.view.volumes.is_empty() {
        return (request, None);
    }
    let (parts, body) = request.into_parts();
    let mut body = body.into_data_stream().fuse();
    let (mut head, mut failed) = (Vec::new(), None);
    while head.len() < HEAD && failed.is_none() {
        match body.next().await {
            Some(Ok(piece)) => head.extend_from_slice(&piece),
            Some(Err(error)) => failed = Some(Err(error)),
            None => break,
        }
    }
    let head = bytes::Bytes::from(head);
    let file = call.api.ports.backups.open(Box::new(Cursor::new(head.clone()))).await;
    let member = file.ok().and_then(|file| with_volumes(&call.view, project, file.index(), call.me()));
    let whole = stream::iter([Ok(head)].into_iter().chain(failed)).chain(body);
    (Request::from_parts(parts, Body::from_stream(whole)), member)
}

/// A member that has all of the instance's volumes that still exist: `me` if it is one.
fn with_volumes(view: &StateView, project: &ProjectName, index: &Index, me: NodeId) -> Option<MemberName> {
    let homes = index.config.container.as_ref()?.devices.values().filter_map(|device| {
        let pool = PoolName::new(keys::disk::POOL.text(device)?).ok()?;
        // A directory in the volume may follow its name.
        let name = VolumeName::new(keys::disk::SOURCE.text(device)?.split('/').next()?).ok()?;
        let homes: Vec<NodeId> = view.volumes_named(&pool, project, &name).map(|volume| volume.home).collect();
        (!homes.is_empty()).then_some(homes)
    });
    let homes = homes.reduce(|all, next| all.into_iter().filter(|home| next.contains(home)).collect())?;
    let home = homes.iter().find(|home| **home == me).or(homes.first())?;
    view.members.get(home).map(|member| member.name.clone())
}
