//! Secrets that each permit one download or upload of an image without a client certificate. They are held in memory by
//! the member that issued them. A secret starts with a UUID that encodes that member's id, in the format of operation
//! ids.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::{Fingerprint, ImageKey, NodeId};
use basalt_port::secret::random_secret;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::pull::ImageOptions;
use crate::{operation, token};

/// Lifetime of a secret.
const SECRET_LIFETIME: Duration = Duration::from_secs(3600);

/// Maximum number of unused secrets.
const MAX_SECRETS: usize = 1000;

/// Number of hexadecimal digits in the UUID at the start of a secret.
const ISSUER_DIGITS: usize = 32;

/// Action that a secret permits.
#[derive(Debug, Clone)]
pub enum SecretPurpose {
    Download(ImageKey),
    /// Upload of the image with this fingerprint, using these options. The project in the options overrides the one in
    /// the upload request.
    Upload(Fingerprint, Box<ImageOptions>),
}

/// Secrets issued by this member, by hash.
#[derive(Debug, Clone, Default)]
pub struct ImageSecrets(Arc<Mutex<BTreeMap<Fingerprint, SecretEntry>>>);

#[derive(Debug)]
struct SecretEntry {
    purpose: SecretPurpose,
    /// Cancelled when the secret is redeemed.
    redeemed_signal: CancellationToken,
}

/// Secret waiting to be used. Dropping this value revokes the secret.
#[derive(Debug)]
pub(crate) struct IssuedSecret {
    pub(crate) text: String,
    redeemed_signal: CancellationToken,
    secrets: ImageSecrets,
}

impl Drop for IssuedSecret {
    fn drop(&mut self) {
        self.secrets.0.lock().remove(&token::hash_secret(&self.text));
    }
}

/// Returns the member that issued a secret.
pub(crate) fn issuing_member(secret: &str) -> Option<NodeId> {
    operation::member_of_id(uuid::Uuid::try_parse(secret.get(..ISSUER_DIGITS)?).ok()?)
}

impl ImageSecrets {
    /// Issues a secret whose first digits identify `issuer`.
    ///
    /// # Errors
    /// Too many secrets are waiting to be used.
    pub(crate) fn issue(&self, issuer: NodeId, purpose: SecretPurpose) -> Result<IssuedSecret, Error> {
        let text = format!("{}{}", operation::new_id(issuer).simple(), random_secret());
        let redeemed_signal = CancellationToken::new();
        let mut entries = self.0.lock();
        if entries.len() >= MAX_SECRETS {
            return Err(Error::Unavailable("too many unused secrets: try again later".into()));
        }
        entries.insert(token::hash_secret(&text), SecretEntry { purpose, redeemed_signal: redeemed_signal.clone() });
        Ok(IssuedSecret { text, redeemed_signal, secrets: self.clone() })
    }

    /// Returns the purpose of a secret without using it up.
    pub(crate) fn peek(&self, secret: &str) -> Option<SecretPurpose> {
        self.0.lock().get(&token::hash_secret(secret)).map(|entry| entry.purpose.clone())
    }

    /// Uses up a secret and returns its purpose.
    pub fn redeem(&self, secret: &str) -> Option<SecretPurpose> {
        let entry = self.0.lock().remove(&token::hash_secret(secret))?;
        entry.redeemed_signal.cancel();
        Some(entry.purpose)
    }
}

impl IssuedSecret {
    /// Waits until the secret is used.
    ///
    /// # Errors
    /// The secret was not used in time.
    pub(crate) async fn wait_until_used(&self) -> Result<(), Error> {
        match tokio::time::timeout(SECRET_LIFETIME, self.redeemed_signal.cancelled()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(Error::Refused("the secret was not used in time".into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_secret_is_valid_once_and_is_revoked_on_drop() {
        let secrets = ImageSecrets::default();
        let image = ImageKey::in_default(basalt_port::secret::sha256(b"x"));
        let pending = secrets.issue(NodeId(3), SecretPurpose::Download(image.clone())).unwrap();
        assert_eq!(issuing_member(&pending.text), Some(NodeId(3)));
        assert!(matches!(secrets.peek(&pending.text), Some(SecretPurpose::Download(key)) if key == image));
        assert!(secrets.redeem(&pending.text).is_some());
        pending.wait_until_used().await.unwrap();
        assert!(secrets.redeem(&pending.text).is_none() && secrets.peek(&pending.text).is_none());
        let text = secrets.issue(NodeId(3), SecretPurpose::Download(image)).unwrap().text.clone();
        assert!(secrets.peek(&text).is_none(), "its operation is over");
        assert_eq!(issuing_member("short"), None);
        assert_eq!(issuing_member(&"é".repeat(40)), None);
    }
}
