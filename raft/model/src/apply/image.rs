//! Applies the commands for images and their aliases.
//!
//! A holder is a member that stores the files of an image. All projects that have an image share its files, so all
//! images with the same fingerprint have the same holders. An image's `tenant_project` is the project in which a
//! client that is restricted to certain projects added it. The module `own` decides whether a project has its own
//! images or uses those of the default project.

use std::collections::{BTreeMap, BTreeSet};

use super::{Outcome, already_exists, invalid, not_found};
use crate::change::{Change, ProjectObject, Scope, Section};
use crate::command::ImageCommand;
use crate::image::{Alias, Edit, Image, own};
use crate::instance::{Instance, Origin};
use crate::level::LEVEL_10;
use crate::{AliasKey, AliasName, ClusterState, Fingerprint, ImageKey, NodeId, ProjectName, Rejected, Timestamp};

/// Maximum number of images that a refusal lists.
const MAX_LISTED_IMAGES: usize = 10;
/// Number of fingerprint digits that are shown for an image without an alias.
const SHORT_FINGERPRINT_LENGTH: usize = 12;

impl Change for ImageCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            ImageCommand::Add(image) => add(state, image),
            ImageCommand::Update { image: id, public, expires_at, properties } => {
                let image = find_image_mut(state, id)?;
                image.public = *public;
                image.expires_at = *expires_at;
                image.properties = properties.clone();
                Ok(())
            }
            ImageCommand::Remove(id) => remove_if_unused(state, id),
            ImageCommand::AddHolder { fingerprint, node } => {
                check_member_exists(state, *node)?;
                let mut holders = find_holders(state, fingerprint)?;
                holders.insert(*node);
                set_holders(state, fingerprint, &holders);
                Ok(())
            }
            ImageCommand::DropHolder { fingerprint, node } => {
                let mut holders = find_holders(state, fingerprint)?;
                if holders.remove(node) && holders.is_empty() {
                    return Err(Rejected::Busy(format!("member {node} holds the only copy of image {fingerprint}")));
                }
                set_holders(state, fingerprint, &holders);
                Ok(())
            }
            ImageCommand::SetAlias { alias, replace } => set_alias(state, alias, *replace),
            ImageCommand::RemoveAlias(id) => {
                if state.image_aliases.remove(id) {
                    Ok(())
                } else {
                    Err(not_found("image alias", &id.name))
                }
            }
            ImageCommand::RenameAlias { name, to } => rename_alias(state, name, to),
            ImageCommand::Edit { image: id, edit } => {
                let image = find_image_mut(state, id)?;
                let Edit { public, auto_update, cached, expires_at, properties, profiles } = &**edit;
                image.public = *public;
                image.auto_update = *auto_update;
                image.cached = *cached;
                image.expires_at = *expires_at;
                image.properties = properties.clone();
                image.profiles = profiles.clone();
                Ok(())
            }
            ImageCommand::Expire { image: id, unused_since } => {
                let image = find_image_mut(state, id)?;
                if image.cached && image.last_use() <= *unused_since {
                    remove_if_unused(state, id)
                } else {
                    Err(Rejected::Busy("the image is wanted again".into()))
                }
            }
        }
    }

    fn feature_level(&self) -> u32 {
        // Members of level 1 only know images of the default project. Other projects need level 2.
        let level_for = |project: &ProjectName| 1 + u32::from(!project.is_default());
        match self {
            ImageCommand::Add(image) if image.tenant_project.is_some() => LEVEL_10,
            ImageCommand::Add(image) if image.needs_feature_level_2() => 2,
            ImageCommand::Add(image) => level_for(&image.project),
            ImageCommand::Update { image: id, .. } | ImageCommand::Remove(id) => level_for(&id.project),
            ImageCommand::SetAlias { alias, .. } => level_for(&alias.project),
            ImageCommand::RemoveAlias(id) | ImageCommand::RenameAlias { name: id, .. } => level_for(&id.project),
            ImageCommand::AddHolder { .. } | ImageCommand::DropHolder { .. } => 1,
            ImageCommand::Edit { .. } | ImageCommand::Expire { .. } => 2,
        }
    }

    fn scope(&self, state: &ClusterState) -> Scope {
        // The scope is the projects whose limits are checked. Only a new image can exceed a limit.
        let ImageCommand::Add(image) = self else { return Scope::Nothing };
        Scope::of_project_data(state, image.quota_project())
    }

    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>> {
        let to_object = |image: &Image| ProjectObject {
            section: Section::Images,
            object_type: "image",
            collection: "images",
            name: image.fingerprint.to_string(),
            removal_command: Some(ImageCommand::Remove(image.id())),
        };
        state.images_of(project).map(to_object).collect()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        let is_member = |node: &NodeId| state.members.contains_key(node);
        let mut holders_by_fingerprint = BTreeMap::new();
        for (id, image) in state.images.iter() {
            if image.holders.is_empty() || !image.holders.iter().all(is_member) {
                violations.push(format!("image {id} is held by nobody, or by a stranger"));
            }
            if *id != image.id() {
                violations.push(format!("image {id} is kept under another fingerprint, or in another project"));
            }
            if let Err(why) = own::check(state, &image.project) {
                violations.push(format!("image {id} may not be where it is: {why}"));
            }
            if *holders_by_fingerprint.entry(&image.fingerprint).or_insert(&image.holders) != &image.holders {
                violations.push(format!("image {id} has the files of another, and other holders"));
            }
        }
        for (id, alias) in state.image_aliases.iter() {
            if *id != alias.id() {
                violations.push(format!("alias {id} is kept under another name, or in another project"));
            }
            if !state.images.contains_key(&alias.image()) {
                violations.push(format!("alias {id} points to an image that its project does not have"));
            }
        }
    }
}

