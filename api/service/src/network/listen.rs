//! What forwards and load balancers share.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::NetworkKey;
use basalt_types::Map;

use crate::call::Call;
use crate::error::Error;
use crate::spec;
use crate::spec::taken_port::{self, Range};

/// Parses an IP address in any notation.
///
/// # Errors
/// The text is not an IP address.
pub(crate) fn address(field: &str, text: &str) -> Result<IpAddr, Error> {
    text.parse().map_err(|_| Error::invalid(field, format!("{text:?} is not an IP address")))
}

/// Returns a warning for each proxy that listens where the network does `now`, but did not `before`.
pub(crate) fn warnings(
    call: &Call,
    network: &NetworkKey,
    now: &BTreeSet<Range>,
    before: &BTreeSet<Range>,
) -> Vec<String> {
    let taken = now.difference(before).copied().collect();
    taken_port::losers(&call.view, network, &taken, |project| call.who.sees(project))
}

/// Returns the config without unset keys.
///
/// # Errors
/// A key or value contains characters that are not allowed.
pub(crate) fn config(mut given: Map) -> Result<Map, Error> {
    spec::plain_text("config", &given)?;
    given.retain(|_, value| !value.is_empty());
    Ok(given)
}
