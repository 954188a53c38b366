//! Local users, who log in with a password. An administrator creates or resets a user by passing on a one-time link,
//! and never learns the password. The module `reach` decides which groups and identities a caller may manage.

pub mod account;
pub(crate) mod totp;

use std::time::Instant;

use basalt_model::access::identity::LocalCredentials;
use basalt_model::access::login::{LoginCommand, Source};
use basalt_model::access::{AccessCommand, Credential, Identity, IdentityId, Method};
use basalt_model::{Command, Generation, StateView};
use basalt_port::clock;
use basalt_service::outcome::ObjectResult;
use basalt_service::{Call, Error};
use basalt_types::login::{Link, UserPost, UserReset};

use crate::authenticator::delay::CountedAttempt;
use crate::authenticator::{Authenticator, LoginStore, caller_address, propose_login_command};
use crate::name::check_name;
use crate::{link, reach};

/// Creates a user without a password, and returns its invitation: the one-time link for choosing a password.
pub async fn create(call: Call, body: UserPost) -> ObjectResult<Link> {
    check_name(&body.name)?;
    let id = IdentityId::new(Method::Local, &body.name);
    let user = Identity {
        id: id.clone(),
        name: body.name,
        groups: reach::find_grantable_groups(&call, &body.groups)?,
        disabled: false,
        created_at: clock::now(),
        generation: Generation(1),
        credential: Credential::Local(LocalCredentials::default()),
    };
    call.propose(Command::Access(AccessCommand::AddIdentity(Box::new(user)))).await?;
    call.publish_event("identity-created", format!("/1.0/auth/identities/{id}"), None);
    // If this step fails, the user exists without an invitation. An administrator can create one by resetting the user.
    let resets_totp = false;
    reset_and_invite(&call, id, resets_totp).await
}

/// Removes a user's password, ends its logins and deletes its tokens, and returns a link for choosing a new password.
pub async fn reset(call: Call, name: String, body: UserReset) -> ObjectResult<Link> {
    let id = reach::find_manageable_identity(&call, Method::Local, &name)?;
    let link = reset_and_invite(&call, id.clone(), body.totp).await?;
    // Tokens are deleted after the logins have ended, so that no login can create another token. If the deletion fails,
    // so does the request, and the link is never shown.
    delete_tokens(&call, &id).await?;
    call.publish_event("identity-updated", format!("/1.0/auth/identities/{id}"), None);
    Ok(link)
}

/// Deletes the tokens that a user has created, which also deletes the tokens that were created with those.
async fn delete_tokens(call: &Call, user: &IdentityId) -> Result<(), Error> {
    let view = call.latest_view();
    let user_tokens = view.access.identities.values().filter(|token| token.creator() == Some(user));
    let tokens: Vec<IdentityId> = user_tokens.map(|token| token.id.clone()).collect();
    for token in tokens {
        let url = format!("/1.0/auth/identities/{token}");
        match call.propose(Command::Access(AccessCommand::RemoveIdentity(token))).await {
            Ok(_) => call.publish_event("identity-deleted", url, None),
            Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn reset_and_invite(call: &Call, user: IdentityId, resets_totp: bool) -> ObjectResult<Link> {
    let new_link = link::UnsavedLink::new(user, Source::Password);
    propose_login_command(
        call,
        LoginCommand::Reset { hash: new_link.hash(), link: new_link.link.clone(), removes_totp: resets_totp },
    )
    .await?;
    let etag = None;
    Ok((new_link.into_wire(call, LoginStore::Cluster), etag))
}

/// Returns the credentials of a local user that is enabled.
pub(crate) fn credentials<'a>(view: &'a StateView, user: &IdentityId) -> Option<&'a LocalCredentials> {
    match &view.access.identities.get(user).filter(|identity| !identity.disabled)?.credential {
        Credential::Local(credentials) => Some(credentials),
        Credential::Tls | Credential::Oidc(_) | Credential::Bearer(_) => None,
    }
}

/// Returns the credentials if `password` matches. For an unknown user, takes the same time and returns the same error
/// as for a wrong password.
pub(crate) async fn verify_password(
    auth: &Authenticator,
    stored_credentials: Option<&LocalCredentials>,
    password: &str,
) -> Result<LocalCredentials, Error> {
    let is_correct = auth
        .hasher
        .verify(stored_credentials.and_then(|credentials| credentials.password_hash.clone()), password)
        .await?;
    match stored_credentials {
        Some(credentials) if is_correct => Ok(credentials.clone()),
        Some(_) | None => Err(wrong_password_error()),
    }
}

pub(crate) fn wrong_password_error() -> Error {
    Error::Forbidden("the name or the password is wrong".into())
}

/// Begins an attempt to check a user's password or TOTP code. Until it succeeds, the attempt counts as a failure of the
/// caller's address and of `subject`, the name under which the user's failures are counted.
pub(crate) fn begin_password_attempt<'a>(
    call: &Call,
    auth: &'a Authenticator,
    user: &IdentityId,
    subject: &str,
) -> Result<CountedAttempt<'a>, Error> {
    let address = caller_address(call);
    let address_text = address.map(|address| address.to_string()).unwrap_or_default();
    // Failures from other addresses must not lock a user out, so an address from which the user is logged in has a
    // separate count.
    let is_logged_in_from_address =
        call.view.access.logins.active.values().any(|login| login.identity == *user && login.address == address_text);
    auth.login_delays.begin_attempt(
        &format!("{} {subject}", if is_logged_in_from_address { &address_text } else { "" }),
        address,
        Instant::now(),
    )
}
