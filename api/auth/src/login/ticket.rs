//! Tickets authenticate downloads. A login (a browser session) has two secrets: a cookie, and a proof that is sent in a
//! request header. A browser cannot add that header to a download, so a ticket in the URL replaces the proof.
//!
//! A ticket is a signature of one URL and an expiry, with the hash of the proof as its key. Nothing is stored, so any
//! member can check a ticket, and a ticket becomes invalid when its login ends.

use basalt_model::Timestamp;
use basalt_model::access::login::{Login, LoginId};
use basalt_port::clock;
use basalt_service::{Call, Error};
use basalt_types::login::Ticket;
use data_encoding::BASE64URL_NOPAD;
use ring::hmac;

use crate::authenticator::Authenticator;

const TICKET_LIFETIME_SECS: u64 = 60;
const QUERY_PREFIX: &str = "ticket=";

fn signing_key(login: &Login) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, login.second_secret_hash.as_str().as_bytes())
}

/// Adds a ticket to a URL.
pub fn create(call: &Call, auth: &Authenticator, current_login: Option<LoginId>, url: &str) -> Result<Ticket, Error> {
    let find_login = |id| auth.find(&call.view, |logins| logins.active.get(&id).cloned()).map(|(_, login)| (id, login));
    let Some((id, login)) = current_login.and_then(find_login).filter(|(_, login)| super::is_caller_login(call, login))
    else {
        return Err(Error::Refused("only a login needs tickets: request the URL with your credential".into()));
    };
    if !url.starts_with("/1.0/") || url.contains('#') || !url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Error::invalid("url", "must be an escaped path below /1.0, with its query"));
    }
    let separator = if url.contains('?') { '&' } else { '?' };
    let ticket = sign(&login, url, clock::now().secs() + TICKET_LIFETIME_SECS);
    Ok(Ticket { url: format!("{url}{separator}{QUERY_PREFIX}{}.{ticket}", id.0) })
}

fn sign(login: &Login, url: &str, expiry: u64) -> String {
    let signature = hmac::sign(&signing_key(login), format!("{expiry} {url}").as_bytes());
    format!("{expiry}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
}

/// Splits a path and query into the URL that was signed and its ticket.
pub fn split_off_ticket(path_and_query: &str) -> Option<(&str, &str)> {
    let (url, last_parameter) = path_and_query.rsplit_once(['?', '&'])?;
    Some((url, last_parameter.strip_prefix(QUERY_PREFIX)?))
}

pub(super) fn is_valid(login: &Login, ticket: &str, url: &str, now: Timestamp) -> bool {
    let Some((expiry, signature)) = ticket.split_once('.') else { return false };
    let signature = BASE64URL_NOPAD.decode(signature.as_bytes()).unwrap_or_default();
    expiry.parse().is_ok_and(|expiry: u64| now.secs() < expiry)
        && hmac::verify(&signing_key(login), format!("{expiry} {url}").as_bytes(), &signature).is_ok()
}

#[cfg(test)]
mod tests {
    use basalt_model::access::login::Source;
    use basalt_model::access::{IdentityId, Method};
    use basalt_model::testing::fingerprint;

    use super::*;

    #[test]
    fn a_ticket_expires() {
        let login = Login {
            identity: IdentityId::new(Method::Local, "alice"),
            cookie_hash: fingerprint("a"),
            second_secret_hash: fingerprint("b"),
            source: Source::Password,
            address: String::new(),
            created_at: Timestamp(1),
            expires_at: Timestamp(u64::MAX),
        };
        let ticket = sign(&login, "/1.0/x", 100);
        let at = |seconds| Timestamp(0).plus_secs(seconds);
        assert!(is_valid(&login, &ticket, "/1.0/x", at(99)));
        assert!(!is_valid(&login, &ticket, "/1.0/x", at(100)));
        assert!(!is_valid(&login, &ticket.replacen("100", "200", 1), "/1.0/x", at(100)));
    }
}
