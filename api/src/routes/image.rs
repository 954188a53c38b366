//! Images: list, get, update, refresh, delete.

pub(crate) mod alias;
pub(crate) mod export;
mod here;
mod publish;
mod register;
mod scope;
mod secret;
pub(crate) mod source;
mod upload;

use axum::extract::Request;
use basalt_model::command::ImageCommand;
use basalt_model::image::{Edit, Image};
use basalt_model::instance::Kind;
use basalt_model::{Command, ProfileName, ProjectName, StateView, Timestamp};
use basalt_port::clock;
use basalt_service::operation::New;
use basalt_service::pull::{self, url};
use basalt_service::spec;
use basalt_types::image as wire;
use basalt_types::operation::Class;
use http::Method;
use serde_json::Map;

use crate::body::Json;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::etag;
use crate::filter::Filter;
use crate::reply::{self, Reply};
use crate::route::{Access, Feature, Parameter, Route};
use crate::routes::image::secret::Readable;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/images", Access::Public, list, "Images.")
            .with(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Image>(),
        Route::get("/1.0/images/{fingerprint}", Access::Public, get, "An image.").returns_editable::<wire::Image>(),
        Route::put(
            "/1.0/images/{fingerprint}",
            Access::Owner(Feature::Images),
            put,
            "Replaces the editable fields of an image.",
        )
        .in_turn("images")
        .takes::<wire::Put>()
        .edits(),
        Route::patch("/1.0/images/{fingerprint}", Access::Owner(Feature::Images), patch, "Changes an image.")
            .in_turn("images")
            .takes::<wire::Put>()
            .edits(),
        Route::delete("/1.0/images/{fingerprint}", Access::Owner(Feature::Images), delete, "Removes an image.")
            .starts_operation(),
        Route::post(
            "/1.0/images/{fingerprint}/refresh",
            Access::Owner(Feature::Images),
            refresh,
            "Updates an image from its source.",
        )
        .starts_operation(),
    ]
    .into_iter()
    .chain(alias::routes())
    .chain(export::routes())
    .chain(secret::routes())
    .chain(upload::routes())
    .map(Route::in_project)
    .collect()
}

/// Renders an image for clients.
pub(super) fn render(view: &StateView, image: &Image) -> wire::Image {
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
            certificate: source.certificate.clone(),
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
    pub(crate) fn image(&self, text: &str) -> Result<Image, Error> {
        let missing = || Error::NotFound("Image".into());
        if text.is_empty() {
            return Err(missing());
        }
        if !matches!(self.method, Method::GET | Method::HEAD) {
            // Callers that cannot see the project may read its public images, but not change them.
            self.project()?;
        }
        let scope = self.image_scope()?;
        let visible = |image: &&Image| scope.shows(image) && image.fingerprint.as_str().starts_with(text);
        let mut fits = self.view.images.values().filter(visible);
        match (fits.next(), fits.next()) {
            (Some(only), None) => Ok(only.clone()),
            (Some(_), Some(_)) => Err(Error::invalid("fingerprint", format!("{text:?} matches more than one image"))),
            (None, _) => Err(missing()),
        }
    }
}

/// Returns the fields that users may change, with their current values.
pub(super) fn editable(image: &Image) -> Edit {
    Edit {
        public: image.public,
        auto_update: image.auto_update,
        cached: image.cached,
        expires_at: image.expires_at,
        properties: image.properties.clone(),
        profiles: image.profiles.clone(),
    }
}

fn tag(image: &Image) -> String {
    etag::of(&Edit { cached: false, ..editable(image) })
}

/// Parses the profiles of an image, which must exist in the caller's project.
pub(super) fn profiles(call: &Call, given: Option<&[String]>) -> Result<Option<Vec<ProfileName>>, Error> {
    profiles_in(&call.view, &call.project()?, given)
}

fn profiles_in(
    view: &StateView,
    project: &ProjectName,
    given: Option<&[String]>,
) -> Result<Option<Vec<ProfileName>>, Error> {
    let given = given.filter(|given| *given != ["default"]);
    Ok(given.map(|given| spec::profiles(view, project, given)).transpose()?)
}

