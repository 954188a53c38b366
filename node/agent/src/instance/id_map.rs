//! Assigns the host uids and gids of containers: each container on this member has its own range, except for those that
//! share one (`security.idmap.isolated=false`).
//!
//! The range is stored with the instance as `volatile.idmap.base` and `volatile.idmap.size`. The instance keeps it
//! across starts, unless its configuration requires a different range, or it has moved to a member where another
//! instance already has some of the IDs. Automatically chosen ranges never overlap, whatever their sizes.
//!
//! An `IdMap` is such a range: `size` host IDs, starting at `base`. If the container's pool has no id-mapped mounts,
//! its files are shifted on disk: the uid and gid of every file are changed to the corresponding host IDs.

use std::collections::BTreeMap;

use basalt_driver::IdMap;
use basalt_model::id_map::{HostIds, parse_host_ids};
use basalt_model::instance::{Config, Instance, Intent};
use basalt_model::keys::instance as keys;
use basalt_model::{InstanceId, NodeId, StateView};
use basalt_step::StepError;
use parking_lot::Mutex;

/// Size of every range that an earlier release has assigned. Those releases did not record `volatile.idmap.size`.
const LEGACY_RANGE_SIZE: u32 = 65_536;
/// First ID of the first range. Lower IDs belong to the host's own users and to the ranges that distributions
/// assign to them.
const FIRST_HOST_ID: u32 = 1_000_000;
/// Range reserved for the containers that share one, the same on every member. It is far above the other ranges, but
/// below 2^31: some programs treat higher IDs as negative numbers.
const SHARED_RANGE: IdMap = IdMap { base: 2_146_000_000, size: 1_000_000 };

/// Ranges chosen since the agent's start. The cluster may not have recorded them yet.
#[derive(Debug, Default)]
pub(crate) struct IdMaps(Mutex<BTreeMap<InstanceId, IdMap>>);

/// Requirements of a container's configuration on its ID range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IdMapOptions {
    /// Whether the container uses [`SHARED_RANGE`], regardless of the other fields.
    uses_shared_range: bool,
    /// The first host ID, if `security.idmap.base` sets it.
    base: Option<u32>,
    /// The acceptable sizes of the range, in the order of preference.
    sizes: Vec<u32>,
    /// Whether a new range requires shifting all files on disk. A shift takes long, so the current range is kept even
    /// if a range of a preferred size is free.
    shifts_on_disk: bool,
    /// The host IDs that `raw.idmap` maps into the container.
    raw_host_ids: Vec<HostIds>,
}

impl IdMapOptions {
    pub(super) fn from_config(config: &Config, shifts_on_disk: bool) -> Self {
        let is_size_configured = keys::SECURITY_IDMAP_SIZE.text(config).is_some();
        let size = keys::SECURITY_IDMAP_SIZE.of(config);
        let sizes = if is_size_configured { vec![size] } else { vec![size, LEGACY_RANGE_SIZE] };
        IdMapOptions {
            uses_shared_range: !keys::SECURITY_IDMAP_ISOLATED.of(config),
            base: keys::SECURITY_IDMAP_BASE.of(config),
            sizes,
            shifts_on_disk,
            raw_host_ids: keys::RAW_IDMAP.of(config).unwrap_or_default(),
        }
    }

    /// Whether to keep `current_range` even if a preferred size is free. This is so if it satisfies the configuration
    /// and a new range would require a shift: changing the owner of every file on disk.
    fn keeps_range_to_avoid_shift(&self, current_range: IdMap) -> bool {
        self.shifts_on_disk
            && self.is_usable(current_range)
            && self.sizes.contains(&current_range.size)
            && self.base.is_none_or(|base| base == current_range.base)
    }

    /// Whether the range is usable. If files are shifted on disk, the host IDs must not overlap the IDs inside the
    /// guest, which run from 0 to `size - 1`.
    fn is_usable(&self, range: IdMap) -> bool {
        !self.shifts_on_disk || range.base >= range.size
    }

