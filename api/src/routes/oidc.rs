//! Browser login through the OpenID Connect provider. The login ends with a redirect to the web console's login page,
//! which receives a one-time login link or an error.

use axum::body::Body;
use axum::response::Response;
use basalt_auth::oidc::{self, CALLBACK_PATH, LOGIN_TIMEOUT_SECONDS};
use basalt_model::ClusterState;
use http::header::{COOKIE, HOST, LOCATION, REFERRER_POLICY, SET_COOKIE};
use http::{HeaderMap, HeaderValue, StatusCode};

use crate::audit;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::Reply;
use crate::route::{Access, Need, Route};

const LOGIN_PATH: &str = "/oidc/login";
const CONSOLE_LOGIN_PATH: &str = "/ui/login";
const COOKIE_NAME: &str = "__Host-basalt-oidc";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(LOGIN_PATH, Access::Public, Need::Nothing, login, "Sends a browser to the OpenID Connect provider.")
            .redirects(),
        Route::get(CALLBACK_PATH, Access::Public, Need::Nothing, callback, "Takes the provider's `code` and `state`.")
            .redirects(),
    ]
}

/// Adds the headers that clients need to log in at the OpenID Connect provider, if one is configured.
pub(crate) fn add_challenge_headers(state: &ClusterState, headers: &mut HeaderMap) {
    for (name, value) in oidc::challenge_headers(state) {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(name, value);
        }
    }
}

async fn login(call: HttpCall) -> Reply {
    let public_url = match oidc::web_url(&call.view) {
        Ok(url) => url,
        Err(error) => return redirect_with_error(&error),
    };
    // The provider sends the browser back to the cluster's public URL, so the login cookie must be set for that host.
    // A browser that used another host is first redirected to the public URL. The `moved` parameter marks this
    // redirect, which prevents a loop behind a proxy that changes `Host`.
    let host = call.headers.get(HOST).and_then(|host| host.to_str().ok());
    if public_url.split_once("://").map(|(_, public_host)| public_host) != host && !call.flag("moved") {
        return redirect(&format!("{public_url}{LOGIN_PATH}?moved=1"), None);
    }
    match call.api.oidc.begin_browser_login(&call.service).await {
        Ok((location, cookie)) => redirect(&location, Some(&cookie)),
        Err(error) => redirect_with_error(&error),
    }
}

async fn callback(call: HttpCall) -> Reply {
    let lines = call.headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
    let cookie = lines
        .flat_map(|line| line.split(';'))
        .find_map(|pair| pair.trim().strip_prefix(COOKIE_NAME)?.strip_prefix('='));
    let code = call.query("code").ok_or_else(|| {
        oidc::login_declined_error(call.query("error").unwrap_or("it sent no code"), call.query("error_description"))
    });
    let state = call.query("state").unwrap_or_default();
    match call.api.oidc.finish_browser_login(&call.service, cookie.unwrap_or_default(), state, code).await {
        Ok(secret) => redirect(&format!("{CONSOLE_LOGIN_PATH}?via=oidc#{secret}"), None),
        // The audit log records a successful login later, when the login page redeems the link.
        Err(error) => {
            let login = audit::LoginOutcome {
                method: "oidc",
                failure: Some(error.to_string()),
                ..audit::LoginOutcome::default()
            };
            audit::mark_as_login(redirect_with_error(&error), login)
        }
    }
}

fn redirect_with_error(error: &Error) -> Reply {
    tracing::debug!(%error, "a login through the provider failed");
    let text: String = form_urlencoded::byte_serialize(error.to_string().as_bytes()).collect();
    redirect(&format!("{CONSOLE_LOGIN_PATH}?error={}", text.replace('+', "%20")), None)
}

/// Returns a redirect that sets the login cookie, or deletes it if `cookie` is `None`.
fn redirect(location: &str, cookie: Option<&str>) -> Reply {
    let (value, seconds) = cookie.map_or(("", 0), |value| (value, LOGIN_TIMEOUT_SECONDS));
    Response::builder()
        .status(StatusCode::SEE_OTHER)
        .header(LOCATION, location)
        // With `SameSite=Strict`, the browser would not send the cookie when it returns from the provider's site.
        .header(SET_COOKIE, format!("{COOKIE_NAME}={value}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Lax"))
        .header(REFERRER_POLICY, "no-referrer")
        .body(Body::empty())
        .map_err(|error| Error::Internal(error.to_string()))
}
