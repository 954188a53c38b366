//! Host IDs of the users and groups of containers: each container of this node has a range of its own,
//! except for those that want to share one (`security.idmap.isolated=false`).
//!
//! The range is stored with the instance as `volatile.idmap.base` and `volatile.idmap.size`, and stays the same as long as
//! the instance lives here and its configuration asks for no other. Ranges never overlap, whatever their sizes. If
//! another instance of this node already has some of its IDs (after a move), an instance gets a new range.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use basalt_driver::IdMap;
use basalt_model::id_map::{HostIds, parse_host_ids};
use basalt_model::instance::{Config, Instance, Intent};
use basalt_model::keys::instance as keys;
use basalt_model::{InstanceId, NodeId, StateView};
use basalt_step::StepError;

/// Size of all ranges of earlier releases, which recorded none.
const SMALL: u32 = 65_536;
/// First ID of the first range. Lower IDs belong to the host's own users and to the ranges that distributions
/// assign to them.
const FIRST: u32 = 1_000_000;
/// Range of all containers that share one, the same on every member, and of no other. Far above the others, but below
/// 2^31: some programs take higher IDs for negative numbers.
const SHARED: IdMap = IdMap { base: 2_146_000_000, size: 1_000_000 };

/// Ranges chosen since the agent's start. The cluster may not have recorded them yet.
#[derive(Debug, Default)]
pub(crate) struct IdMaps(Mutex<BTreeMap<InstanceId, IdMap>>);

/// What a container's configuration asks of its range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IdMapOptions {
    /// Whether it is [`SHARED`], whatever else is asked.
    shared: bool,
    base: Option<u32>,
    /// Possible sizes, the best first.
    sizes: Vec<u32>,
    /// Whether all files get other owners on disk with another range. That takes long, so the present one is kept even if a
    /// better size is free.
    moves_files: bool,
    host_ids: Vec<HostIds>,
}

impl IdMapOptions {
    pub(super) fn of(config: &Config, moves_files: bool) -> Self {
        let asked = keys::SECURITY_IDMAP_SIZE.text(config).is_some();
        let size = keys::SECURITY_IDMAP_SIZE.of(config);
        let sizes = if asked { vec![size] } else { vec![size, SMALL] };
        IdMapOptions {
            shared: !keys::SECURITY_IDMAP_ISOLATED.of(config),
            base: keys::SECURITY_IDMAP_BASE.of(config),
            sizes,
            moves_files,
            host_ids: keys::RAW_IDMAP.of(config).unwrap_or_default(),
        }
    }

    /// Whether the instance keeps its present range.
    fn keeps(&self, held: IdMap) -> bool {
        self.moves_files
            && self.fits(held)
            && self.sizes.contains(&held.size)
            && self.base.is_none_or(|base| base == held.base)
    }

    /// Whether the files can have the range: owners that are changed on disk must lie above all ids of the guest.
    fn fits(&self, range: IdMap) -> bool {
        !self.moves_files || range.base >= range.size
    }

    /// Returns the range from `base` on.
    fn fixed(&self, base: u32, held: Option<IdMap>) -> Result<IdMap, StepError> {
        let held = held.filter(|held| self.keeps(*held));
        let mut ranges = held.into_iter().chain(self.sizes.iter().map(|size| IdMap { base, size: *size }));
        let Some(range) = ranges.find(|range| self.fits(*range)) else {
            let key = keys::SECURITY_IDMAP_BASE;
            let least = keys::SECURITY_IDMAP_SIZE;
            let why = format!("{key}: must be at least {least}, as its storage pool has no id-mapped mounts");
            return Err(StepError::Refused(why));
        };
        if !exists(range) {
            let why = format!("{}: there are no {} IDs starting at {base}", keys::SECURITY_IDMAP_BASE, range.size);
            return Err(StepError::Refused(why));
        }
        if overlap(range, SHARED) {
            let owner = format!("instances with {}=false", keys::SECURITY_IDMAP_ISOLATED);
            return Err(refused(keys::SECURITY_IDMAP_BASE.name(), SHARED, &owner));
        }
        self.beside_host_ids(range)
    }

    /// Returns `range`, unless some of its IDs would be those of the host's own users.
    fn beside_host_ids(&self, range: IdMap) -> Result<IdMap, StepError> {
        match self.host_ids.iter().find(|ids| has(range, ids)) {
            Some(ids) => Err(refused(keys::RAW_IDMAP.name(), on_host(ids), "the instance itself")),
            None => Ok(range),
        }
    }
}

/// Returns the range that was recorded when the instance last started.
pub(crate) fn recorded(instance: &Instance) -> Option<IdMap> {
    let base = keys::VOLATILE_IDMAP_BASE.of(&instance.spec.config)?;
    let size = keys::VOLATILE_IDMAP_SIZE.of(&instance.spec.config).unwrap_or(SMALL);
    let range = IdMap { base: u32::try_from(base).ok()?, size };
    exists(range).then_some(range)
}

