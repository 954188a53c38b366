//! ETags: a hash of only the user-editable part of an object, so that background changes never make an edit fail. An
//! ETag may have a suffix after a hyphen, such as the hash of an instance's volatile keys. The suffix makes the ETag
//! change with data that users cannot edit, and [`check`] ignores it.

use basalt_port::secret::sha256;
use serde::Serialize;

use crate::error::Error;

/// Returns the ETag for the editable part of an object.
pub fn of(editable_part: &impl Serialize) -> String {
    let text = serde_json::to_vec(editable_part).unwrap_or_default();
    sha256(&text).as_str()[..32].to_owned()
}

/// Returns the hash of the object's user-editable part, which precedes the ETag's suffix.
fn without_suffix(tag: &str) -> &str {
    tag.split_once('-').map_or(tag, |(hash, _)| hash)
}

/// Checks the ETag that a request is based on, if any, against the object's current ETag.
///
/// # Errors
/// [`Error::EtagMismatch`] when the object has changed.
pub(crate) fn check(request_etag: Option<&str>, compute_etag: impl FnOnce() -> String) -> Result<(), Error> {
    let Some(request_etag) = request_etag.filter(|etag| !etag.is_empty() && *etag != "*") else { return Ok(()) };
    let current_etag = compute_etag();
    if without_suffix(request_etag) == without_suffix(&current_etag) {
        Ok(())
    } else {
        Err(Error::EtagMismatch(format!("{request_etag:?} is not {current_etag:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_tag_is_refused() {
        let present = of(&("a", 1));
        let with = |given: Option<&str>| check(given, || present.clone());
        assert!(with(None).is_ok() && with(Some(&present)).is_ok() && with(Some(&format!("{present}-1"))).is_ok());
        assert!(matches!(with(Some("other")), Err(Error::EtagMismatch(_))));
        assert_ne!(of(&("a", 1)), of(&("a", 2)));
    }
}