fn find_image_mut<'a>(state: &'a mut ClusterState, id: &ImageKey) -> Result<&'a mut Image, Rejected> {
    state.images.get_mut(id).ok_or_else(|| not_found("image", &id.name))
}

fn remove_if_unused(state: &mut ClusterState, id: &ImageKey) -> Outcome {
    find_image_mut(state, id)?;
    let origin = Origin::Image(id.name.clone());
    let is_being_created =
        |i: &&Instance| i.spec.origin == origin && i.report.is_none() && state.image_project(&i.project) == id.project;
    if let Some(new_instance) = state.instances.values().find(is_being_created) {
        return Err(Rejected::Busy(format!("instance {} is being created from this image", new_instance.name)));
    }
    remove_with_aliases(state, id);
    Ok(())
}

/// Updates the last use of the image that an instance of a project is being created from.
pub(super) fn record_use(
    state: &mut ClusterState,
    project: &ProjectName,
    fingerprint: &Fingerprint,
    used_at: Timestamp,
) {
    let id = state.image_key(project, fingerprint);
    // Members of level 1 do not store the time of last use. No member stores it below level 2, so that the state is
    // the same on all members.
    if state.feature_level >= 2
        && let Some(image) = state.images.get_mut(&id)
    {
        image.last_used_at = image.last_used_at.max(used_at);
    }
}

fn find_holders(state: &ClusterState, fingerprint: &Fingerprint) -> Result<BTreeSet<NodeId>, Rejected> {
    let image = state.image_with_fingerprint(fingerprint).ok_or_else(|| not_found("image", fingerprint))?;
    Ok(image.holders.clone())
}

/// Records the holders of the files in all images with this fingerprint.
fn set_holders(state: &mut ClusterState, fingerprint: &Fingerprint, holders: &BTreeSet<NodeId>) {
    let ids: Vec<ImageKey> = state.images.keys().filter(|id| id.name == *fingerprint).cloned().collect();
    for id in ids {
        if let Some(image) = state.images.get_mut(&id) {
            image.holders.clone_from(holders);
        }
    }
}

/// Refuses the removal of a member that has the only copy of an image, and names those images. Cached images that were
/// downloaded for an instance do not count: the cluster fetches them again when needed.
pub(super) fn check_no_only_copy(state: &ClusterState, node: NodeId) -> Outcome {
    let can_download_again = |image: &Image| image.cached && image.update_source.is_some();
    let is_lost = |image: &&Image| image.holders.iter().all(|holder| *holder == node) && !can_download_again(image);
    let lost_images: Vec<&Image> = state.images.values().filter(is_lost).collect();
    if lost_images.is_empty() {
        return Ok(());
    }
    let describe_image = |image: &&Image| {
        let name = match state.image_aliases.values().find(|alias| alias.image() == image.id()) {
            Some(alias) => alias.name.as_str(),
            None => &image.fingerprint.as_str()[..SHORT_FINGERPRINT_LENGTH],
        };
        format!("{name} (project {})", image.project)
    };
    let mut names: Vec<String> = lost_images.iter().take(MAX_LISTED_IMAGES).map(describe_image).collect();
    if lost_images.len() > MAX_LISTED_IMAGES {
        names.push(format!("and {} more", lost_images.len() - MAX_LISTED_IMAGES));
    }
    Err(Rejected::Busy(format!(
        "the member has the only copy of {} image(s): {}. Copy them to another cluster with `image copy`, or raise \
         cluster.images_minimal_replica and wait until other members have copies, or use --force to lose them",
        lost_images.len(),
        names.join(", ")
    )))
}

