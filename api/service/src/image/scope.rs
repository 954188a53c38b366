//! Images that a request covers, and which of them the caller may see.

use std::collections::BTreeSet;

use basalt_model::ProjectName;
use basalt_model::image::Image;

use crate::call::Call;
use crate::error::Error;
use crate::pull::ImageOptions;

/// Images that a request covers.
#[derive(Debug)]
pub(crate) struct Scope {
    /// Project whose images are covered; `None` for all projects.
    of: Option<ProjectName>,
    /// Projects in which the caller sees all images; in others it sees only public ones.
    open: BTreeSet<ProjectName>,
}

impl Scope {
    /// Whether the request covers an image and the caller may see it.
    pub(crate) fn shows(&self, image: &Image) -> bool {
        let meant = self.of.as_ref().is_none_or(|of| *of == image.project);
        meant && (image.public || self.open.contains(&image.project))
    }
}

impl Call {
    /// Returns the default options for an image that this request adds.
    pub fn image_options(&self) -> Result<ImageOptions, Error> {
        let project = self.project()?;
        let tenant = if self.who.has_full_access() { None } else { Some(project) };
        Ok(ImageOptions { tenant, ..ImageOptions::of(self.image_project()?) })
    }

    /// Whether the caller may only cache downloads, because its project shares the images of the default project. Other
    /// tenants would trust whatever else it added there.
    pub(crate) fn only_caches_images(&self) -> Result<bool, Error> {
        Ok(!self.who.sees(&self.image_project()?))
    }

    /// Checks that the caller may add an image with its own contents, aliases and properties.
    pub(crate) fn check_adds_images(&self) -> Result<(), Error> {
        if !self.only_caches_images()? {
            return Ok(());
        }
        Err(Error::Forbidden(
            "this project shares the images of the default project, to which it can only add downloads that are private \
             and have no alias: use a project with features.images=true"
                .into(),
        ))
    }

    /// Returns the images of the request's project. A caller that may not see the project gets only its public images.
    /// To such a caller, a project that does not exist looks like one that shares the images of the default project.
    ///
    /// # Errors
    /// The project does not exist, and the caller may know that.
    pub(crate) fn image_scope(&self) -> Result<Scope, Error> {
        match self.project() {
            Ok(project) => {
                let of = self.view.image_project(&project);
                let open = self.who.trusted().then(|| of.clone()).into_iter().collect();
                Ok(Scope { of: Some(of), open })
            }
            Err(error) if self.who.has_full_access() => Err(error),
            Err(_) => {
                let named = self.parameters.project.as_deref().and_then(|name| ProjectName::new(name).ok());
                let of = self.view.image_project(&named.unwrap_or_else(ProjectName::default_project));
                Ok(Scope { of: Some(of), open: BTreeSet::new() })
            }
        }
    }

    /// Returns the images that a list covers: those of one project, or of all projects with `all-projects`.
    pub(crate) fn listed_images(&self) -> Result<Scope, Error> {
        if !self.parameters.all_projects {
            return self.image_scope();
        }
        let seen = self.projects()?;
        let seen = if self.who.trusted() { seen } else { Vec::new() };
        Ok(Scope { of: None, open: seen.iter().map(|project| self.view.image_project(project)).collect() })
    }
}