    /// Returns the range that starts at the configured `base`.
    fn range_at_base(&self, base: u32, current_range: Option<IdMap>) -> Result<IdMap, StepError> {
        let current_range = current_range.filter(|current_range| self.keeps_range_to_avoid_shift(*current_range));
        let mut ranges = current_range.into_iter().chain(self.sizes.iter().map(|size| IdMap { base, size: *size }));
        let Some(range) = ranges.find(|range| self.is_usable(*range)) else {
            let key = keys::SECURITY_IDMAP_BASE;
            let size_key = keys::SECURITY_IDMAP_SIZE;
            let reason = format!("{key}: must be at least {size_key}, as its storage pool has no id-mapped mounts");
            return Err(StepError::Refused(reason));
        };
        if !is_valid_range(range) {
            let reason = format!("{}: there are no {} IDs starting at {base}", keys::SECURITY_IDMAP_BASE, range.size);
            return Err(StepError::Refused(reason));
        }
        if ranges_overlap(range, SHARED_RANGE) {
            let range_user = format!("instances with {}=false", keys::SECURITY_IDMAP_ISOLATED);
            return Err(ids_in_use_error(keys::SECURITY_IDMAP_BASE.name(), SHARED_RANGE, &range_user));
        }
        self.check_host_id_overlap(range)
    }

    /// Returns `range`, unless it overlaps the host IDs of `raw.idmap`.
    fn check_host_id_overlap(&self, range: IdMap) -> Result<IdMap, StepError> {
        match self.raw_host_ids.iter().find(|ids| overlaps_host_ids(range, ids)) {
            Some(ids) => Err(ids_in_use_error(keys::RAW_IDMAP.name(), host_range(ids), "the instance itself")),
            None => Ok(range),
        }
    }
}

/// Returns the range that was recorded when the instance last started.
pub(crate) fn recorded_range(instance: &Instance) -> Option<IdMap> {
    let base = keys::VOLATILE_IDMAP_BASE.of(&instance.spec.config)?;
    let size = keys::VOLATILE_IDMAP_SIZE.of(&instance.spec.config).unwrap_or(LEGACY_RANGE_SIZE);
    let range = IdMap { base: u32::try_from(base).ok()?, size };
    is_valid_range(range).then_some(range)
}

impl IdMaps {
    /// Chooses the range of an instance for its next start: its present one if possible.
    ///
    /// # Errors
    /// The configuration asks for IDs that another instance uses, or none are left.
    pub(super) fn choose(
        &self,
        view: &StateView,
        member: NodeId,
        instance: &Instance,
        options: &IdMapOptions,
    ) -> Result<IdMap, StepError> {
        let mut chosen_ranges = self.0.lock();
        let is_local = |other: &Instance| other.placement.owner().is_some_and(|(owner, _)| owner == member);
        chosen_ranges.retain(|id, _| *id == instance.id || view.instances.get(id).is_some_and(is_local));
        let current_range = chosen_ranges.get(&instance.id).copied().or_else(|| recorded_range(instance));
        let other_instances: Vec<&Instance> =
            view.instances_owned_by(member).filter(|other| other.id != instance.id).collect();
        let recorded_ranges = other_instances.iter().filter_map(|other| Some((other.id, recorded_range(other)?)));
        let other_chosen_ranges =
            chosen_ranges.iter().map(|(id, range)| (*id, *range)).filter(|(id, _)| *id != instance.id);
        let ranges: Vec<(InstanceId, IdMap)> = recorded_ranges.chain(other_chosen_ranges).collect();
        let find_conflicting_user = |range: IdMap| {
            let is_used = |id: &InstanceId| view.instances.get(id).is_some_and(is_in_use);
            let (id, _) = ranges.iter().find(|(id, other)| ranges_overlap(range, *other) && is_used(id))?;
            Some(describe_range_user(view, instance, *id))
        };
        for range in options.raw_host_ids.iter().map(host_range) {
            if let Some(range_user) = find_conflicting_user(range) {
                return Err(ids_in_use_error(keys::RAW_IDMAP.name(), range, &range_user));
            }
        }
        let range = match options.base {
            _ if options.uses_shared_range => options.check_host_id_overlap(SHARED_RANGE)?,
            None => {
                let raw_idmap_key = keys::RAW_IDMAP.name();
                let other_host_ids = other_instances
                    .iter()
                    .filter_map(|other| view.config_value(&other.project, &other.spec, raw_idmap_key));
                let other_host_ids = other_host_ids.flat_map(|text| parse_host_ids(text).unwrap_or_default());
                let host_ids = other_host_ids.chain(options.raw_host_ids.iter().copied()).map(|ids| host_range(&ids));
                let used_ranges =
                    ranges.iter().map(|(_, range)| *range).chain(host_ids).chain([SHARED_RANGE]).collect();
                pick_free_range(current_range, options, used_ranges)
                    .ok_or("no range of user ids is left on this host")?
            }
            Some(base) => {
                let range = options.range_at_base(base, current_range)?;
                match find_conflicting_user(range) {
                    Some(range_user) => {
                        return Err(ids_in_use_error(keys::SECURITY_IDMAP_BASE.name(), range, &range_user));
                    }
                    None => range,
                }
            }
        };
        chosen_ranges.insert(instance.id, range);
        Ok(range)
    }

