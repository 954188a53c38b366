//! Local users. An administrator creates and resets them by link, and never learns a password.

pub mod account;
pub(crate) mod totp;

use std::time::Instant;

use basalt_model::access::identity::Local;
use basalt_model::access::login::{LoginCommand, Source};
use basalt_model::access::{AccessCommand, Credential, Identity, IdentityId, Method};
use basalt_model::{Command, Generation, StateView};
use basalt_port::clock;
use basalt_service::outcome::Shown;
use basalt_service::{Call, Error};
use basalt_types::login::{Link, UserPost, UserReset};

use crate::authenticator::delay::Trial;
use crate::authenticator::{Authenticator, Store, propose, source};
use crate::name::check_name;
use crate::{link, reach};

/// Creates a user without a password, and returns its invitation.
pub async fn create(call: Call, body: UserPost) -> Shown<Link> {
    check_name(&body.name)?;
    let id = IdentityId::new(Method::Local, &body.name);
    let user = Identity {
        id: id.clone(),
        name: body.name,
        groups: reach::groups(&call, &body.groups)?,
        disabled: false,
        created_at: clock::now(),
        generation: Generation(1),
        credential: Credential::Local(Local::default()),
    };
    call.propose(Command::Access(AccessCommand::AddIdentity(Box::new(user)))).await?;
    call.publish_event("identity-created", format!("/1.0/auth/identities/{id}"), None);
    // If this step fails, resetting the user creates a new invitation.
    invite(&call, id, false).await
}

/// Removes a user's password, ends its logins and deletes its tokens, and returns a link for choosing a new one.
pub async fn reset(call: Call, name: String, body: UserReset) -> Shown<Link> {
    let id = reach::find(&call, Method::Local, &name)?;
    let link = invite(&call, id.clone(), body.totp).await?;
    // Tokens are deleted after the logins have ended, so that no login can create another token. If the deletion fails,
    // so does the request, and the link is never shown.
    delete_tokens(&call, &id).await?;
    call.publish_event("identity-updated", format!("/1.0/auth/identities/{id}"), None);
    Ok(link)
}

/// Deletes the tokens that a user made, and with them their descendants.
async fn delete_tokens(call: &Call, user: &IdentityId) -> Result<(), Error> {
    let view = call.latest();
    let made = view.access.identities.values().filter(|token| token.maker() == Some(user));
    let tokens: Vec<IdentityId> = made.map(|token| token.id.clone()).collect();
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

async fn invite(call: &Call, user: IdentityId, totp: bool) -> Shown<Link> {
    let new = link::Draft::new(user, Source::Password);
    propose(call, LoginCommand::Reset { hash: new.hash(), link: new.link.clone(), totp }).await?;
    Ok((new.shown(call, Store::Cluster), None))
}

/// Returns the credentials of a local user that is enabled.
pub(crate) fn credentials<'a>(view: &'a StateView, user: &IdentityId) -> Option<&'a Local> {
    match &view.access.identities.get(user).filter(|identity| !identity.disabled)?.credential {
        Credential::Local(local) => Some(local),
        Credential::Tls | Credential::Oidc(_) | Credential::Bearer(_) => None,
    }
}

/// Returns the credentials if `password` matches. For an unknown user, takes the same time and returns the same error
/// as for a wrong password.
pub(crate) async fn verify_password(
    auth: &Authenticator,
    known: Option<&Local>,
    password: &str,
) -> Result<Local, Error> {
    let matches = auth.hasher.verify(known.and_then(|local| local.password_hash.clone()), password).await?;
    match known {
        Some(local) if matches => Ok(local.clone()),
        Some(_) | None => Err(wrong_password()),
    }
}

pub(crate) fn wrong_password() -> Error {
    Error::Forbidden("the name or the password is wrong".into())
}

/// Counts an attempt at a user's password or code as a failure of `subject` and of the caller's address, until it succeeds.
pub(crate) fn trial<'a>(
    call: &Call,
    auth: &'a Authenticator,
    user: &IdentityId,
    subject: &str,
) -> Result<Trial<'a>, Error> {
    let address = source(call);
    let text = address.map(|address| address.to_string()).unwrap_or_default();
    // Failures from other addresses must not lock a user out, so an address from which the user is logged in has a
    // separate count.
    let familiar = call.view.access.logins.open.values().any(|login| login.identity == *user && login.address == text);
    auth.delays.begin(&format!("{} {subject}", if familiar { &text } else { "" }), address, Instant::now())
}
