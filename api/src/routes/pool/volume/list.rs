//! Lists and shows the volumes of a pool: custom volumes, root volumes and unpacked images. Each snapshot is a separate
//! list entry, named `volume/snapshot`.
//!
//! The module `notes` handles the description and the `user.*` keys of a root volume, which are stored in its instance.

use std::collections::BTreeSet;

use basalt_model::instance::{self, Instance};
use basalt_model::pool::Pool;
use basalt_model::volume::CustomVolume;
use basalt_model::{Fingerprint, NodeId, ProjectName, Timestamp, VolumeName};
use basalt_port::clock;
use basalt_service::filter::Filter;
use basalt_service::members::parse_response_metadata;
use basalt_service::volume::{Kind, VolumeParams, compute_etag, find, notes};
use basalt_service::{etag, render};
use basalt_types::volume as wire;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};

/// Volumes that a request covers.
struct Scope {
    projects: Vec<ProjectName>,
    /// If set, only the volumes on this member.
    member: Option<NodeId>,
    /// Whether the response includes `used_by`.
    with_used_by: bool,
}

impl Scope {
    fn from_call(call: &HttpCall) -> Result<Self, Error> {
        let member = match call.query("target") {
            Some(_) => Some(call.remote_target_member()?.unwrap_or_else(|| call.local_member_id())),
            None => None,
        };
        let with_used_by = call.recursion() > 0 || call.query("filter").is_some();
        Ok(Scope { projects: call.listed_projects()?, member, with_used_by })
    }

    fn includes_member(&self, owner: Option<NodeId>) -> bool {
        self.member.is_none() || self.member == owner
    }
}

/// Handles `GET` of all volumes of a pool, or of those of one kind.
pub(super) async fn list(call: HttpCall, volume_path: VolumeParams) -> Reply {
    let kind = if volume_path.kind.is_empty() { None } else { Some(volume_path.kind()?) };
    let pool = call.find_pool(&volume_path.pool_name)?;
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let scope = Scope::from_call(&call)?;
    let mut volumes = Vec::new();
    if kind.is_none_or(|kind| kind == Kind::Custom) {
        volumes.extend(list_custom_volumes(&call, &pool, &scope));
    }
    if kind.is_none_or(|kind| matches!(kind, Kind::Root(_))) {
        volumes.extend(list_root_volumes(&call, &pool, &scope, kind));
    }
    if kind.is_none_or(|kind| kind == Kind::Image) {
        volumes.extend(list_images(&call, &pool, &scope).await);
    }
    volumes.retain(|volume| filter.matches(volume));
    volumes
        .sort_by(|a, b| (&a.kind, &a.name, &a.project, &a.location).cmp(&(&b.kind, &b.name, &b.project, &b.location)));
    match call.recursion() {
        0 => reply::sync(volumes.iter().map(|volume| volume_url(&pool, volume)).collect::<Vec<_>>()),
        _ => reply::sync(volumes),
    }
}

fn volume_url(pool: &Pool, volume: &wire::Volume) -> String {
    let url_encode = |name: &str| VolumeName::new(name).map_or_else(|_| name.to_owned(), |name| name.url_encoded());
    let name = match volume.name.split_once('/') {
        Some((name, snapshot)) => format!("{}/snapshots/{}", url_encode(name), url_encode(snapshot)),
        None => url_encode(&volume.name),
    };
    let suffix = ProjectName::new(volume.project.as_str()).map(|project| project.query_suffix()).unwrap_or_default();
    format!("/1.0/storage-pools/{}/volumes/{}/{name}{suffix}", pool.name, volume.kind)
}

/// Handles `GET` of one volume.
pub(super) async fn get(call: HttpCall, volume_path: VolumeParams) -> Reply {
    let image_volume = match volume_path.kind()? {
        Kind::Custom => {
            let volume = find::custom_volume(&call, &volume_path)?;
            let with_used_by = true;
            return reply::sync_with_etag(render_custom_volume(&call, &volume, with_used_by), &compute_etag(&volume));
        }
        Kind::Root(kind) => {
            let instance = find::instance_of_root(&call, &volume_path, kind)?;
            return reply::sync_with_etag(render_root_volume(&call, &instance), &notes::compute_etag(&instance));
        }
        Kind::Image => {
            let pool = call.find_pool(&volume_path.pool_name)?;
            let scope = Scope::from_call(&call)?;
            let matching_image =
                list_images(&call, &pool, &scope).await.into_iter().find(|image| image.name == volume_path.volume);
            matching_image.ok_or_else(|| Error::NotFound("Storage volume".into()))?
        }
    };
    let etag = etag::of(&(&image_volume.name, &image_volume.config));
    reply::sync_with_etag(image_volume, &etag)
}

/// Converts a custom volume to its wire type.
pub(super) fn render_custom_volume(call: &HttpCall, volume: &CustomVolume, with_used_by: bool) -> wire::Volume {
    wire::Volume {
        name: volume.name.to_string(),
        kind: "custom".into(),
        content_type: volume.content.as_str().into(),
        description: volume.description.clone(),
        config: volume.config.clone(),
        used_by: if with_used_by { call.visible_urls(call.view.volume_user_urls(volume.id)) } else { Vec::new() },
        location: render::member_name(
            &call.view,
            if call.view.is_shared_pool(&volume.pool) { None } else { Some(volume.owner) },
        ),
        project: volume.project.to_string(),
        created_at: clock::to_rfc3339(volume.created_at),
    }
}

