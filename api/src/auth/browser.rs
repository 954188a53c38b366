//! Reads the login that a browser presents, and decides whether a request comes from a page of this server.
//!
//! Browsers send cookies to every port of a host. Each login therefore has its own cookie name, and a cookie is
//! accepted only together with the proof, a second secret that the page sends in a header.

use basalt_auth::login::start::Cookie;
use basalt_auth::login::{self, LoginCredentials, SecondSecret, ticket};
use basalt_model::access::login::LoginId;
use basalt_model::{StateView, keys};
use basalt_types::login::PROOF_HEADER;
use http::header::{AsHeaderName, COOKIE, HOST, ORIGIN, SEC_WEBSOCKET_PROTOCOL, SET_COOKIE, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use crate::error::Error;
use crate::reply::Reply;

/// Subprotocol that a page offers on a websocket, besides the one that carries its proof.
const SUBPROTOCOL: &str = "basalt";
const PROOF_SUBPROTOCOL_PREFIX: &str = "basalt.proof.";

fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

fn header_items(headers: &HeaderMap, name: impl AsHeaderName, separator: u8) -> impl Iterator<Item = &str> {
    // Split the bytes before decoding them: another site on this host may have set a cookie that is not valid UTF-8,
    // and only that cookie must be skipped.
    let items =
        headers.get_all(name).into_iter().flat_map(move |value| value.as_bytes().split(move |b| *b == separator));
    items.filter_map(|item| Some(std::str::from_utf8(item).ok()?.trim()))
}

fn cookie_name(id: LoginId) -> String {
    format!("__Host-basalt-{}", id.0.simple())
}

fn read_proof(headers: &HeaderMap) -> Option<&str> {
    let proof_in_subprotocol = || {
        header_items(headers, SEC_WEBSOCKET_PROTOCOL, b',').find_map(|item| item.strip_prefix(PROOF_SUBPROTOCOL_PREFIX))
    };
    header_text(headers, PROOF_HEADER).or_else(proof_in_subprotocol).filter(|proof| !proof.is_empty())
}

/// Returns the login id in a request's proof, without verifying the proof or the cookie.
pub(crate) fn unverified_login_id(headers: &HeaderMap) -> Option<LoginId> {
    login::split_login_id(read_proof(headers)?).map(|(id, _)| id)
}

/// Returns the login credentials that a request presents; `None` if it has neither a proof nor a ticket (a signature in
/// a download URL).
pub(super) fn presented_login(request: &Parts) -> Option<Result<LoginCredentials<'_>, Error>> {
    let id_and_secret = match read_proof(&request.headers) {
        Some(proof) => login::split_login_id(proof).map(|(id, secret)| (id, SecondSecret::Proof(secret))),
        None if request.method == Method::GET && !request.headers.contains_key(UPGRADE) => {
            let (url, ticket) = ticket::split_off_ticket(request.uri.path_and_query()?.as_str())?;
            login::split_login_id(ticket).map(|(id, ticket)| (id, SecondSecret::Ticket { ticket, url }))
        }
        None => return None,
    };
    Some(id_and_secret.ok_or_else(login::login_ended_error).map(|(id, second_secret)| {
        let name = format!("{}=", cookie_name(id));
        let cookie = header_items(&request.headers, COOKIE, b';').find_map(|item| item.strip_prefix(&name));
        LoginCredentials { id, cookie: cookie.unwrap_or_default(), second_secret }
    }))
}

/// Adds a cookie to a response. A `max_age` of 0 removes it from the browser.
pub(crate) fn with_cookie(reply: Reply, cookie: &Cookie) -> Reply {
    let name = cookie_name(cookie.login);
    let Cookie { secret, max_age, .. } = cookie;
    let value = format!("{name}={secret}; Path=/; Max-Age={max_age}; Secure; HttpOnly; SameSite=Strict");
    let mut response = reply?;
    response.headers_mut().append(SET_COOKIE, value.try_into().map_err(|_| Error::Internal("bad cookie".into()))?);
    Ok(response)
}

/// Whether a page of another origin made the request.
pub(crate) fn is_cross_origin(headers: &HeaderMap, view: &StateView) -> bool {
    let site = header_text(headers, "sec-fetch-site");
    let is_own_origin = |origin: &str| {
        let is_same_host = |authority: &str| {
            let host = header_text(headers, HOST).unwrap_or_default();
            host.trim_end_matches(":443").eq_ignore_ascii_case(authority.trim_end_matches(":443"))
        };
        match origin.split_once("://") {
            Some(("https", authority)) => {
                is_same_host(authority) || keys::cluster::CORE_WEB_URL.of(&view.config).is_some_and(|url| url == origin)
            }
            // Plain HTTP is accepted for a browser that connects through an SSH tunnel on its loopback address. The
            // tunnel preserves the browser's `Host` header. An origin without a port means port 80, which is not this
            // server.
            Some(("http", authority)) => {
                let is_loopback = |(host, _)| matches!(host, "localhost" | "127.0.0.1" | "[::1]");
                authority.rsplit_once(':').is_some_and(is_loopback) && is_same_host(authority)
            }
            // No web page has such an origin, so it is safe to accept. pylxd, the Python client of LXD, sends the URL
            // of the websocket as its origin.
            Some(("ws" | "wss", _)) => true,
            // Browsers send `Origin: null` for some requests of a page whose referrer policy is `no-referrer`.
            Some(_) | None => origin == "null" && site == Some("same-origin"),
        }
    };
    matches!(site, Some("cross-site" | "same-site"))
        || header_text(headers, ORIGIN).is_some_and(|origin| !is_own_origin(origin))
}

/// Whether the request offers `SUBPROTOCOL`.
pub(crate) fn offers_subprotocol(headers: &HeaderMap) -> bool {
    header_items(headers, SEC_WEBSOCKET_PROTOCOL, b',').any(|item| item == SUBPROTOCOL)
}

/// Selects `SUBPROTOCOL` unless the handler has selected another: a browser closes the websocket if the server selects
/// none of the offered subprotocols.
pub(crate) fn select_subprotocol(response: &mut axum::response::Response) {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().entry(SEC_WEBSOCKET_PROTOCOL).or_insert(HeaderValue::from_static(SUBPROTOCOL));
    }
}
