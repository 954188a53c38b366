//! A log of recently changed instances, so that readers of the state need not compare all instances after each commit.

use std::collections::BTreeSet;

use rpds::ListSync;

use crate::InstanceId;

/// Minimum number of changes kept. A reader that is further behind may have to compare all instances.
const MIN_KEPT_CHANGES: usize = 1024;

/// Changed instances, newest first. The lists are persistent: successive versions of the state share their nodes.
#[derive(Clone, Default)]
pub(super) struct Changes {
    newer: ListSync<InstanceId>,
    /// The content that `newer` had when it last became full. Old entries are discarded by replacing this list, because
    /// a single persistent list cannot be truncated without copying it.
    older: ListSync<InstanceId>,
}

impl Changes {
    pub(super) fn add(&mut self, id: InstanceId) {
        if self.newer.len() == MIN_KEPT_CHANGES {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.push_front_mut(id);
    }

    /// Returns the instances that changed since the log `earlier`; `None` if the log does not reach back that far.
    pub(super) fn ids_changed_since(&self, earlier: &Changes) -> Option<BTreeSet<InstanceId>> {
        // The newest entry of `earlier` is found by its memory address, because later versions of the log share that
        // list node. The address cannot be reused while `earlier` is alive.
        let last_seen_entry = earlier.newer.first()?;
        let mut changed_ids = BTreeSet::new();
        for id in self.newer.iter().chain(&self.older) {
            if std::ptr::eq(id, last_seen_entry) {
                return Some(changed_ids);
            }
            changed_ids.insert(*id);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    fn id(number: usize) -> InstanceId {
        InstanceId(Uuid::from_u128(number as u128))
    }

    #[test]
    fn only_versions_of_the_same_state_can_be_compared() {
        let mut state = Changes::default();
        assert_eq!(state.ids_changed_since(&Changes::default()), None);
        state.add(id(1));
        let earlier = state.clone();
        assert_eq!(state.ids_changed_since(&earlier), Some(BTreeSet::new()));
        let mut other = Changes::default();
        for number in [2, 1, 2] {
            state.add(id(number));
            other.add(id(number));
        }
        assert_eq!(state.ids_changed_since(&earlier), Some([id(1), id(2)].into()));
        assert_eq!(other.ids_changed_since(&earlier), None);
        for number in 0..MIN_KEPT_CHANGES {
            state.add(id(number));
        }
        assert_eq!(state.ids_changed_since(&earlier).map(|changed| changed.len()), Some(MIN_KEPT_CHANGES));
        for number in 0..MIN_KEPT_CHANGES {
            state.add(id(number));
        }
        assert_eq!(state.ids_changed_since(&earlier), None);
    }
}
