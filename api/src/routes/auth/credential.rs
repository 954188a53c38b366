//! Routes for the passwords and second factors of local users, and for creating API tokens. A local user is one whose
//! password the cluster itself stores. Its invitation is a link at which it chooses its first password.

use basalt_auth::local::{self, account};
use basalt_auth::token;
use basalt_types::login as wire;

use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    let trusted_callers = Access::Trusted;
    let no_right = Need::Nothing;
    // `Need::ManageTenants` covers restricted projects and the identities within them. With it, `Access::Unrestricted`
    // also admits callers that have this right in only some projects.
    vec![
        Route::post(
            "/1.0/auth/identities/local",
            Access::Unrestricted,
            Need::ManageTenants,
            local::create,
            "Creates a local user, and returns its invitation.",
        )
        .takes_json::<wire::UserPost>()
        .returns::<wire::Link>(),
        Route::post(
            "/1.0/auth/identities/local/{name}/reset",
            Access::Unrestricted,
            Need::ManageTenants,
            local::reset,
            "Removes the password of a local user, and returns a link for choosing a new one.",
        )
        .takes_json::<wire::UserReset>()
        .returns::<wire::Link>(),
        Route::post("/1.0/auth/identities/bearer", trusted_callers, no_right, token::create, "Creates an API token.")
            .takes_json::<wire::ApiTokenPost>()
            .returns::<wire::ApiToken>(),
        Route::get("/1.0/auth/account", trusted_callers, no_right, get_account, "The credentials of the caller.")
            .returns::<wire::Account>(),
        Route::put(
            "/1.0/auth/account/password",
            trusted_callers,
            no_right,
            set_password,
            "Changes the caller's password.",
        )
        .takes_json::<wire::PasswordPut>()
        .returns_nothing(),
        Route::post(
            "/1.0/auth/account/totp",
            trusted_callers,
            no_right,
            enable_totp,
            "Offers a TOTP secret, or enrols it.",
        )
        .takes_json::<wire::TotpPost>()
        .returns::<wire::TotpResult>(),
        Route::post(
            "/1.0/auth/account/totp/disable",
            trusted_callers,
            no_right,
            disable_totp,
            "Removes the caller's second factor.",
        )
        .takes_json::<wire::TotpPost>()
        .returns_nothing(),
    ]
}

async fn get_account(call: HttpCall) -> Reply {
    reply::sync(account::describe_account(&call))
}

async fn set_password(call: HttpCall) -> Reply {
    account::set_password(&call, &call.api.authenticator, &call.read_json_body().await?).await?;
    reply::empty()
}

async fn enable_totp(call: HttpCall) -> Reply {
    reply::sync(account::enable_totp(&call, &call.api.authenticator, &call.read_json_body().await?).await?)
}

async fn disable_totp(call: HttpCall) -> Reply {
    account::disable_totp(&call, &call.api.authenticator, &call.read_json_body().await?).await?;
    reply::empty()
}
