//! Downloads images from other servers, adds them to projects and keeps them up to date.
//!
//! A project never gets an image just because another project has one with the offered fingerprint. Otherwise a tenant
//! could obtain another project's private image from a server that merely claims its fingerprint. So each project
//! downloads its own copy, unless the caller may read the other project's image: see [`add_from_other_project`].
//!
//! An offer is the remote server's description of an image, and the facts are the metadata read from the downloaded
//! files.
//!
//! ```text
//!  request --look up--> offer --the project has the image--> use it
//!                        |
//!                        '--> one download for concurrent requests --facts--> each request proposes the image's
//!                                                                             record; the first one wins
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_model::command::ImageCommand;
use basalt_model::image::{Alias, Image, UpdateSource};
use basalt_model::{
    AliasKey, AliasName, Command, Fingerprint, ImageKey, ProfileName, ProjectName, StateView, Timestamp,
};
use basalt_port::clock;
use basalt_port::image::ImageFacts;
use basalt_port::remote::{Offer, RemoteImage, ServerPolicy};
use basalt_types::operation::Class;
use serde_json::Map;

use crate::context::TaskContext;
use crate::error::Error;
use crate::image_quota::ImageQuota;
use crate::operation::{OperationHandle, OperationSpec};

/// Metadata key in which clients look for download progress.
const PROGRESS_KEY: &str = "download_progress";

/// The project and the settings of an image that is to be added.
#[derive(Debug, Clone)]
pub struct ImageOptions {
    pub project: ProjectName,
    /// The project in which a restricted client adds the image. It differs from `project` if that project shares the
    /// images of the default project.
    pub tenant_project: Option<ProjectName>,
    pub filename: String,
    pub public: bool,
    pub auto_update: bool,
    /// Whether the image is fetched for an instance rather than imported, and so is removed when no longer used.
    pub cached: bool,
    pub properties: BTreeMap<String, String>,
    pub aliases: Vec<AliasName>,
    pub profiles: Option<Vec<ProfileName>>,
    /// Overrides the expiry stated by the image.
    pub expires_at: Option<Timestamp>,
    pub last_used_at: Timestamp,
    pub source: Option<UpdateSource>,
}

impl ImageOptions {
    /// Returns the default options for an image of `project`.
    pub fn for_project(project: ProjectName) -> Self {
        ImageOptions {
            project,
            tenant_project: None,
            filename: String::new(),
            public: false,
            auto_update: false,
            cached: false,
            properties: BTreeMap::new(),
            aliases: Vec::new(),
            profiles: None,
            expires_at: None,
            last_used_at: Timestamp::NEVER,
            source: None,
        }
    }

    /// Returns the disk quota that the image counts against.
    pub fn quota(&self, view: &StateView) -> ImageQuota {
        ImageQuota::for_project(view, self.tenant_project.as_ref().unwrap_or(&self.project))
    }

    /// Returns the key that the image has once it is added.
    pub fn image_key(&self, fingerprint: &Fingerprint) -> ImageKey {
        ImageKey { project: self.project.clone(), name: fingerprint.clone() }
    }
}

/// Downloads an image and adds it to the project, unless the project already has it. Returns its fingerprint.
///
/// # Errors
/// The image cannot be downloaded or added; nothing is left behind.
pub async fn pull(
    tasks: &TaskContext,
    remote_image: &RemoteImage,
    options: &ImageOptions,
    handle: &OperationHandle,
) -> Result<Fingerprint, Error> {
    handle.set_progress(PROGRESS_KEY, "Looking for the image");
    let offer = tasks.remotes.look_up(remote_image).await?;
    if let Some(existing_fingerprint) =
        offer.fingerprint.as_ref().filter(|f| tasks.view().images.contains_key(&options.image_key(f)))
    {
        handle.remove_metadata(PROGRESS_KEY);
        return Ok(existing_fingerprint.clone());
    }
    // Refuse before the download if the offered files exceed the quota.
    options
        .quota(&tasks.view())
        .count_bytes(offer.files.iter().filter_map(|file| file.size).fold(0, u64::saturating_add))?;
    let download = tasks.downloads.join_or_start(&tasks.remotes, &tasks.spawner, remote_image, &offer);
    let facts = download.wait_for_result(|text| handle.set_progress(PROGRESS_KEY, text)).await?;
    let fingerprint = facts.fingerprint.clone();
    handle.remove_metadata(PROGRESS_KEY);
    match add_image_record(tasks, facts, &offer, options).await {
        // Another request that shared the download, or another member, added the image first.
        Ok(()) | Err(Error::AlreadyExists(_)) => Ok(fingerprint),
        Err(error) => Err(error),
    }
}

