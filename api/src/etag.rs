//! ETags: a hash of only the user-editable part of an object, so that background changes never make an edit fail. An
//! optional suffix after a hyphen distinguishes versions that look equal to users.

use basalt_port::secret::sha256;
use http::HeaderMap;
use http::header::IF_MATCH;
use serde::Serialize;

use crate::error::Error;

/// Returns the ETag for the editable part of an object.
pub(crate) fn of(editable: &impl Serialize) -> String {
    let text = serde_json::to_vec(editable).unwrap_or_default();
    sha256(&text).as_str()[..32].to_owned()
}

/// Returns the part of an ETag that stands for the user-editable part of the object.
fn edited(tag: &str) -> &str {
    tag.split_once('-').map_or(tag, |(edited, _)| edited)
}

/// Returns the ETag in the request's `If-Match` header.
pub(crate) fn given(headers: &HeaderMap) -> Option<&str> {
    let given = headers.get(IF_MATCH)?.to_str().ok()?;
    Some(given.trim().trim_start_matches("W/").trim_matches('"'))
}

/// Checks the request's `If-Match` header, if any, against the object's current ETag.
///
/// # Errors
/// [`Error::Changed`] when the object has changed.
pub(crate) fn check(headers: &HeaderMap, present: impl FnOnce() -> String) -> Result<(), Error> {
    let Some(given) = given(headers).filter(|given| !given.is_empty() && *given != "*") else { return Ok(()) };
    let present = present();
    if edited(given) == edited(&present) {
        Ok(())
    } else {
        Err(Error::Changed(format!("{given:?} is not {present:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn if_match_forgives_quotes_and_absence() {
        let present = of(&("a", 1));
        let with = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(IF_MATCH, value.parse().unwrap());
            check(&headers, || present.clone())
        };
        assert!(check(&HeaderMap::new(), || present.clone()).is_ok());
        assert!(with(&present).is_ok());
        assert!(with(&format!("\"{present}\"")).is_ok());
        assert!(matches!(with("\"other\""), Err(Error::Changed(_))));
        assert!(with(&format!("\"{present}-1\"")).is_ok());
        assert_ne!(of(&("a", 1)), of(&("a", 2)));
    }
}
