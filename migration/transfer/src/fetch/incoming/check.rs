//! Validates the offer, the sender's answer to a request for a volume, which says what will be sent.

use crate::error::Error;
use crate::frame::invalid_frame_error;
use crate::request::{Base, Offer, Request};

/// Refuses an offer that does not match the request.
pub(super) fn check(offer: &Offer, request: &Request) -> Result<(), Error> {
    // The base of the changes: nothing, content that the receiver `describes` by checksums, or a state that the
    // receiver has (`have`).
    let has_valid_base = match offer.base {
        Base::Nothing => !request.describes,
        Base::Described => request.describes && offer.format.is_none(),
        Base::Known(guid) => request.have.contains(&guid),
    };
    let has_accepted_format = offer.format.as_ref().is_none_or(|format| request.formats.contains(format));
    // The states are the requested snapshots, and the volume's content.
    let has_all_states = offer.states == request.snapshots.len() as u64 + 1;
    if offer.source == request.source && has_valid_base && has_accepted_format && has_all_states {
        Ok(())
    } else {
        Err(invalid_frame_error("contains a different volume from the one requested").into())
    }
}
