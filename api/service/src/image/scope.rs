//! Images that a request covers, and which of them the caller may see.
//!
//! A project either has its own images, or shares those of the default project. Its image project is the project that
//! holds its images: the project itself, or the default project.

use std::collections::BTreeSet;

use basalt_model::ProjectName;
use basalt_model::image::Image;

use crate::call::Call;
use crate::error::Error;
use crate::pull::ImageOptions;

/// Images that a request covers.
#[derive(Debug)]
pub(crate) struct ImageScope {
    /// Project whose images are covered; `None` for all projects.
    project: Option<ProjectName>,
    /// Projects in which the caller sees all images; in others it sees only public ones.
    fully_visible_projects: BTreeSet<ProjectName>,
}

impl ImageScope {
    /// Whether the request covers an image and the caller may see it.
    pub(crate) fn includes(&self, image: &Image) -> bool {
        let is_in_project = self.project.as_ref().is_none_or(|project| *project == image.project);
        is_in_project && (image.public || self.fully_visible_projects.contains(&image.project))
    }
}

impl Call {
    /// Returns the default options for an image that this request adds. For a restricted client, `tenant_project`
    /// records the request's project, which may use the images of the default project instead of its own.
    pub fn default_image_options(&self) -> Result<ImageOptions, Error> {
        let project = self.project()?;
        let tenant = if self.caller.has_full_access() { None } else { Some(project) };
        Ok(ImageOptions { tenant_project: tenant, ..ImageOptions::for_project(self.image_project()?) })
    }

    /// Whether the caller may add only unmodified downloads from image servers. That is the case if its project shares
    /// the images of the default project, and it lacks the necessary right there. Such a caller must not add images of
    /// its own, because other tenants trust the images of the default project.
    pub(crate) fn may_only_cache_images(&self) -> Result<bool, Error> {
        Ok(!self.caller.is_allowed_in(&self.image_project()?))
    }

    /// Checks that the caller may add an image with its own contents, aliases and properties.
    pub(crate) fn check_may_add_images(&self) -> Result<(), Error> {
        if !self.may_only_cache_images()? {
            return Ok(());
        }
        Err(Error::Forbidden(
            "this project shares the images of the default project, to which it can only add downloads that are private \
             and have no alias: use a project with features.images=true"
                .into(),
        ))
    }

    /// Returns the scope for the images of the request's project. A caller that may not see the project gets only its
    /// public images. To such a caller, a project that does not exist looks like a project that shares the images of
    /// the default project.
    ///
    /// # Errors
    /// The project does not exist, and the caller may know that.
    pub(crate) fn image_scope(&self) -> Result<ImageScope, Error> {
        match self.project() {
            Ok(project) => {
                let image_project = self.view.image_project(&project);
                let fully_visible_projects =
                    self.caller.is_trusted().then(|| image_project.clone()).into_iter().collect();
                Ok(ImageScope { project: Some(image_project), fully_visible_projects })
            }
            Err(error) if self.caller.has_full_access() => Err(error),
            Err(_) => {
                let requested_project = self.parameters.project.as_deref().and_then(|name| ProjectName::new(name).ok());
                let image_project =
                    self.view.image_project(&requested_project.unwrap_or_else(ProjectName::default_project));
                Ok(ImageScope { project: Some(image_project), fully_visible_projects: BTreeSet::new() })
            }
        }
    }

    /// Returns the images that a list covers: those of one project, or of all projects with `all-projects`.
    pub(crate) fn image_list_scope(&self) -> Result<ImageScope, Error> {
        if !self.parameters.all_projects {
            return self.image_scope();
        }
        let visible_projects = self.listed_projects()?;
        let visible_projects = if self.caller.is_trusted() { visible_projects } else { Vec::new() };
        Ok(ImageScope {
            project: None,
            fully_visible_projects: visible_projects.iter().map(|project| self.view.image_project(project)).collect(),
        })
    }
}
