//! Routes for groups, identities and permissions. Routes with `Need::Nothing` require no right; they show each caller
//! only the objects that it owns, or may manage or inspect.
//!
//! `Access::Trusted` admits all trusted clients, including restricted ones. `Access::Unrestricted` admits unrestricted
//! clients and, on routes with `Need::ManageTenants`, clients that have this right in some projects.
//! `Access::UnrestrictedOrToken` also admits untrusted callers that present a token.

mod credential;
mod login;

use basalt_auth::identity::tls::{self, CreatedIdentity};
use basalt_auth::{group, identity, permission, provider_group};
use basalt_model::access::Method;
use basalt_service::Call;
use basalt_types::auth as wire;
use basalt_types::certificate::AddToken;
use basalt_types::network::Rename;

use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    let methods = [Method::Tls, Method::Oidc, Method::Local, Method::Bearer];
    vec![
        Route::get(
            "/identities",
            Access::Trusted,
            Need::Nothing,
            |call: Call| identity::list(call, None),
            "Identities.",
        )
        .lists::<wire::Identity>(),
        Route::get(
            "/identities/current",
            Access::Trusted,
            Need::Nothing,
            identity::current::get,
            "The caller and its rights.",
        )
        .returns::<wire::Current>(),
        Route::post(
            "/identities/tls",
            Access::UnrestrictedOrToken,
            Need::ManageTenants,
            create_tls,
            "Adds a certificate with groups, creates a token for adding one, or redeems that token.",
        )
        .takes_json::<wire::TlsPost>()
        .returns::<AddToken>()
        .returns_created(),
        Route::get(
            "/permissions",
            Access::Trusted,
            Need::Nothing,
            list_permissions,
            "Permissions that can be granted.",
        )
        .in_project()
        .with_parameters(&[Parameter::EntityType])
        .returns::<Vec<wire::PermissionInfo>>(),
    ]
    .into_iter()
    .chain(methods.into_iter().flat_map(identity_routes))
    .chain(group_routes())
    .chain(provider_group_routes())
    .map(|route| route.with_prefix("/1.0/auth"))
    .chain(login::routes())
    .chain(credential::routes())
    .collect()
}

fn identity_routes(method: Method) -> Vec<Route> {
    let collection_path = format!("/identities/{}", method.as_str());
    let object_path = format!("{collection_path}/{{name}}");
    let list = move |call: Call| identity::list(call, Some(method));
    let get = move |call: Call, name: String| identity::get(call, method, name);
    let update_handler = |replaces_groups| {
        move |call: Call, name: String, body: wire::IdentityPut| {
            identity::update(call, method, name, body, replaces_groups)
        }
    };
    let replaces_groups_on_put = true;
    let replaces_groups_on_patch = false;
    let delete = move |call: Call, name: String| identity::delete(call, method, name);
    // Any caller may delete the API tokens that it created.
    let (access, need) = if method == Method::Bearer {
        (Access::Trusted, Need::Nothing)
    } else {
        (Access::Unrestricted, Need::ManageTenants)
    };
    vec![
        Route::get(&collection_path, Access::Trusted, Need::Nothing, list, "Identities of one kind.")
            .lists::<wire::Identity>(),
        Route::get(&object_path, Access::Trusted, Need::Nothing, get, "An identity, by id or name.")
            .returns_with_etag::<wire::Identity>(),
        Route::put(
            &object_path,
            Access::Unrestricted,
            Need::ManageTenants,
            update_handler(replaces_groups_on_put),
            "Replaces the groups of an identity, or disables it.",
        )
        // Retries the request if a concurrent change conflicts with it.
        .merges_changes()
        .takes_json::<wire::IdentityPut>()
        .edits_with_if_match(),
        Route::patch(
            &object_path,
            Access::Unrestricted,
            Need::ManageTenants,
            update_handler(replaces_groups_on_patch),
            "Adds an identity to groups, or disables it.",
        )
        .takes_json::<wire::IdentityPut>()
        .edits_with_if_match(),
        Route::delete(
            &object_path,
            access,
            need,
            delete,
            "Deletes an identity, with its logins and the tokens that it made.",
        )
        .returns_nothing(),
    ]
}

