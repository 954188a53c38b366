//! Validates the offer, the sender's answer to a request for a volume, which says what will be sent.

use crate::error::Error;
use crate::frame::invalid_frame_error;
use crate::request::{Base, Offer, Request};

/// Refuses an offer that does not match the request.
pub(super) fn check(offer: &Offer, request: &Request) -> Result<(), Error> {
    // The base of the changes: nothing, content that the receiver describes by checksums, or a state that the receiver
    // has (`receiver_states`).
    let has_valid_base = match offer.base {
        Base::Nothing => !request.can_describe_content,
        Base::Described => request.can_describe_content && offer.native_format.is_none(),
        Base::Known(guid) => request.receiver_states.contains(&guid),
    };
    let has_accepted_format = offer.native_format.as_ref().is_none_or(|format| request.native_formats.contains(format));
    // The states are the requested snapshots, and the volume's content.
    let has_all_states = offer.state_count == request.snapshots.len() as u64 + 1;
    if offer.source_volume == request.source_volume && has_valid_base && has_accepted_format && has_all_states {
        Ok(())
    } else {
        Err(invalid_frame_error("contains a different volume from the one requested").into())
    }
}
