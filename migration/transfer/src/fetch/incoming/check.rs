//! Validates the sender's offer.

use crate::error::Error;
use crate::frame::invalid_frame_error;
use crate::request::{Base, Offer, Request};

/// Refuses an offer that does not match the request.
pub(super) fn check(offer: &Offer, request: &Request) -> Result<(), Error> {
    let is_known = match offer.base {
        Base::Nothing => !request.describes,
        Base::Described => request.describes && offer.format.is_none(),
        Base::Known(guid) => request.have.contains(&guid),
    };
    let is_readable = offer.format.as_ref().is_none_or(|format| request.formats.contains(format));
    let is_complete = offer.states == request.snapshots.len() as u64 + 1;
    if offer.source == request.source && is_known && is_readable && is_complete {
        Ok(())
    } else {
        Err(invalid_frame_error("contains a different volume from the one requested").into())
    }
}