/// Adds an image that another project of this cluster has. All projects share its files, so nothing is downloaded.
///
/// # Errors
/// No member can provide the files, or the image cannot be added.
pub async fn add_from_other_project(tasks: &TaskContext, image: &Image, options: &ImageOptions) -> Result<(), Error> {
    // The files must be on this member, and must not be removed before the record is added.
    tasks.images.fetch_and_protect(image).await?;
    let facts = ImageFacts {
        fingerprint: image.fingerprint.clone(),
        size: image.size,
        kind: image.kind,
        architecture: image.architecture.clone(),
        format: image.format.clone(),
        properties: image.properties.clone(),
        created_at: image.created_at,
        expires_at: image.expires_at,
    };
    let offer = Offer { filename: image.filename.clone(), ..Offer::default() };
    match add_image_record(tasks, facts, &offer, options).await {
        // The project has it already.
        Ok(()) | Err(Error::AlreadyExists(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Adds a received image to the project.
///
/// # Errors
/// [`Error::AlreadyExists`] if the project already has the image.
pub async fn add_image_record(
    tasks: &TaskContext,
    facts: ImageFacts,
    offer: &Offer,
    options: &ImageOptions,
) -> Result<(), Error> {
    let fingerprint = facts.fingerprint;
    let mut properties = facts.properties;
    properties.extend(offer.properties.clone());
    properties.extend(options.properties.clone());
    let file_name = [&options.filename, &offer.filename].into_iter().find(|name| !name.is_empty());
    let none_if_never = |time: Timestamp| Some(time).filter(|time| *time != Timestamp::NEVER);
    let image = Image {
        project: options.project.clone(),
        filename: file_name.map_or_else(|| format!("{fingerprint}.tar"), |name| sanitize_file_name(name)),
        fingerprint: fingerprint.clone(),
        kind: facts.kind,
        architecture: facts.architecture,
        format: facts.format,
        size: facts.size,
        public: options.public,
        properties,
        created_at: facts.created_at,
        uploaded_at: clock::now(),
        expires_at: options
            .expires_at
            .or(none_if_never(facts.expires_at))
            .or(none_if_never(offer.expires_at))
            .unwrap_or(Timestamp::NEVER),
        last_used_at: options.last_used_at,
        holders: [tasks.cluster.raft_status().local_id].into_iter().collect(),
        cached: options.cached,
        auto_update: options.auto_update,
        update_source: options.source.clone(),
        profiles: options.profiles.clone(),
        tenant_project: options.tenant_project.clone(),
    };
    let result = tasks.propose(Command::Image(ImageCommand::Add(Box::new(image)))).await;
    // After a refusal, allow the removal of the received files. If the outcome is unknown, the image may have been
    // added, so its files stay protected.
    if result.as_ref().is_err_and(|error| !matches!(error, Error::NoQuorum(_) | Error::Unavailable(_))) {
        tasks.images.release(&fingerprint);
    }
    match result {
        Err(Error::AlreadyExists(_)) => Err(Error::AlreadyExists("Image with same fingerprint already exists".into())),
        other => other.map(drop),
    }
}

/// Returns a file name that is safe to display. It is sent back in a header, so it must not contain line breaks or
/// directories.
pub fn sanitize_file_name(name: &str) -> String {
    let name = name.rsplit('/').next().unwrap_or_default();
    let safe_chars = name.chars().filter(|c| !c.is_control() && !matches!(c, '"' | '\\' | ';'));
    safe_chars.take(255).collect()
}

/// Gives an image the aliases named in the options; skips those that it already has.
///
/// # Errors
/// Another image has the alias.
pub async fn add_aliases(tasks: &TaskContext, fingerprint: &Fingerprint, options: &ImageOptions) -> Result<(), Error> {
    for name in &options.aliases {
        let id = AliasKey { project: options.project.clone(), name: name.clone() };
        if tasks.view().image_aliases.get(&id).is_some_and(|alias| alias.target == *fingerprint) {
            continue;
        }
        let AliasKey { project, name } = id;
        let alias = Alias { project, name, target: fingerprint.clone(), description: String::new() };
        tasks.propose(Command::Image(ImageCommand::SetAlias { alias, replace: false })).await?;
    }
    Ok(())
}

/// Returns the project's newest auto-updated image from the same source as `remote_image`, if `remote_image` is named
/// by its alias. Such an image is kept current, so the caller need not ask the remote server.
pub fn find_auto_updated(view: &StateView, project: &ProjectName, remote_image: &RemoteImage) -> Option<Fingerprint> {
    let has_same_source =
        |image: &&Image| image.auto_update && image.update_source.as_ref() == Some(&remote_image.source);
    let is_requested_by_alias = !remote_image.name.is_empty() && remote_image.name == remote_image.source.alias;
    let newest_image = view.images_of(project).filter(has_same_source).max_by_key(|image| image.uploaded_at);
    if is_requested_by_alias { newest_image.map(|image| image.fingerprint.clone()) } else { None }
}

/// Looks for a newer version of an image at its source, and replaces the image with it. Returns the new fingerprint.
///
/// If a refresh is interrupted, the next call completes it, because the steps can be repeated: the newer image is added
/// first, then the aliases are moved to it, and the old image is removed last.
///
/// # Errors
/// The source cannot be queried, or the image has none.
pub async fn refresh(
    tasks: &Arc<TaskContext>,
    old_image: &Image,
    handle: &OperationHandle,
) -> Result<Option<Fingerprint>, Error> {
    let Some(source) = old_image.update_source.clone() else {
        return Err(Error::Refused("the image did not come from another server, so it cannot be refreshed".into()));
    };
    let policy = ServerPolicy::of_project(&tasks.view(), old_image.quota_project(), old_image.tenant_project.is_some());
    let remote_image =
        RemoteImage { name: source.alias.clone(), secret: String::new(), source: source.clone(), policy };
    let options = ImageOptions {
        public: old_image.public,
        auto_update: old_image.auto_update,
        cached: old_image.cached,
        profiles: old_image.profiles.clone(),
        last_used_at: old_image.last_used_at,
        source: Some(source),
        tenant_project: old_image.tenant_project.clone(),
        ..ImageOptions::for_project(old_image.project.clone())
    };
    let latest_fingerprint = pull(tasks, &remote_image, &options, handle).await?;
    if latest_fingerprint == old_image.fingerprint {
        return Ok(None);
    }
    for alias in tasks.view().image_aliases.values().filter(|alias| alias.image() == old_image.id()) {
        let alias = Alias { target: latest_fingerprint.clone(), ..alias.clone() };
        tasks.propose(Command::Image(ImageCommand::SetAlias { alias, replace: true })).await?;
    }
    match tasks.propose(Command::Image(ImageCommand::Remove(old_image.id()))).await {
        // Already removed, or in use by an instance that is being created: then the next refresh removes it.
        Ok(_) | Err(Error::NotFound(_) | Error::Refused(_)) => Ok(Some(latest_fingerprint)),
        Err(error) => Err(error),
    }
}

/// Looks for a newer version of an image at its source, as an operation visible to users. Returns whether there was
/// one.
///
/// # Errors
/// The source cannot be queried.
pub async fn refresh_in_operation(tasks: &Arc<TaskContext>, id: &ImageKey) -> Result<bool, Error> {
    let Some(image) = tasks.view().images.get(id).cloned() else { return Ok(false) };
    let operation_spec = OperationSpec {
        class: Class::Task,
        description: "Refreshing image",
        resources: vec![("images", image_url(&image.fingerprint))],
        project: Some(image.project.clone()).filter(|project| !project.is_default()),
        may_cancel: true,
        ..OperationSpec::default()
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let operation_tasks = tasks.clone();
    tasks.operations.start(operation_spec, |handle| async move {
        let result = refresh(&operation_tasks, &image, &handle).await;
        // The caller may have given up.
        let _ = sender.send(result.clone().map(|new_fingerprint| new_fingerprint.is_some()));
        result.map(|_| Map::new())
    });
    receiver.await.unwrap_or_else(|_| Err(Error::Refused("the image refresh was cancelled".into())))
}

/// Returns the URL of an image.
pub fn image_url(fingerprint: &Fingerprint) -> String {
    format!("/1.0/images/{fingerprint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_files_are_only_names() {
        assert_eq!(sanitize_file_name("../../etc/passwd"), "passwd");
        assert_eq!(sanitize_file_name("a\r\nSet-Cookie: x\"; y"), "aSet-Cookie: x y");
        assert_eq!(sanitize_file_name(&"x".repeat(999)).len(), 255);
    }
}
