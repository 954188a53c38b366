//! Requests that list, show, create and delete storage pools.
//!
//! As in Incus, a pool can be created in two phases. Requests with the query parameter `target=MEMBER` store the
//! settings that are specific to that member, and a final request without `target` creates the pool. Between the
//! phases, the pool is a "pending object", and exists only as those "pending settings".

pub mod edit;

use std::collections::BTreeMap;

use basalt_model::command::PoolCommand;
use basalt_model::keys::{self, pool};
use basalt_model::pending::{Object, PendingSettings};
use basalt_model::pool::{Pool, PoolKind, PoolStatus};
use basalt_model::{Command, Generation, NodeId, PoolName, quota};
use basalt_types::pool as wire;

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::volume::edit::wait_for_volume_removals;
use crate::{etag, spec};

/// Combines the statuses of a pool on all members into one of the values that clients know: `Errored` if the pool has
/// failed on a member, `Pending` if a member has not reported yet, and otherwise `Created`.
fn overall_status(call: &Call, pool: &Pool) -> &'static str {
    let status_on = |id: &NodeId| pool.status.get(id);
    let member_statuses: Vec<_> = call.view.members.keys().map(status_on).collect();
    if member_statuses.iter().any(|s| matches!(s, Some(PoolStatus::Failed { .. }))) {
        return "Errored";
    }
    if member_statuses.iter().any(Option::is_none) { "Pending" } else { "Created" }
}

/// Returns the configuration; with `node`, that member's own keys override it.
fn effective_config(pool: &Pool, node: Option<NodeId>) -> basalt_types::Map {
    let mut config = pool.config.clone();
    if let Some(member_config) = node.and_then(|id| pool.member_config.get(&id)) {
        config.extend(member_config.clone());
    }
    config
}

fn to_wire(call: &Call, pool: &Pool, node: Option<NodeId>) -> wire::Pool {
    // Like LXD and Incus, a server with no other members reports the location `none`.
    let locations = match call.view.members.len() {
        0 | 1 => vec!["none".to_owned()],
        _ => call.view.members.values().map(|m| m.name.to_string()).collect(),
    };
    wire::Pool {
        name: pool.name.to_string(),
        driver: pool.kind.as_str().into(),
        description: pool.description.clone(),
        config: effective_config(pool, node),
        status: overall_status(call, pool).into(),
        locations,
        used_by: call.visible_urls(call.view.urls_of_objects_using_pool(&pool.name)),
    }
}

fn pending_to_wire(call: &Call, name: &str, pending_settings: &PendingSettings) -> wire::Pool {
    let members = pending_settings.members.keys().filter_map(|id| call.view.members.get(id));
    wire::Pool {
        name: name.to_owned(),
        driver: pending_settings.driver.clone(),
        status: "Pending".into(),
        locations: members.map(|m| m.name.to_string()).collect(),
        ..wire::Pool::default()
    }
}

impl Call {
    /// Returns the pool of that name.
    ///
    /// # Errors
    /// The pool does not exist, or is hidden from the request's project because its disk quota in that pool is zero.
    pub fn find_pool(&self, name: &str) -> Result<Pool, Error> {
        let not_found_error = || Error::NotFound("Storage pool".into());
        let name = PoolName::new(name).map_err(|_| not_found_error())?;
        self.view.pools.get(&name).filter(|p| self.may_see_pool(p)).cloned().ok_or_else(not_found_error)
    }

    fn may_see_pool(&self, pool: &Pool) -> bool {
        let project = self.project().ok().and_then(|name| self.view.projects.get(&name));
        !project.is_some_and(|project| quota::hides_pool(project, &pool.name))
    }

    /// Returns the member whose settings of a pool the request is about: the one in `target=`, or the only member of
    /// the cluster.
    fn pool_request_member(&self) -> Result<Option<NodeId>, Error> {
        let has_target = self.target().is_some();
        let is_only_member = self.view.members.len() == 1;
        Ok(self.remote_target_member()?.or_else(|| (has_target || is_only_member).then(|| self.local_member_id())))
    }
}