async fn list(call: Call) -> Reply {
    let scope = call.listed_images()?;
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let visible = call.view.images.values().filter(|i| scope.shows(i));
    let images = visible.map(|i| (i, render(&call.view, i))).filter(|(_, shown)| filter.takes(shown));
    match call.recursion() {
        0 => reply::sync(images.map(|(i, _)| url(&i.fingerprint) + &i.project.suffix()).collect::<Vec<_>>()),
        _ => reply::sync(images.map(|(_, shown)| shown).collect::<Vec<_>>()),
    }
}

async fn get(call: Call, Segment(text): Segment<String>, request: Request) -> Reply {
    let image = match call.readable(&text)? {
        Readable::Here(image) => image,
        Readable::At(node) => return call.forward(node, request).await,
    };
    reply::sync_etag(render(&call.view, &image), &tag(&image))
}

async fn put(call: Call, Segment(text): Segment<String>, Json(body): Json<wire::Put>) -> Reply {
    let image = call.image(&text)?;
    let edit = Edit {
        public: body.public.unwrap_or_default(),
        auto_update: body.auto_update.unwrap_or_default(),
        properties: body.properties.unwrap_or_default(),
        profiles: profiles(&call, body.profiles.as_deref())?,
        expires_at: expires_at(&image, body.expires_at.as_deref())?,
        ..editable(&image)
    };
    update(&call, &image, edit).await
}

async fn patch(call: Call, Segment(text): Segment<String>, Json(body): Json<wire::Put>) -> Reply {
    let image = call.image(&text)?;
    let edit = Edit {
        public: body.public.unwrap_or(image.public),
        auto_update: body.auto_update.unwrap_or(image.auto_update),
        properties: spec::merged(&image.properties, body.properties.unwrap_or_default()),
        profiles: match &body.profiles {
            None => image.profiles.clone(),
            given => profiles(&call, given.as_deref())?,
        },
        expires_at: expires_at(&image, body.expires_at.as_deref())?,
        ..editable(&image)
    };
    update(&call, &image, edit).await
}

fn expires_at(image: &Image, given: Option<&str>) -> Result<Timestamp, Error> {
    match given {
        None => Ok(image.expires_at),
        Some(text) => clock::parse(text).map_err(|e| Error::invalid("expires_at", e)),
    }
}

async fn update(call: &Call, image: &Image, edit: Edit) -> Reply {
    etag::check(&call.headers, || tag(image))?;
    spec::plain_text("properties", &edit.properties)?;
    if edit.auto_update && image.update_source.is_none() {
        return Err(Error::invalid("auto_update", "the image did not come from another server"));
    }
    let edit = ImageCommand::Edit { image: image.id(), edit: Box::new(edit) };
    call.propose(Command::Image(edit)).await?;
    call.happened_in("image-updated", url(&image.fingerprint), &image.project);
    reply::empty()
}

/// Looks for a newer version of an image at its source.
async fn refresh(call: Call, Segment(text): Segment<String>) -> Reply {
    let image = call.image(&text)?;
    let location = url(&image.fingerprint);
    let new = New {
        class: Class::Task,
        description: "Refreshing image",
        resources: vec![("images", location.clone())],
        project: Some(call.project()?),
        may_cancel: true,
        ..New::default()
    };
    let api = call.api.clone();
    let operation = api.start_operation(new, |handle| async move {
        let newer = pull::refresh(&call.api.tasks, &image, &handle).await?;
        call.happened_in("image-refreshed", location, &image.project);
        let mut metadata = Map::new();
        metadata.insert("refreshed".into(), newer.is_some().into());
        if let Some(fingerprint) = newer {
            metadata.insert("fingerprint".into(), fingerprint.to_string().into());
        }
        Ok(metadata)
    });
    reply::operation(&operation)
}

async fn delete(call: Call, Segment(text): Segment<String>) -> Reply {
    let image = call.image(&text)?;
    call.propose(Command::Image(ImageCommand::Remove(image.id()))).await?;
    let url = url(&image.fingerprint);
    call.happened_in("image-deleted", url.clone(), &image.project);
    let new = New {
        class: Class::Task,
        description: "Deleting image",
        resources: vec![("images", url)],
        project: Some(call.project()?),
        ..New::default()
    };
    // The image is already deleted with its record; its holders remove the files on their own.
    reply::operation(&call.api.start_operation(new, |_| async { Ok(Map::new()) }))
}
