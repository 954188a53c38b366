//! Keeps a member out of the Raft group while its program is below the feature level of the cluster. Such a member
//! would apply commands differently from the others, and must not lead, vote or get the log.
//!
//! Release 0.1.0, which supports level 10, does not check the cluster's level, so the other members have to exclude it.
//! Each Raft call states the level of its sender, and the receiver refuses a level that is too low. In addition, from
//! level 11 on, the content of a message is in a field that 0.1.0 does not read (the gated field).

use basalt_model::ClusterState;
use basalt_model::level::{LEVEL_10, LEVEL_11};
use bytes::Bytes;
use tonic::Status;

/// The content of a message, in one of its two fields.
#[derive(Debug, Default)]
pub(crate) struct Content {
    /// The field that all releases read.
    pub(crate) plain: Bytes,
    /// The field that only releases with level 11 or higher read.
    pub(crate) gated: Bytes,
}

impl Content {
    pub(crate) fn new(content: Bytes, cluster_level: u32) -> Self {
        if cluster_level >= LEVEL_11 {
            Content { gated: content, ..Content::default() }
        } else {
            Content { plain: content, ..Content::default() }
        }
    }
}

/// Returns the field that the sender has used.
pub(crate) fn used_field<'a>(plain: &'a [u8], gated: &'a [u8]) -> &'a [u8] {
    if gated.is_empty() { plain } else { gated }
}

/// Refuses a sender that is below the level of the cluster.
pub(crate) fn check(state: &ClusterState, sender_level: u32) -> Result<(), Status> {
    // Releases up to level 10 do not send their level, so `sender_level` is 0 for them.
    if sender_level.max(LEVEL_10) >= state.feature_level {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "the cluster has feature level {}, which the release of the calling member does not support: upgrade that member",
        state.feature_level
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::convert::{decode, encode};
    use crate::types::Vote;

    #[test]
    fn the_previous_release_takes_part_up_to_its_own_level() {
        for (cluster_level, takes_part) in [(LEVEL_10, true), (LEVEL_11, false)] {
            let state = ClusterState { feature_level: cluster_level, ..ClusterState::default() };
            assert_eq!(check(&state, 0).is_ok(), takes_part);
            assert!(check(&state, LEVEL_11).is_ok());
            let vote = Vote::new(3, 1);
            let content = Content::new(encode(&vote).unwrap(), cluster_level);
            assert_eq!(decode::<Vote>(&content.plain).is_ok(), takes_part);
            assert_eq!(decode::<Vote>(used_field(&content.plain, &content.gated)).unwrap(), vote);
        }
    }
}
