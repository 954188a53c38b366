//! Changes a pool. Its backing storage never changes, except that its loop file on a member can grow.
//!
//! The member enlarges the file before the cluster learns of its new size. So the client gets the reason if that fails, and
//! after a crash in between it only has to repeat the request.

use basalt_model::command::PoolCommand;
use basalt_model::keys::pool;
use basalt_model::pool::Pool;
use basalt_model::{Command, NodeId};
use basalt_types::Map;
use basalt_types::network::Put;

use super::{check_config, check_driver_keys, is_local, shown_config, tag};
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, Outcome};
use crate::spec;

pub async fn put(call: Call, name: String, body: Put) -> Outcome {
    update(&call, &name, body, true).await
}

pub async fn patch(call: Call, name: String, body: Put) -> Outcome {
    update(&call, &name, body, false).await
}

async fn update(call: &Call, name: &str, body: Put, replace: bool) -> Outcome {
    call.on_target()?;

    let pool = call.pool(name)?;
    let part = call.part()?;
    call.check_tag(|| tag(&pool, part))?;
    let given = body.config.unwrap_or_default();
    let shown = shown_config(&pool, part);
    let mut wanted = check_config(call, if replace { given } else { spec::merged(&shown, given) }, &shown)?;
    check_driver_keys(pool.kind, &spec::new_values(&wanted, &shown))?;
    let differs = |key: &&str| pool.kind.is_shared() && shown.get(*key) != wanted.get(*key);
    if let Some(key) = pool::CEPH.into_iter().find(differs) {
        return Err(Error::invalid(format!("config.{key}"), "cannot be changed once the pool exists"));
    }
    let grown = grow(call, &pool, part, &shown, &wanted).await?;
    let has_options = pool.kind.uses_key(pool::BTRFS_MOUNT_OPTIONS.name());
    let options = if has_options { pool::BTRFS_MOUNT_OPTIONS.text(&wanted) } else { None };
    if let Some(options) = options.filter(|options| pool::BTRFS_MOUNT_OPTIONS.text(&shown) != Some(*options)) {
        // Try the options first, because invalid ones would keep the pool from being mounted after the next restart.
        call.ports.volumes.remount_pool(&pool.name, options).await?;
    }
    if grown.is_some() {
        // The new size is stored in the member's own configuration below.
        wanted.remove(pool::SIZE.name());
    }
    let own = part.and_then(|id| pool.member_config.get(&id));
    let fixed = pool.config.iter().filter(|(key, _)| is_local(key));
    let mut config: Map = fixed.map(|(key, value)| (key.clone(), value.clone())).collect();
    config.extend(wanted.into_iter().filter(|(k, v)| own.is_none_or(|own| own.get(k) != Some(v))));
    let update = PoolCommand::Update {
        name: pool.name.clone(),
        expect: call.expected_generation(pool.generation),
        description: body.description.unwrap_or_else(|| if replace { String::new() } else { pool.description.clone() }),
        config,
    };
    call.propose(Command::Pool(update)).await?;
    if let Some((node, size)) = grown {
        let mut config = own.cloned().unwrap_or_default();
        config.insert(pool::SIZE.name().to_owned(), size);
        call.propose(Command::Pool(PoolCommand::SetMemberConfig { name: pool.name.clone(), node, config })).await?;
    }
    call.publish_event("storage-pool-updated", format!("/1.0/storage-pools/{name}"), None);
    outcome::done()
}

/// Enlarges the loop file of this member's part of the pool, if the request does. Returns the member and the new size.
///
/// # Errors
/// The request changes other backing storage of the pool, or the file cannot be resized to that size.
async fn grow(
    call: &Call,
    pool: &Pool,
    part: Option<NodeId>,
    shown: &Map,
    wanted: &Map,
) -> Result<Option<(NodeId, String)>, Error> {
    let mut size = None;
    for key in pool::TABLE.iter().filter(|entry| entry.local).map(|entry| entry.name) {
        let held = shown.get(key);
        let asked = wanted.get(key);
        // A request without a target omits the member-specific keys.
        if held == asked || part.is_none() && asked.is_none() {
            continue;
        }
        let refused = |why: &str| Err(Error::invalid(format!("config.{key}"), why));
        match (asked, part) {
            (None, _) => return refused("cannot be unset once the pool exists"),
            (Some(_), _) if key != pool::SIZE.name() => return refused("cannot be changed once the pool exists"),
            (Some(_), None) => {
                return refused("can only be changed for one member at a time: specify it with --target");
            }
            (Some(asked), Some(node)) => size = Some((node, asked.clone())),
        }
    }
    if let Some(bytes) = size.as_ref().and_then(|(_, size)| pool::SIZE.read(Some(size.as_str()))) {
        call.ports.volumes.grow_pool(&pool.name, bytes).await?;
    }
    Ok(size)
}
