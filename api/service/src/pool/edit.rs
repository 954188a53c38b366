//! Changes a pool. Its backing storage never changes, except that its loop file on a member can grow.
//!
//! The member enlarges the file before the new size is stored in the cluster state. The client therefore gets the error
//! if enlarging fails. After a crash between the two steps, the client only has to repeat the request.
//!
//! Member-specific keys, such as `size`, can have a different value on each member. A request selects the member with
//! the query parameter `target=`.

use basalt_model::command::PoolCommand;
use basalt_model::keys::pool;
use basalt_model::pool::Pool;
use basalt_model::{Command, NodeId};
use basalt_types::Map;
use basalt_types::network::Put;

use super::{check_config, check_driver_keys, compute_etag, effective_config, is_member_specific};
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, Outcome};
use crate::spec;

pub async fn put(call: Call, name: String, body: Put) -> Outcome {
    let replaces_all = true;
    update(&call, &name, body, replaces_all).await
}

pub async fn patch(call: Call, name: String, body: Put) -> Outcome {
    let replaces_all = false;
    update(&call, &name, body, replaces_all).await
}

/// Updates a pool. With `replaces_all` (`PUT`), settings that the body omits are unset; otherwise (`PATCH`), they are
/// kept. The body type in `basalt_types::network` is shared by networks, pools and other objects.
async fn update(call: &Call, name: &str, body: Put, replaces_all: bool) -> Outcome {
    call.forward_to_target()?;

    let pool = call.find_pool(name)?;
    // The member whose settings the request is about: the one in `target=`, or the only member of the cluster.
    let member = call.pool_request_member()?;
    call.check_etag(|| compute_etag(&pool, member))?;
    let body_config = body.config.unwrap_or_default();
    let current_config = effective_config(&pool, member);
    let mut requested_config = check_config(
        call,
        if replaces_all { body_config } else { spec::config_after_patch(&current_config, body_config) },
        &current_config,
    )?;
    check_driver_keys(pool.kind, &spec::changed_values(&requested_config, &current_config))?;
    let is_changed_in_shared_pool =
        |key: &&str| pool.kind.is_shared() && current_config.get(*key) != requested_config.get(*key);
    // `pool::CEPH` lists the keys that only ceph pools have.
    if let Some(key) = pool::CEPH.into_iter().find(is_changed_in_shared_pool) {
        return Err(Error::invalid(format!("config.{key}"), "cannot be changed once the pool exists"));
    }
    let member_and_new_size = grow_loop_file(call, &pool, member, &current_config, &requested_config).await?;
    let has_mount_options = pool.kind.uses_key(pool::BTRFS_MOUNT_OPTIONS.name());
    let options = if has_mount_options { pool::BTRFS_MOUNT_OPTIONS.text(&requested_config) } else { None };
    if let Some(options) = options.filter(|options| pool::BTRFS_MOUNT_OPTIONS.text(&current_config) != Some(*options)) {
        // Try the options first, because invalid ones would keep the pool from being mounted after the next restart.
        call.ports.volumes.remount_pool(&pool.name, options).await?;
    }
    if member_and_new_size.is_some() {
        // The new size is stored in the member's own configuration below.
        requested_config.remove(pool::SIZE.name());
    }
    // Build the cluster-wide configuration. It keeps the member-specific keys that it already has, and omits requested
    // values that only repeat the member's own configuration.
    let member_config = member.and_then(|id| pool.member_config.get(&id));
    let member_specific_keys = pool.config.iter().filter(|(key, _)| is_member_specific(key));
    let mut config: Map = member_specific_keys.map(|(key, value)| (key.clone(), value.clone())).collect();
    config.extend(
        requested_config
            .into_iter()
            .filter(|(k, v)| member_config.is_none_or(|member_config| member_config.get(k) != Some(v))),
    );
    let update = PoolCommand::Update {
        name: pool.name.clone(),
        expected_generation: call.expected_generation(pool.generation),
        description: body
            .description
            .unwrap_or_else(|| if replaces_all { String::new() } else { pool.description.clone() }),
        config,
    };
    call.propose(Command::Pool(update)).await?;
    if let Some((node, size)) = member_and_new_size {
        let mut config = member_config.cloned().unwrap_or_default();
        config.insert(pool::SIZE.name().to_owned(), size);
        call.propose(Command::Pool(PoolCommand::SetMemberConfig { name: pool.name.clone(), node, config })).await?;
    }
    call.publish_event("storage-pool-updated", format!("/1.0/storage-pools/{name}"), None);
    outcome::done()
}

/// Enlarges the loop file that backs the pool on this member, if the request changes its size. Returns the member and
/// the new size.
///
/// # Errors
/// The request changes other backing storage of the pool, or the file cannot be resized to that size.
async fn grow_loop_file(
    call: &Call,
    pool: &Pool,
    member: Option<NodeId>,
    current_config: &Map,
    requested_config: &Map,
) -> Result<Option<(NodeId, String)>, Error> {
    let mut size = None;
    for key in pool::TABLE.iter().filter(|entry| entry.is_member_specific).map(|entry| entry.name) {
        let old_value = current_config.get(key);
        let new_value = requested_config.get(key);
        // A request that is not about one member omits the member-specific keys.
        if old_value == new_value || member.is_none() && new_value.is_none() {
            continue;
        }
        let refuse = |why: &str| Err(Error::invalid(format!("config.{key}"), why));
        match (new_value, member) {
            (None, _) => return refuse("cannot be unset once the pool exists"),
            (Some(_), _) if key != pool::SIZE.name() => return refuse("cannot be changed once the pool exists"),
            (Some(_), None) => {
                return refuse("can only be changed for one member at a time: specify it with --target");
            }
            (Some(new_value), Some(node)) => size = Some((node, new_value.clone())),
        }
    }
    if let Some(bytes) = size.as_ref().and_then(|(_, size)| pool::SIZE.read(Some(size.as_str()))) {
        call.ports.volumes.grow_pool(&pool.name, bytes).await?;
    }
    Ok(size)
}