fn check_member_exists(state: &ClusterState, node: NodeId) -> Outcome {
    if state.members.contains_key(&node) { Ok(()) } else { Err(not_found("member", node)) }
}

fn add(state: &mut ClusterState, image: &Image) -> Outcome {
    // The project must exist, and have its own images instead of those of the default project.
    own::check(state, &image.project)?;
    if let Some(missing_project) = image.tenant_project.as_ref().filter(|tenant| !state.projects.contains_key(*tenant))
    {
        return Err(not_found("project", missing_project));
    }
    if state.images.contains_key(&image.id()) {
        return Err(already_exists("image", &image.fingerprint));
    }
    if image.holders.is_empty() {
        return Err(invalid("holders", "an image needs a member that holds it"));
    }
    for holder in &image.holders {
        check_member_exists(state, *holder)?;
    }
    let mut holders = image.holders.clone();
    if let Some(existing_image) = state.image_with_fingerprint(&image.fingerprint) {
        // The fingerprint is the hash of all files together, so the same bytes have the same fingerprint however they
        // are split into files. A different split is refused, because images with one fingerprint share their files.
        if existing_image.format != image.format {
            return Err(invalid("fingerprint", "the cluster has these bytes as an image that is divided otherwise"));
        }
        holders.extend(&existing_image.holders);
    }
    state.images.insert(image.id(), image.clone());
    set_holders(state, &image.fingerprint, &holders);
    Ok(())
}

/// Removes an image and the aliases that point to it.
pub(super) fn remove_with_aliases(state: &mut ClusterState, id: &ImageKey) {
    state.image_aliases.retain(|_, alias| alias.image() != *id);
    state.images.remove(id);
}

fn set_alias(state: &mut ClusterState, alias: &Alias, replace: bool) -> Outcome {
    if !state.images.contains_key(&alias.image()) {
        return Err(not_found("image", &alias.target));
    }
    if !replace && state.image_aliases.contains_key(&alias.id()) {
        return Err(already_exists("image alias", &alias.name));
    }
    state.image_aliases.insert(alias.id(), alias.clone());
    Ok(())
}

fn rename_alias(state: &mut ClusterState, id: &AliasKey, to: &AliasName) -> Outcome {
    let Some(alias) = state.image_aliases.get(id).cloned() else { return Err(not_found("image alias", &id.name)) };
    let renamed_alias = Alias { name: to.clone(), ..alias };
    if state.image_aliases.contains_key(&renamed_alias.id()) {
        return Err(already_exists("image alias", to));
    }
    state.image_aliases.remove(id);
    state.image_aliases.insert(renamed_alias.id(), renamed_alias);
    Ok(())
}

/// Refuses to change which project's images a project uses while it has instances or images.
pub(super) fn check_feature_change(
    state: &ClusterState,
    project: &ProjectName,
    config: &BTreeMap<String, String>,
) -> Outcome {
    if (state.image_project(project) == *project) == own::has_own_images(project, config) {
        return Ok(());
    }
    let instance = state.instances.values().find(|i| i.project == *project);
    let instance = instance.map(|i| format!("instance {}", i.name));
    let describe_image = || state.images_of(project).next().map(|image| format!("image {}", image.fingerprint));
    match instance.or_else(describe_image) {
        Some(object) => {
            Err(Rejected::Busy(format!("{} cannot be changed: the project has {object}", own::OWN_IMAGES_KEY)))
        }
        None => Ok(()),
    }
}

/// Moves images and aliases to the new name of their project.
pub(super) fn rename_project(state: &mut ClusterState, name: &ProjectName, to: &ProjectName) {
    let images: Vec<Image> = state.images_of(name).cloned().collect();
    for image in images {
        state.images.remove(&image.id());
        let image = Image { project: to.clone(), ..image };
        state.images.insert(image.id(), image);
    }
    let aliases: Vec<Alias> = state.image_aliases.values().filter(|alias| alias.project == *name).cloned().collect();
    for alias in aliases {
        state.image_aliases.remove(&alias.id());
        let alias = Alias { project: to.clone(), ..alias };
        state.image_aliases.insert(alias.id(), alias);
    }
}

/// Updates the images that a tenant has added, after its project `name` was renamed to `to`, or removed (`None`).
pub(super) fn replace_tenant_project(state: &mut ClusterState, name: &ProjectName, to: Option<&ProjectName>) {
    let tenant_images: Vec<Image> =
        state.images.values().filter(|i| i.tenant_project.as_ref() == Some(name)).cloned().collect();
    for image in tenant_images {
        // The tenant chose the image server. Once its project is removed, nothing would restrict later downloads, so
        // automatic updates end.
        let auto_update = image.auto_update && to.is_some();
        state.images.insert(image.id(), Image { tenant_project: to.cloned(), auto_update, ..image });
    }
}
