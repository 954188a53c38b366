//! Requests that list, show, update, refresh and delete images.

pub mod alias;
pub mod catalog;
// Copies of images between projects of this cluster.
mod here;
mod publish;
mod register;
// Determines which images a request can see.
mod scope;
// Secrets for transfers of images that are not public.
pub mod secret;
// Images from another server, a URL or an instance.
pub mod source;
pub mod upload;

use basalt_model::command::ImageCommand;
use basalt_model::image::{Edit, Image};
use basalt_model::instance::Kind;
use basalt_model::{Command, ProfileName, ProjectName, StateView, Timestamp};
use basalt_port::clock;
use basalt_types::image as wire;
use serde_json::Map;

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::operation::OperationSpec;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::pull::{self, image_url};
use crate::{etag, spec};

/// Renders an image for clients.
fn render(view: &StateView, image: &Image) -> wire::Image {
    let id = image.id();
    let aliases = view.image_aliases.values().filter(|a| a.image() == id);
    wire::Image {
        fingerprint: image.fingerprint.to_string(),
        filename: image.filename.clone(),
        size: i64::try_from(image.size).unwrap_or(i64::MAX),
        kind: image.kind.as_str().into(),
        architecture: image.architecture.clone(),
        cached: image.cached,
        public: image.public,
        auto_update: image.auto_update,
        properties: image.properties.clone(),
        // Clients send these profiles along when they launch an instance; without any, they expect the default profile.
        profiles: match &image.profiles {
            None => vec!["default".into()],
            Some(profiles) => profiles.iter().map(ToString::to_string).collect(),
        },
        aliases: aliases
            .map(|a| wire::ImageAlias { name: a.name.to_string(), description: a.description.clone() })
            .collect(),
        update_source: image.update_source.as_ref().map(|source| wire::UpdateSource {
            alias: source.alias.clone(),
            certificate: basalt_model::pem::without_private_keys(&source.certificate),
            protocol: source.protocol.as_str().into(),
            server: source.server.clone(),
            image_type: source.kind.map(Kind::as_str).unwrap_or_default().into(),
        }),
        created_at: clock::to_rfc3339(image.created_at),
        expires_at: clock::to_rfc3339(image.expires_at),
        last_used_at: clock::to_rfc3339(image.last_used_at),
        uploaded_at: clock::to_rfc3339(image.uploaded_at),
        project: image.project.to_string(),
    }
}

impl Call {
    /// Returns the project's image whose fingerprint starts with `prefix`, if it is the only one and the caller may see
    /// it.
    ///
    /// # Errors
    /// No image matches, or more than one does.
    pub(crate) fn find_image(&self, prefix: &str) -> Result<Image, Error> {
        let not_found = || Error::NotFound("Image".into());
        if prefix.is_empty() {
            return Err(not_found());
        }
        // `can_write` says that the request is one that can change something.
        if self.parameters.can_write {
            // `project` fails for callers that cannot see the project. They may read its public images, but not change
            // them.
            self.project()?;
        }
        let scope = self.image_scope()?;
        let is_match = |image: &&Image| scope.includes(image) && image.fingerprint.as_str().starts_with(prefix);
        let mut matches = self.view.images.values().filter(is_match);
        match (matches.next(), matches.next()) {
            (Some(image), None) => Ok(image.clone()),
            (Some(_), Some(_)) => Err(Error::invalid("fingerprint", format!("{prefix:?} matches more than one image"))),
            (None, _) => Err(not_found()),
        }
    }
}

/// Returns the fields that users may change, with their current values.
fn editable_fields(image: &Image) -> Edit {
    Edit {
        public: image.public,
        auto_update: image.auto_update,
        cached: image.cached,
        expires_at: image.expires_at,
        properties: image.properties.clone(),
        profiles: image.profiles.clone(),
    }
}

fn compute_etag(image: &Image) -> String {
    // `cached` marks an image that was fetched for an instance instead of being imported. It is not part of the ETag.
    etag::of(&Edit { cached: false, ..editable_fields(image) })
}

/// Parses the profiles of an image, which must exist in the caller's project.
pub fn parse_profiles(call: &Call, names: Option<&[String]>) -> Result<Option<Vec<ProfileName>>, Error> {
    parse_profiles_in(&call.view, &call.project()?, names)
}