/// Converts a snapshot of a volume to a separate list entry.
fn render_snapshot(parent: &wire::Volume, name: &str, created_at: Timestamp) -> wire::Volume {
    wire::Volume {
        name: format!("{}/{name}", parent.name),
        created_at: clock::to_rfc3339(created_at),
        used_by: Vec::new(),
        ..parent.clone()
    }
}

fn list_custom_volumes(call: &HttpCall, pool: &Pool, scope: &Scope) -> Vec<wire::Volume> {
    let view = &call.view;
    let projects: BTreeSet<ProjectName> = scope.projects.iter().map(|project| view.volume_project(project)).collect();
    // A move creates a new volume, the move target, which replaces the original volume. It is hidden until it is
    // complete.
    let is_listed = |volume: &&CustomVolume| {
        volume.pool == pool.name
            && volume.is_not_being_deleted()
            && !volume.is_move_target()
            && projects.contains(&volume.project)
            && scope.includes_member(Some(volume.owner))
    };
    let render_with_snapshots = |volume: &CustomVolume| {
        let volume_entry = render_custom_volume(call, volume, scope.with_used_by);
        let snapshots = view.snapshots_of_volume(volume.id).filter(|snapshot| snapshot.is_ready());
        let mut entries: Vec<wire::Volume> = snapshots
            .map(|snapshot| wire::Volume {
                description: snapshot.spec.description.clone(),
                config: snapshot.spec.config.clone(),
                ..render_snapshot(&volume_entry, snapshot.name.as_str(), snapshot.created_at)
            })
            .collect();
        entries.push(volume_entry);
        entries
    };
    view.volumes.values().filter(is_listed).flat_map(render_with_snapshots).collect()
}

fn render_root_volume(call: &HttpCall, instance: &Instance) -> wire::Volume {
    let (description, config) = notes::description_and_config(instance);
    wire::Volume {
        description,
        config,
        name: instance.name.to_string(),
        kind: instance.spec.kind.as_str().into(),
        content_type: content_type_of(instance.spec.kind).into(),
        used_by: vec![render::instance_url(instance)],
        location: render::location(&call.view, instance),
        project: instance.project.to_string(),
        created_at: clock::to_rfc3339(instance.created_at),
    }
}

/// Returns the content type of the root volumes of instances, and of the images that they are made from.
fn content_type_of(kind: instance::Kind) -> &'static str {
    match kind {
        instance::Kind::Container => "filesystem",
        instance::Kind::VirtualMachine => "block",
    }
}

fn list_root_volumes(call: &HttpCall, pool: &Pool, scope: &Scope, kind: Option<Kind>) -> Vec<wire::Volume> {
    let view = &call.view;
    let is_listed = |i: &&Instance| {
        scope.projects.contains(&i.project)
            && kind.is_none_or(|kind| kind == Kind::Root(i.spec.kind))
            && scope.includes_member(i.placement.owner().map(|(node, _)| node))
            && view.root_pool(&i.project, &i.spec).as_ref() == Some(&pool.name)
    };
    let render_with_snapshots = |instance: &Instance| {
        let volume_entry = render_root_volume(call, instance);
        let snapshots = view.snapshots_of_instance(instance.id).filter(|snapshot| snapshot.is_ready());
        let mut entries: Vec<wire::Volume> =
            snapshots.map(|s| render_snapshot(&volume_entry, s.name.as_str(), s.created_at)).collect();
        entries.push(volume_entry);
        entries
    };
    view.instances.values().filter(is_listed).flat_map(render_with_snapshots).collect()
}

/// Returns the images that are unpacked in the pool, on every member that answers.
async fn list_images(call: &HttpCall, pool: &Pool, scope: &Scope) -> Vec<wire::Volume> {
    let local_member = call.local_member_id();
    let mut images =
        if scope.includes_member(Some(local_member)) { list_local_images(call, pool, scope).await } else { Vec::new() };
    let project_query = if call.flag("all-projects") {
        "all-projects=true".to_owned()
    } else {
        format!("project={}", call.query("project").unwrap_or_default())
    };
    let path_for_member = |node: NodeId| {
        let target = &call.view.members.get(&node)?.name;
        let path =
            format!("/1.0/storage-pools/{}/volumes/image?recursion=1&target={target}&{project_query}", pool.name);
        scope.includes_member(Some(node)).then_some(path)
    };
    let responses = call.query_other_members(path_for_member, parse_response_metadata::<Vec<wire::Volume>>).await;
    images.extend(responses.into_iter().flatten());
    images
}

async fn list_local_images(call: &HttpCall, pool: &Pool, scope: &Scope) -> Vec<wire::Volume> {
    let view = &call.view;
    let render_image = |fingerprint: Fingerprint| {
        let mut keys = scope.projects.iter().map(|project| view.image_key(project, &fingerprint));
        let image = keys.find_map(|key| view.images.get(&key))?;
        Some(wire::Volume {
            name: fingerprint.to_string(),
            kind: "image".into(),
            content_type: content_type_of(image.kind).into(),
            location: render::member_name(view, Some(call.local_member_id())),
            project: image.project.to_string(),
            created_at: clock::to_rfc3339(image.created_at),
            ..wire::Volume::default()
        })
    };
    call.ports.volumes.unpacked_images(&pool.name).await.into_iter().filter_map(render_image).collect()
}
