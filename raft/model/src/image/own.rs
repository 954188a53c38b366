//! Images of projects. A project either has its own images and aliases, or uses those of the default project. Images
//! for its instances are looked up in only one of the two projects, never in both.

use std::collections::{BTreeMap, BTreeSet};

use super::Image;
use crate::keys::{Key, project};
use crate::rejected::{Outcome, invalid, not_found};
use crate::{ClusterState, Fingerprint, ImageKey, ProjectName};

/// Key that gives a project its own images.
pub const OWN_IMAGES_KEY: Key<bool> = project::FEATURES_IMAGES;

/// Whether a project with this configuration has its own images.
pub(crate) fn has_own_images(project: &ProjectName, config: &BTreeMap<String, String>) -> bool {
    project.is_default() || OWN_IMAGES_KEY.of(config)
}

impl ClusterState {
    /// Returns the project whose images and aliases `project` uses: itself, or the default project.
    pub fn image_project(&self, project: &ProjectName) -> ProjectName {
        match self.projects.get(project) {
            Some(project_record) if has_own_images(project, &project_record.config) => project.clone(),
            Some(_) | None => ProjectName::default_project(),
        }
    }

    /// Returns the key of the image that a fingerprint refers to in a project.
    pub fn image_key(&self, project: &ProjectName, fingerprint: &Fingerprint) -> ImageKey {
        ImageKey { project: self.image_project(project), name: fingerprint.clone() }
    }

    /// Returns the images that belong to a project.
    pub fn images_of(&self, project: &ProjectName) -> impl Iterator<Item = &Image> {
        self.images.values().filter(move |image| image.project == *project)
    }

    /// Returns an image with this fingerprint from any project: the files are the same for all.
    pub fn image_with_fingerprint(&self, fingerprint: &Fingerprint) -> Option<&Image> {
        self.images.values().find(|image| image.fingerprint == *fingerprint)
    }

    /// Returns the fingerprints of all images in all projects. Files with any other fingerprint are unused.
    pub fn image_fingerprints(&self) -> BTreeSet<&Fingerprint> {
        self.images.keys().map(|key| &key.name).collect()
    }
}

/// Checks that a project can have images: it must exist, and have images of its own.
pub(crate) fn check(state: &ClusterState, project: &ProjectName) -> Outcome {
    if !state.projects.contains_key(project) {
        return Err(not_found("project", project));
    }
    if state.image_project(project) == *project {
        Ok(())
    } else {
        Err(invalid("project", format!("{project} has no images of its own: {OWN_IMAGES_KEY} is not set")))
    }
}
