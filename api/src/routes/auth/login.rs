//! Routes for logins, one-time login links, and tickets (signatures that let a browser download one URL). The "proof"
//! is a login's second secret, besides its cookie. The client sends the proof in a header, which also names the login.

use basalt_auth::link;
use basalt_auth::login::start::{self, AttemptDetails, Cookie};
use basalt_auth::login::{self, ticket};
use basalt_model::access::login::LoginId;
use basalt_service::outcome::ListResult;
use basalt_types::login as wire;

use crate::audit;
use crate::auth::browser;
use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

/// Returns the routes. The routes that change something are marked `works_without_quorum`, because some of their
/// changes affect only this member's memory. For a change of the replicated state, the handler itself requires a
/// quorum.
pub(crate) fn routes() -> Vec<Route> {
    const COLLECTION_PATH: &str = "/1.0/auth/logins";
    const OBJECT_PATH: &str = "/1.0/auth/logins/{id}";
    let trusted_callers = Access::Trusted;
    let no_right = Need::Nothing;
    vec![
        Route::post(
            COLLECTION_PATH,
            Access::Public,
            no_right,
            create,
            "Logs in with a link or a password, and sets a cookie.",
        )
        .works_without_quorum()
        .takes_json::<wire::LoginPost>()
        .returns::<wire::LoginResult>(),
        Route::get(COLLECTION_PATH, trusted_callers, no_right, list, "The caller's logins.")
            .with_parameters(&[Parameter::All])
            .lists::<wire::Login>(),
        Route::get(OBJECT_PATH, trusted_callers, no_right, get, "A login; `current` is that of the request.")
            .returns::<wire::Login>(),
        Route::delete(
            OBJECT_PATH,
            trusted_callers,
            no_right,
            delete,
            "Ends a login; `current` is that of the request.",
        )
        .works_without_quorum()
        .returns_nothing(),
        Route::post(
            "/1.0/auth/links",
            trusted_callers,
            no_right,
            create_link,
            "Creates a link that logs in as the caller, once.",
        )
        .works_without_quorum()
        .returns::<wire::Link>(),
        Route::post("/1.0/auth/links/inspect", Access::Public, no_right, inspect_link, "Says whom a link logs in.")
            .works_without_quorum()
            .takes_json::<wire::LinkInspect>()
            .returns::<wire::LinkInfo>(),
        Route::post(
            "/1.0/auth/tickets",
            trusted_callers,
            no_right,
            create_ticket,
            "Lets a browser download one URL without the proof.",
        )
        .works_without_quorum()
        .takes_json::<wire::Ticket>()
        .returns::<wire::Ticket>(),
    ]
}

async fn create(call: HttpCall) -> Reply {
    let body = call.read_json_body().await?;
    if browser::is_cross_origin(&call.headers, &call.view) {
        return Err(Error::Forbidden(
            "a page of another origin cannot log in: behind a proxy, set core.web_url".into(),
        ));
    }
    let mut attempt = AttemptDetails::default();
    let reply = match Box::pin(start::start(&call, &call.api.authenticator, &body, &mut attempt)).await {
        Ok((result, Some(cookie))) => browser::with_cookie(reply::sync(result), &cookie),
        // The login needs another step, such as a TOTP code, so there is no result to record in the audit log yet.
        Ok((result, None)) => return reply::sync(result),
        Err(error) => Err(error),
    };
    let identity = attempt.identity.map(|id| id.to_string()).unwrap_or_default();
    audit::mark_as_login(reply, audit::LoginOutcome { identity, method: attempt.method, failure: None })
}

async fn list(call: HttpCall) -> ListResult<wire::Login> {
    Ok(login::list(&call, &call.api.authenticator, call.flag("all"), browser::unverified_login_id(&call.headers)))
}

fn parse_login_id(call: &HttpCall, text: &str) -> Result<LoginId, Error> {
    let id =
        if text == "current" { browser::unverified_login_id(&call.headers) } else { text.parse().ok().map(LoginId) };
    id.ok_or_else(|| Error::NotFound("Login".into()))
}

async fn get(call: HttpCall, id_text: String) -> Reply {
    let id = parse_login_id(&call, &id_text)?.0.to_string();
    // Also search the logins of the identities that the caller manages.
    let includes_managed = true;
    let logins =
        login::list(&call, &call.api.authenticator, includes_managed, browser::unverified_login_id(&call.headers));
    let entry = logins.into_iter().find(|(_, login)| login.id == id);
    reply::sync(entry.ok_or_else(|| Error::NotFound("Login".into()))?.1)
}

async fn delete(mut call: HttpCall, id_text: String) -> Reply {
    let login = parse_login_id(&call, &id_text)?;
    let api = call.api.clone();
    login::end(&mut call, &api.authenticator, login).await?;
    // An expired cookie makes the browser delete the login's cookie.
    browser::with_cookie(reply::empty(), &Cookie { login, secret: String::new(), max_age: 0 })
}

async fn create_link(call: HttpCall) -> Reply {
    reply::sync(link::create(&call, &call.api.authenticator).await?)
}

async fn inspect_link(call: HttpCall) -> Reply {
    let body: wire::LinkInspect = call.read_json_body().await?;
    reply::sync(link::inspect(&call, &call.api.authenticator, &body.link).await?)
}

async fn create_ticket(call: HttpCall) -> Reply {
    let body: wire::Ticket = call.read_json_body().await?;
    reply::sync(ticket::create(&call, &call.api.authenticator, browser::unverified_login_id(&call.headers), &body.url)?)
}