/// Parses the profiles of an image in `project`. Returns `None`, which means the default profile, for `["default"]`.
pub fn parse_profiles_in(
    view: &StateView,
    project: &ProjectName,
    names: Option<&[String]>,
) -> Result<Option<Vec<ProfileName>>, Error> {
    let names = names.filter(|names| *names != ["default"]);
    names.map(|names| spec::resolve_profiles(view, project, names)).transpose()
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Image> {
    let scope = call.image_list_scope()?;
    let visible_images = call.view.images.values().filter(|i| scope.includes(i));
    filter
        .select(visible_images.map(|i| (image_url(&i.fingerprint) + &i.project.query_suffix(), render(&call.view, i))))
}

pub async fn get(call: Call, fingerprint: String) -> ObjectResult<wire::Image> {
    let image = call.find_readable_image(&fingerprint)?;
    outcome::with_etag(render(&call.view, &image), &compute_etag(&image))
}

pub async fn put(call: Call, fingerprint: String, body: wire::Put) -> Outcome {
    let image = call.find_image(&fingerprint)?;
    let edit = Edit {
        public: body.public.unwrap_or_default(),
        auto_update: body.auto_update.unwrap_or_default(),
        properties: body.properties.unwrap_or_default(),
        profiles: parse_profiles(&call, body.profiles.as_deref())?,
        expires_at: parse_expiry(&image, body.expires_at.as_deref())?,
        ..editable_fields(&image)
    };
    update(&call, &image, edit).await
}

pub async fn patch(call: Call, fingerprint: String, body: wire::Put) -> Outcome {
    let image = call.find_image(&fingerprint)?;
    let edit = Edit {
        public: body.public.unwrap_or(image.public),
        auto_update: body.auto_update.unwrap_or(image.auto_update),
        properties: spec::config_after_patch(&image.properties, body.properties.unwrap_or_default()),
        profiles: match &body.profiles {
            None => image.profiles.clone(),
            names => parse_profiles(&call, names.as_deref())?,
        },
        expires_at: parse_expiry(&image, body.expires_at.as_deref())?,
        ..editable_fields(&image)
    };
    update(&call, &image, edit).await
}

fn parse_expiry(image: &Image, expiry_text: Option<&str>) -> Result<Timestamp, Error> {
    match expiry_text {
        None => Ok(image.expires_at),
        Some(text) => clock::parse(text).map_err(|e| Error::invalid("expires_at", e)),
    }
}

async fn update(call: &Call, image: &Image, edit: Edit) -> Outcome {
    call.check_etag(|| compute_etag(image))?;
    spec::check_plain_text("properties", &edit.properties)?;
    if edit.auto_update && image.update_source.is_none() {
        return Err(Error::invalid("auto_update", "the image did not come from another server"));
    }
    let edit = ImageCommand::Edit { image: image.id(), edit: Box::new(edit) };
    call.propose(Command::Image(edit)).await?;
    call.publish_project_event("image-updated", image_url(&image.fingerprint), &image.project);
    outcome::done()
}

/// Looks for a newer version of an image at its source.
pub async fn refresh(call: Call, fingerprint_prefix: String) -> Outcome {
    let image = call.find_image(&fingerprint_prefix)?;
    let location = image_url(&image.fingerprint);
    let spec = OperationSpec {
        description: "Refreshing image",
        resources: vec![("images", location.clone())],
        project: Some(call.project()?),
        may_cancel: true,
        ..OperationSpec::default()
    };
    call.continue_in_operation(spec, |call, handle| async move {
        let new_fingerprint = pull::refresh(&call.tasks, &image, &handle).await?;
        call.publish_project_event("image-refreshed", location, &image.project);
        let mut metadata = Map::new();
        metadata.insert("refreshed".into(), new_fingerprint.is_some().into());
        if let Some(fingerprint) = new_fingerprint {
            metadata.insert("fingerprint".into(), fingerprint.to_string().into());
        }
        Ok(metadata)
    })
}

pub async fn delete(call: Call, fingerprint: String) -> Outcome {
    let image = call.find_image(&fingerprint)?;
    call.propose(Command::Image(ImageCommand::Remove(image.id()))).await?;
    let url = image_url(&image.fingerprint);
    call.publish_project_event("image-deleted", url.clone(), &image.project);
    let spec = OperationSpec {
        description: "Deleting image",
        resources: vec![("images", url)],
        project: Some(call.project()?),
        ..OperationSpec::default()
    };
    // The deletion is complete once the record is removed. The members that have the files remove them by themselves.
    call.completed_operation(spec)
}
