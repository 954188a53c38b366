//! Lets a local user change their own password and second factor. A local user is one whose credentials the cluster
//! stores itself. Each change requires the password, so a stolen login (browser session) is not enough.

use basalt_model::access::IdentityId;
use basalt_model::access::identity::LocalCredentials;
use basalt_model::access::login::{CredentialsSwap, LoginCommand};
use basalt_port::clock;
use basalt_service::{Call, Error};
use basalt_types::login::{Account, PasswordPut, TotpPost, TotpResult};

use super::{begin_password_attempt, credentials, totp, verify_password};
use crate::authenticator::delay::CountedAttempt;
use crate::authenticator::{Authenticator, password, propose_login_command};

fn caller_credentials(call: &Call) -> Option<(IdentityId, &LocalCredentials)> {
    let id = call.caller.id()?;
    credentials(&call.view, &id).map(|user_credentials| (id, user_credentials))
}

pub fn describe_account(call: &Call) -> Account {
    caller_credentials(call).map_or_else(Account::default, |(id, user_credentials)| Account {
        local: true,
        totp: user_credentials.totp_secret.is_some(),
        totp_required: totp::is_required(&call.view, &id),
        recovery_codes: user_credentials.recovery_code_hashes.len(),
    })
}

/// A change of credentials in progress, begun after the user's password was checked.
struct CredentialEdit<'a> {
    user: IdentityId,
    /// The credentials before and after the change, for a compare-and-swap.
    credentials_swap: CredentialsSwap,
    /// The password check, which counts as a failed attempt until `remove_from_failure_counts` is called.
    password_attempt: CountedAttempt<'a>,
}

impl<'a> CredentialEdit<'a> {
    async fn begin(call: &Call, auth: &'a Authenticator, password: &str) -> Result<Self, Error> {
        let not_local_error = || Error::Refused("only a local user has a password: log in as one first".into());
        let (user, stored_credentials) = caller_credentials(call).ok_or_else(not_local_error)?;
        let failure_counter_name = user.to_string();
        let attempt = begin_password_attempt(call, auth, &user, &failure_counter_name)?;
        let old_credentials =
            verify_password(auth, Some(stored_credentials), password).await.map_err(|error| match error {
                Error::Forbidden(_) => Error::invalid("password", "is not your current password"),
                other => other,
            })?;
        Ok(CredentialEdit {
            user,
            credentials_swap: CredentialsSwap { after: old_credentials.clone(), before: old_credentials },
            password_attempt: attempt,
        })
    }

    async fn commit(self, call: &Call) -> Result<(), Error> {
        self.password_attempt.remove_from_failure_counts();
        let user = self.user;
        let credentials = Box::new(self.credentials_swap);
        let url = format!("/1.0/auth/identities/{user}");
        // A new password ends all logins of the user except the one in `login_to_keep`.
        propose_login_command(
            call,
            LoginCommand::SetCredentials { user, credentials, login_to_keep: call.caller.principal.login },
        )
        .await?;
        call.publish_event("identity-updated", url, None);
        Ok(())
    }
}

/// Changes the password, and ends the user's other logins.
pub async fn set_password(call: &Call, auth: &Authenticator, body: &PasswordPut) -> Result<(), Error> {
    password::check_new_password("new_password", &body.new_password)?;
    let mut edit = CredentialEdit::begin(call, auth, &body.password).await?;
    edit.credentials_swap.after.password_hash = Some(auth.hasher.hash(&body.new_password).await?);
    edit.commit(call).await
}

/// Returns a new TOTP secret, or, if the request has a secret and a matching code, enrols that secret.
pub async fn enable_totp(call: &Call, auth: &Authenticator, body: &TotpPost) -> Result<TotpResult, Error> {
    if describe_account(call).totp {
        return Err(Error::Conflict("TOTP is enabled already: disable it first to use another device".into()));
    }
    let mut edit = CredentialEdit::begin(call, auth, &body.password).await?;
    if body.totp_secret.is_empty() {
        edit.password_attempt.remove_from_failure_counts();
        return Ok(TotpResult { totp: Some(totp::generate_secret(&edit.user.id)?), recovery_codes: Vec::new() });
    }
    let recovery_codes = totp::enrol(&mut edit.credentials_swap.after, &body.totp_secret, &body.code, clock::now())?;
    edit.commit(call).await?;
    Ok(TotpResult { totp: None, recovery_codes })
}

/// Removes the second factor. If the user is required to have one, they must enrol a new one at their next login.
pub async fn disable_totp(call: &Call, auth: &Authenticator, body: &TotpPost) -> Result<(), Error> {
    if caller_credentials(call).is_some_and(|(_, user_credentials)| user_credentials.totp_secret.is_none()) {
        return Err(Error::Conflict("TOTP is not enabled".into()));
    }
    let mut edit = CredentialEdit::begin(call, auth, &body.password).await?;
    let new_credentials = &mut edit.credentials_swap.after;
    totp::consume_code(new_credentials, &body.code, clock::now())?;
    *new_credentials =
        LocalCredentials { password_hash: new_credentials.password_hash.take(), ..LocalCredentials::default() };
    edit.commit(call).await
}
