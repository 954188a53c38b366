//! Password hashes: Argon2id with 19 MiB of memory and two iterations, stored with their parameters.

use std::sync::Arc;
use std::time::Duration;

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use basalt_model::access::identity::Secret;
use basalt_service::Error;
use tokio::sync::Semaphore;

use crate::random::random;

/// Limits on the length of a new password, in characters.
const MIN_LENGTH: usize = 12;
const MAX_LENGTH: usize = 1024;
const SALT_BYTES: usize = 16;
/// Maximum number of concurrent hash computations. It bounds the memory and CPUs that unauthenticated callers can use.
const MAX_CONCURRENT_HASHES: usize = 2;
/// How long a request may wait for its turn to compute a hash.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn check_new_password(field: &str, password: &str) -> Result<(), Error> {
    if (MIN_LENGTH..=MAX_LENGTH).contains(&password.chars().count()) {
        return Ok(());
    }
    Err(Error::invalid(field, format!("must have {MIN_LENGTH} to {MAX_LENGTH} characters")))
}

#[derive(Debug)]
pub(crate) struct Hasher(Arc<Semaphore>);

impl Default for Hasher {
    fn default() -> Self {
        Hasher(Arc::new(Semaphore::new(MAX_CONCURRENT_HASHES)))
    }
}

impl Hasher {
    pub(crate) async fn hash(&self, password: &str) -> Result<Secret, Error> {
        let password = password.to_owned();
        let salt = random::<SALT_BYTES>()?;
        let hash =
            self.run_with_permit(move || Argon2::default().hash_password_with_salt(password.as_bytes(), &salt)).await?;
        Ok(Secret(hash.map_err(|error| Error::Internal(format!("cannot hash the password: {error}")))?.to_string()))
    }

    /// Verifies a password. If `hash` is `None`, does the same amount of work and returns false, so that timing does
    /// not reveal whether the user exists.
    pub(crate) async fn verify(&self, hash: Option<Secret>, password: &str) -> Result<bool, Error> {
        let Some(hash) = hash else { return self.hash(password).await.map(|_| false) };
        let password = password.to_owned();
        let matches_password =
            move |hash: PasswordHash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok();
        self.run_with_permit(move || PasswordHash::new(&hash.0).is_ok_and(matches_password)).await
    }

    async fn run_with_permit<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let acquisition = tokio::time::timeout(QUEUE_TIMEOUT, self.0.clone().acquire_owned()).await;
        let busy_error = || Error::TooManyRequests("too many logins at the same time: try again".into());
        let permit = acquisition.ok().and_then(Result::ok).ok_or_else(busy_error)?;
        // The blocking task holds the permit, because that task continues even if the client disconnects.
        let result = tokio::task::spawn_blocking(move || (work(), permit).0).await;
        result.map_err(|error| Error::Internal(error.to_string()))
    }
}
