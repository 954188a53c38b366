//! Images: list, get, update, refresh, delete.

pub mod alias;
pub mod catalog;
mod here;
mod publish;
mod register;
mod scope;
pub mod secret;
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
use crate::pull::{self, url};
use crate::{etag, spec};

/// Renders an image for clients.
fn render(view: &StateView, image: &Image) -> wire::Image {
    let id = image.id();
    let aliases = view.aliases.values().filter(|a| a.image() == id);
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
        created_at: clock::text(image.created_at),
        expires_at: clock::text(image.expires_at),
        last_used_at: clock::text(image.last_used_at),
        uploaded_at: clock::text(image.uploaded_at),
        project: image.project.to_string(),
    }
}

impl Call {
    /// Returns the project's image whose fingerprint starts with `text`, if it is the only one and the caller may see
    /// it.
    ///
    /// # Errors
    /// No image matches, or more than one does.
    pub(crate) fn find_image(&self, text: &str) -> Result<Image, Error> {
        let missing = || Error::NotFound("Image".into());
        if text.is_empty() {
            return Err(missing());
        }
        if self.parameters.can_write {
            // Callers that cannot see the project may read its public images, but not change them.
            self.project()?;
        }
        let scope = self.image_scope()?;
        let visible = |image: &&Image| scope.includes(image) && image.fingerprint.as_str().starts_with(text);
        let mut matching = self.view.images.values().filter(visible);
        match (matching.next(), matching.next()) {
            (Some(only), None) => Ok(only.clone()),
            (Some(_), Some(_)) => Err(Error::invalid("fingerprint", format!("{text:?} matches more than one image"))),
            (None, _) => Err(missing()),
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
    etag::of(&Edit { cached: false, ..editable_fields(image) })
}

/// Parses the profiles of an image, which must exist in the caller's project.
pub fn parse_profiles(call: &Call, given: Option<&[String]>) -> Result<Option<Vec<ProfileName>>, Error> {
    parse_profiles_in(&call.view, &call.project()?, given)
}

pub fn parse_profiles_in(
    view: &StateView,
    project: &ProjectName,
    given: Option<&[String]>,
) -> Result<Option<Vec<ProfileName>>, Error> {
    let given = given.filter(|given| *given != ["default"]);
    given.map(|given| spec::resolve_profiles(view, project, given)).transpose()
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Image> {
    let scope = call.image_list_scope()?;
    let visible = call.view.images.values().filter(|i| scope.includes(i));
    filter.select(visible.map(|i| (url(&i.fingerprint) + &i.project.query_suffix(), render(&call.view, i))))
}

pub async fn get(call: Call, text: String) -> ObjectResult<wire::Image> {
    let image = call.find_readable_image(&text)?;
    outcome::with_etag(render(&call.view, &image), &compute_etag(&image))
}

pub async fn put(call: Call, text: String, body: wire::Put) -> Outcome {
    let image = call.find_image(&text)?;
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

pub async fn patch(call: Call, text: String, body: wire::Put) -> Outcome {
    let image = call.find_image(&text)?;
    let edit = Edit {
        public: body.public.unwrap_or(image.public),
        auto_update: body.auto_update.unwrap_or(image.auto_update),
        properties: spec::config_after_patch(&image.properties, body.properties.unwrap_or_default()),
        profiles: match &body.profiles {
            None => image.profiles.clone(),
            given => parse_profiles(&call, given.as_deref())?,
        },
        expires_at: parse_expiry(&image, body.expires_at.as_deref())?,
        ..editable_fields(&image)
    };
    update(&call, &image, edit).await
}

fn parse_expiry(image: &Image, given: Option<&str>) -> Result<Timestamp, Error> {
    match given {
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
    call.publish_project_event("image-updated", url(&image.fingerprint), &image.project);
    outcome::done()
}

/// Looks for a newer version of an image at its source.
pub async fn refresh(call: Call, text: String) -> Outcome {
    let image = call.find_image(&text)?;
    let location = url(&image.fingerprint);
    let new = OperationSpec {
        description: "Refreshing image",
        resources: vec![("images", location.clone())],
        project: Some(call.project()?),
        may_cancel: true,
        ..OperationSpec::default()
    };
    call.continue_in_operation(new, |call, handle| async move {
        let newer = pull::refresh(&call.tasks, &image, &handle).await?;
        call.publish_project_event("image-refreshed", location, &image.project);
        let mut metadata = Map::new();
        metadata.insert("refreshed".into(), newer.is_some().into());
        if let Some(fingerprint) = newer {
            metadata.insert("fingerprint".into(), fingerprint.to_string().into());
        }
        Ok(metadata)
    })
}

pub async fn delete(call: Call, text: String) -> Outcome {
    let image = call.find_image(&text)?;
    call.propose(Command::Image(ImageCommand::Remove(image.id()))).await?;
    let url = url(&image.fingerprint);
    call.publish_project_event("image-deleted", url.clone(), &image.project);
    let new = OperationSpec {
        description: "Deleting image",
        resources: vec![("images", url)],
        project: Some(call.project()?),
        ..OperationSpec::default()
    };
    // The image is already deleted with its record; its holders remove the files on their own.
    call.completed_operation(new)
}
