//! Validates an offer: the message in which the sender answers a request for a volume, and says what it will send.
//!
//! A volume is sent as a sequence of states, which are its content at each requested snapshot, and then its final
//! content. The data is either in a native format, which is the stream format of the pool's file system, or in a format
//! that works on any pool.

use crate::error::Error;
use crate::frame::invalid_frame_error;
use crate::request::{Base, Offer, Request};

/// Refuses an offer that does not match the request.
pub(super) fn check(offer: &Offer, request: &Request) -> Result<(), Error> {
    // The first state is sent as the difference from a base. The base is empty (`Nothing`), is the receiver's existing
    // content, which the receiver describes by checksums (`Described`), or is a state that both sides have (`Known`).
    let has_valid_base = match offer.base {
        Base::Nothing => !request.can_describe_content,
        Base::Described => request.can_describe_content && offer.native_format.is_none(),
        Base::Known(guid) => request.receiver_states.contains(&guid),
    };
    let has_accepted_format = offer.native_format.as_ref().is_none_or(|format| request.native_formats.contains(format));
    // There is one state for each requested snapshot, and one for the volume's final content.
    let has_all_states = offer.state_count == request.snapshots.len() as u64 + 1;
    if offer.source_volume == request.source_volume && has_valid_base && has_accepted_format && has_all_states {
        Ok(())
    } else {
        Err(invalid_frame_error("contains a different volume from the one requested").into())
    }
}