    /// Replaces the range that `choose` has chosen with `range`, with which the instance is still running. Returns
    /// `range`.
    pub(super) fn keep_running_range(&self, id: InstanceId, range: IdMap) -> IdMap {
        self.0.lock().insert(id, range);
        range
    }
}

fn ids_in_use_error(key: &str, range: IdMap, range_user: &str) -> StepError {
    let last_id = range.base + (range.size - 1);
    StepError::Refused(format!("{key}: some of the host IDs {}-{last_id} belong to {range_user}", range.base))
}

/// Describes the instance that uses a range, for an error message. Does not reveal the name of an instance in another
/// project.
fn describe_range_user(view: &StateView, requester: &Instance, id: InstanceId) -> String {
    match view.instances.get(&id).filter(|other| other.project == requester.project) {
        Some(other) => format!("instance {}", other.name),
        None => "an instance of another project".to_owned(),
    }
}

/// Whether the instance runs or is about to start. Otherwise its range may be taken, because the instance can get
/// another range at its next start.
fn is_in_use(instance: &Instance) -> bool {
    instance.is_running_or_frozen()
        || (!instance.is_settled() && matches!(instance.desired_run.intent, Intent::Running | Intent::Frozen))
}

/// Whether some of these IDs are in the range.
pub(super) fn overlaps_host_ids(range: IdMap, ids: &HostIds) -> bool {
    ranges_overlap(range, host_range(ids))
}

fn host_range(ids: &HostIds) -> IdMap {
    IdMap { base: ids.first_host_id, size: ids.count }
}

/// Whether the range is non-empty and excludes `u32::MAX`, which is not a valid ID.
fn is_valid_range(range: IdMap) -> bool {
    range.size > 0 && range.base.checked_add(range.size).is_some()
}

fn ranges_overlap(first: IdMap, second: IdMap) -> bool {
    let end = |range: IdMap| u64::from(range.base) + u64::from(range.size);
    u64::from(first.base) < end(second) && u64::from(second.base) < end(first)
}

/// Picks a range outside `used_ranges`: `current_range` if possible, resized to the best size that is free at its base,
/// or else the lowest free range.
fn pick_free_range(current_range: Option<IdMap>, options: &IdMapOptions, mut used_ranges: Vec<IdMap>) -> Option<IdMap> {
    used_ranges.sort_by_key(|range| range.base);
    let is_free =
        |range: &IdMap| is_valid_range(*range) && !used_ranges.iter().any(|other| ranges_overlap(*range, *other));
    let current_range = current_range.filter(is_free);
    if let Some(current_range) =
        current_range.filter(|current_range| options.keeps_range_to_avoid_shift(*current_range))
    {
        return Some(current_range);
    }
    // Prefer the current base to a larger size: host files that the guest uses may be owned by its IDs.
    let resized_range = current_range.and_then(|current_range| {
        let mut ranges = options.sizes.iter().map(|size| IdMap { size: *size, ..current_range });
        // The host IDs must not overlap the IDs inside the guest (0 to `size - 1`), in case the files are shifted on
        // disk, in this pool or after a move to another pool.
        ranges.find(|range| range.base >= range.size && is_free(range))
    });
    resized_range.or_else(|| options.sizes.iter().find_map(|size| lowest_free_range(*size, &used_ranges)))
}

/// Returns the lowest free range. `used_ranges` is sorted.
fn lowest_free_range(size: u32, used_ranges: &[IdMap]) -> Option<IdMap> {
    let mut base = FIRST_HOST_ID.max(size);
    for range in used_ranges {
        if u64::from(range.base) >= u64::from(base) + u64::from(size) {
            break;
        }
        base = base.max(range.base.checked_add(range.size)?);
    }
    Some(IdMap { base, size }).filter(|range| is_valid_range(*range))
}

#[cfg(test)]
mod tests;