fn compute_etag(pool: &Pool, node: Option<NodeId>) -> String {
    etag::of(&(&pool.description, effective_config(pool, node)))
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Pool> {
    let member = call.pool_request_member()?;
    let mut pools: Vec<wire::Pool> = {
        let visible_pools = call.view.pools.values().filter(|p| call.may_see_pool(p));
        visible_pools.map(|p| to_wire(&call, p, member)).collect()
    };
    pools.extend(call.pending_objects().iter().filter_map(|(object, pending_settings)| match object {
        Object::Pool(name) => Some(pending_to_wire(&call, name.as_str(), pending_settings)),
        Object::Network(_) => None,
    }));
    filter.select(pools.into_iter().map(|pool| (format!("/1.0/storage-pools/{}", pool.name), pool)))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Pool> {
    if let Some(pending_settings) =
        PoolName::new(name.as_str()).ok().and_then(|name| call.pending_settings_of(&Object::Pool(name)))
    {
        return outcome::without_etag(pending_to_wire(&call, &name, &pending_settings));
    }
    let pool = call.find_pool(&name)?;
    let member = call.pool_request_member()?;
    outcome::with_etag(to_wire(&call, &pool, member), &compute_etag(&pool, member))
}

/// Whether a key may have a different value on each member.
fn is_member_specific(key: &str) -> bool {
    keys::find(pool::TABLE, key).is_some_and(|entry| entry.is_member_specific)
}

/// Validates `config` as the replacement of `current_config`, and returns it without the keys that have empty values.
fn check_config(
    call: &Call,
    config: basalt_types::Map,
    current_config: &basalt_types::Map,
) -> Result<basalt_types::Map, Error> {
    spec::check_changed_config(&call.view, pool::TABLE, &config, current_config)?;
    Ok(config.into_iter().filter(|(_, value)| !value.is_empty()).collect())
}

/// Refuses the keys that pools of this kind do not use.
fn check_driver_keys(kind: PoolKind, config: &basalt_types::Map) -> Result<(), Error> {
    let Some(key) = kind.unused_keys().find(|key| config.contains_key(*key)) else { return Ok(()) };
    let remedy = if key == pool::SIZE.name() { "leave it out, or use the driver btrfs or zfs" } else { "leave it out" };
    Err(Error::invalid(format!("config.{key}"), format!("has no effect on a {} pool: {remedy}", kind.as_str())))
}

/// Creates a pool. A request with `target=` only stores that member's keys as pending settings, and the final request,
/// without a target, creates the pool with them.
pub async fn create(call: Call, body: wire::Post) -> Outcome {
    let name = PoolName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let kind = PoolKind::from_name(&body.driver).ok_or_else(|| match body.driver.as_str() {
        "" => Error::invalid("driver", "is missing: btrfs, ceph, dir, shared or zfs"),
        other => Error::invalid("driver", format!("{other:?} is not supported: use btrfs, ceph, dir, shared or zfs")),
    })?;
    let config = check_config(&call, body.config, &basalt_types::Map::new())?;
    check_driver_keys(kind, &config)?;
    let location = format!("/1.0/storage-pools/{name}");
    let fuse_warning = spec::root_disk::zfs_fuse_warning(&call.view, &name, kind);
    let object = Object::Pool(name.clone());
    let pending_settings = call.pending_settings_of(&object).unwrap_or_default();
    if !pending_settings.driver.is_empty() && pending_settings.driver != kind.as_str() {
        return Err(Error::invalid("driver", format!("must be {}, as set for the members", pending_settings.driver)));
    }
    if let Some(member) = call.target() {
        if call.view.pools.contains_key(&name) {
            return Err(Error::AlreadyExists("The storage pool already exists".into()));
        }
        if let Some(key) = config.keys().find(|k| !is_member_specific(k)) {
            return Err(Error::invalid(
                format!("config.{key}"),
                "is not member-specific: set it in the final request, without target",
            ));
        }
        call.set_pending_settings(object, kind.as_str(), member, config).await?;
        return outcome::created(&location);
    }
    if kind.uses_key(pool::CEPH_USER_NAME.name()) && !config.contains_key(pool::CEPH_USER_NAME.name()) {
        return Err(Error::invalid(
            format!("config.{}", pool::CEPH_USER_NAME),
            "is missing. QEMU holds this user's key, so name one that can only use this OSD pool: `ceph auth \
             get-or-create client.basalt mon 'profile rbd' osd 'profile rbd pool=POOL'` creates the user basalt",
        ));
    }
    let member_config: BTreeMap<NodeId, basalt_types::Map> =
        pending_settings.members.into_iter().filter(|(_, config)| !config.is_empty()).collect();
    let (config, member_config) = if kind.is_shared() {
        (merge_member_config(config, member_config)?, BTreeMap::new())
    } else {
        (config, member_config)
    };
    let pool = Pool {
        name: name.clone(),
        kind,
        description: body.description,
        config,
        member_config,
        status: BTreeMap::new(),
        generation: Generation(1),
    };
    call.propose(Command::Pool(PoolCommand::Add(pool))).await?;
    let owned_call = call.clone();
    // These are the members that have not opened the new pool yet. The response warns about them.
    let pending_members = call
        .await_creation_and_clear_pending(Some(object), async move { owned_call.await_pool_or_undo(name).await })
        .await?;
    call.publish_event("storage-pool-created", location.clone(), None);
    outcome::with_warnings(pending_members.add_warning_to(outcome::created(&location)), fuse_warning)
}

/// Merges the per-member keys into the configuration of a shared pool, which must be the same on all members.
fn merge_member_config(
    mut config: basalt_types::Map,
    member_configs: BTreeMap<NodeId, basalt_types::Map>,
) -> Result<basalt_types::Map, Error> {
    for (key, value) in member_configs.into_values().flatten() {
        if *config.entry(key.clone()).or_insert_with(|| value.clone()) != value {
            return Err(Error::invalid(format!("config.{key}"), "must be the same on all members of a shared pool"));
        }
    }
    Ok(config)
}

pub async fn delete(call: Call, name: String) -> Outcome {
    if let Ok(name) = PoolName::new(name.as_str())
        && call.remove_pending(Object::Pool(name)).await?
    {
        return outcome::done();
    }
    let pool = call.find_pool(&name)?;
    if call.view.urls_of_objects_using_pool(&pool.name).is_empty() {
        wait_for_volume_removals(&call, &pool.name).await;
    }
    call.propose(Command::Pool(PoolCommand::Remove(pool.name))).await?;
    call.publish_event("storage-pool-deleted", format!("/1.0/storage-pools/{name}"), None);
    outcome::done()
}

/// Returns the used and total space of the pool on one member: the member in `target=`, or else this member.
pub async fn resources(call: Call, name: String) -> ObjectResult<wire::Resources> {
    let pool = call.find_pool(&name)?;
    call.forward_to_target()?;
    if let Some(PoolStatus::Failed { reason }) = pool.status.get(&call.local_member_id()) {
        return Err(Error::Unavailable(format!("storage pool {} is not available: {reason}", pool.name)));
    }
    let space = call.ports.telemetry.pool_space();
    let (free_bytes, total_bytes) = space
        .get(pool.name.as_str())
        .copied()
        .ok_or_else(|| Error::Unavailable("the pool is not ready on this member yet".into()))?;
    let space = wire::Usage { used: total_bytes.saturating_sub(free_bytes), total: total_bytes };
    outcome::without_etag(wire::Resources { space, inodes: wire::Usage::default() })
}