impl IdMaps {
    /// Chooses the range of an instance for its next start: its present one if possible.
    ///
    /// # Errors
    /// The configuration asks for IDs that another instance uses, or none are left.
    pub(super) fn choose(
        &self,
        view: &StateView,
        me: NodeId,
        instance: &Instance,
        options: &IdMapOptions,
    ) -> Result<IdMap, StepError> {
        let mut chosen = self.lock();
        let is_here = |other: &Instance| other.placement.owner().is_some_and(|(owner, _)| owner == me);
        chosen.retain(|id, _| *id == instance.id || view.instances.get(id).is_some_and(is_here));
        let held = chosen.get(&instance.id).copied().or_else(|| recorded(instance));
        let others: Vec<&Instance> = view.assigned_to(me).filter(|other| other.id != instance.id).collect();
        let recorded = others.iter().filter_map(|other| Some((other.id, recorded(other)?)));
        let chosen_here = chosen.iter().map(|(id, range)| (*id, *range)).filter(|(id, _)| *id != instance.id);
        let ranges: Vec<(InstanceId, IdMap)> = recorded.chain(chosen_here).collect();
        let user = |range: IdMap| {
            let is_used = |id: &InstanceId| view.instances.get(id).is_some_and(is_in_use);
            let (id, _) = ranges.iter().find(|(id, other)| overlap(range, *other) && is_used(id))?;
            Some(owner(view, instance, *id))
        };
        for range in options.host_ids.iter().map(on_host) {
            if let Some(user) = user(range) {
                return Err(refused(keys::RAW_IDMAP.name(), range, &user));
            }
        }
        let range = match options.base {
            _ if options.shared => options.beside_host_ids(SHARED)?,
            None => {
                let raw = keys::RAW_IDMAP.name();
                let theirs = others.iter().filter_map(|other| view.config_value(&other.project, &other.spec, raw));
                let theirs = theirs.flat_map(|text| parse_host_ids(text).unwrap_or_default());
                let host_ids = theirs.chain(options.host_ids.iter().copied()).map(|ids| on_host(&ids));
                let busy = ranges.iter().map(|(_, range)| *range).chain(host_ids).chain([SHARED]).collect();
                pick(held, options, busy).ok_or("no range of user ids is left on this host")?
            }
            Some(base) => {
                let range = options.fixed(base, held)?;
                match user(range) {
                    Some(user) => return Err(refused(keys::SECURITY_IDMAP_BASE.name(), range, &user)),
                    None => range,
                }
            }
        };
        chosen.insert(instance.id, range);
        Ok(range)
    }

    /// Takes back a choice: the instance still runs with `range`.
    pub(super) fn keep(&self, id: InstanceId, range: IdMap) -> IdMap {
        self.lock().insert(id, range);
        range
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<InstanceId, IdMap>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refused(key: &str, range: IdMap, owner: &str) -> StepError {
    let last = range.base + (range.size - 1);
    StepError::Refused(format!("{key}: some of the host IDs {}-{last} belong to {owner}", range.base))
}

/// Names the owner of a range, unless it is in another project, whose instances are none of the user's business.
fn owner(view: &StateView, asking: &Instance, id: InstanceId) -> String {
    match view.instances.get(&id).filter(|other| other.project == asking.project) {
        Some(other) => format!("instance {}", other.name),
        None => "an instance of another project".to_owned(),
    }
}

/// Whether the instance runs or is about to. If not, it can get another range.
fn is_in_use(instance: &Instance) -> bool {
    instance.runs() || (!instance.settled() && matches!(instance.run.intent, Intent::Running | Intent::Frozen))
}

/// Whether some of these IDs are in the range.
pub(super) fn has(range: IdMap, ids: &HostIds) -> bool {
    overlap(range, on_host(ids))
}

fn on_host(ids: &HostIds) -> IdMap {
    IdMap { base: ids.host, size: ids.count }
}

/// Whether all IDs of the range exist: the highest one means "nobody".
fn exists(range: IdMap) -> bool {
    range.size > 0 && range.base.checked_add(range.size).is_some()
}

fn overlap(one: IdMap, two: IdMap) -> bool {
    let end = |range: IdMap| u64::from(range.base) + u64::from(range.size);
    u64::from(one.base) < end(two) && u64::from(two.base) < end(one)
}

/// Picks a range outside those that are `busy`: the one that is `held`, which may grow, or the lowest.
fn pick(held: Option<IdMap>, options: &IdMapOptions, mut busy: Vec<IdMap>) -> Option<IdMap> {
    busy.sort_by_key(|range| range.base);
    let is_free = |range: &IdMap| exists(*range) && !busy.iter().any(|other| overlap(*range, *other));
    let held = held.filter(is_free);
    if let Some(held) = held.filter(|held| options.keeps(*held)) {
        return Some(held);
    }
    // Files of the host that the guest uses may belong to its IDs: it stays small rather than getting others.
    let resized = held.and_then(|held| {
        let mut ranges = options.sizes.iter().map(|size| IdMap { size: *size, ..held });
        // One above all ids of the guest: files whose owners are changed on disk need it, in this pool or the next.
        ranges.find(|range| range.base >= range.size && is_free(range))
    });
    resized.or_else(|| options.sizes.iter().find_map(|size| lowest(*size, &busy)))
}

/// Returns the lowest free range. `busy` is sorted.
fn lowest(size: u32, busy: &[IdMap]) -> Option<IdMap> {
    let mut base = FIRST.max(size);
    for range in busy {
        if u64::from(range.base) >= u64::from(base) + u64::from(size) {
            break;
        }
        base = base.max(range.base.checked_add(range.size)?);
    }
    Some(IdMap { base, size }).filter(|range| exists(*range))
}

#[cfg(test)]
mod tests;