fn group_routes() -> Vec<Route> {
    use group::{create, delete, get, list, patch, put, rename};
    const OBJECT_PATH: &str = "/groups/{name}";
    vec![
        Route::get("/groups", Access::Trusted, Need::Nothing, list, "Groups of identities.").lists::<wire::Group>(),
        Route::post("/groups", Access::Unrestricted, Need::ManageTenants, create, "Creates a group.")
            .takes_json::<wire::Group>()
            .returns_created(),
        Route::get(OBJECT_PATH, Access::Trusted, Need::Nothing, get, "A group of identities.")
            .returns_with_etag::<wire::Group>(),
        Route::put(OBJECT_PATH, Access::Unrestricted, Need::ManageTenants, put, "Replaces the permissions of a group.")
            .merges_changes()
            .takes_json::<wire::GroupPut>()
            .edits_with_if_match(),
        Route::patch(OBJECT_PATH, Access::Unrestricted, Need::ManageTenants, patch, "Adds permissions to a group.")
            .takes_json::<wire::GroupPut>()
            .edits_with_if_match(),
        Route::post(OBJECT_PATH, Access::Unrestricted, Need::ManageTenants, rename, "Renames a group.")
            .takes_json::<Rename>()
            .returns_created(),
        Route::delete(OBJECT_PATH, Access::Unrestricted, Need::ManageTenants, delete, "Deletes a group.")
            .returns_nothing(),
    ]
}

fn provider_group_routes() -> Vec<Route> {
    use provider_group::{create, delete, get, list, patch, put, rename};
    const COLLECTION_PATH: &str = "/identity-provider-groups";
    const OBJECT_PATH: &str = "/identity-provider-groups/{name}";
    vec![
        Route::get(
            COLLECTION_PATH,
            Access::Unrestricted,
            Need::ViewCluster,
            list,
            "Mapped groups of the identity provider.",
        )
        .lists::<wire::ProviderGroup>(),
        Route::post(
            COLLECTION_PATH,
            Access::Unrestricted,
            Need::EditCluster,
            create,
            "Maps a group of the identity provider to groups.",
        )
        .takes_json::<wire::ProviderGroup>()
        .returns_created(),
        Route::get(OBJECT_PATH, Access::Unrestricted, Need::ViewCluster, get, "A mapping.")
            .returns_with_etag::<wire::ProviderGroup>(),
        Route::put(OBJECT_PATH, Access::Unrestricted, Need::EditCluster, put, "Replaces the groups of a mapping.")
            .takes_json::<wire::ProviderGroup>()
            .edits_with_if_match(),
        Route::patch(OBJECT_PATH, Access::Unrestricted, Need::EditCluster, patch, "Adds groups to a mapping.")
            .takes_json::<wire::ProviderGroup>()
            .edits_with_if_match(),
        Route::post(OBJECT_PATH, Access::Unrestricted, Need::EditCluster, rename, "Renames a mapping.")
            .takes_json::<Rename>()
            .returns_created(),
        Route::delete(OBJECT_PATH, Access::Unrestricted, Need::EditCluster, delete, "Deletes a mapping.")
            .returns_nothing(),
    ]
}

async fn create_tls(call: Call, body: wire::TlsPost) -> Reply {
    match tls::create(call, body).await? {
        CreatedIdentity::Trusted(change) => reply::from_accepted_change(change),
        CreatedIdentity::Pending(token) => reply::sync(token),
    }
}

async fn list_permissions(call: HttpCall) -> Reply {
    reply::sync(permission::list(&call, call.query("entity-type"))?)
}
