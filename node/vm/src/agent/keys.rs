//! Two self-signed certificates for each VM: the guest agent's, and the host's (`client`). Each side accepts only the
//! other's.
//!
//! Both certificates are valid for TLS servers and clients, because the guest agent also connects to its host as a
//! client. The keys are P-256 like all of Basalt's keys: larger ones are many times slower in an emulated guest. The
//! certificates never expire, since a guest's clock may show any time.

use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use basalt_model::InstanceId;
use basalt_runtime::{block_in_place, error_chain, fs};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256,
};

/// A certificate and its key, both PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    pub certificate: String,
    pub key: String,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

/// The keys of one instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys {
    pub agent: Identity,
    pub client: Identity,
}

/// Why keys could not be loaded or created.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    #[error("cannot create a certificate for the guest agent")]
    Generate(#[from] rcgen::Error),
    /// A file operation failed; `action` is `read` or `write`.
    #[error("cannot {action} {}", .path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
}

impl Keys {
    /// Like [`Self::load_or_make`], but returns the error type of the instance drivers.
    pub fn load_for_driver(id: InstanceId, directory: &Path) -> Result<Self, basalt_driver::Error> {
        Keys::load_or_make(directory).map_err(|error| basalt_driver::Error::StepFailed {
            id,
            action: "read the keys of the guest's agent",
            detail: error_chain(&error),
            source: Some(Box::new(error)),
        })
    }

    /// Reads the keys from `directory`, which must exist; creates them if one is missing.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn load_or_make(directory: &Path) -> Result<Self, KeysError> {
        if let (Some(agent), Some(client)) = (load(directory, "agent")?, load(directory, "client")?) {
            return Ok(Self { agent, client });
        }
        let keys = Self { agent: generate("Agent")?, client: generate("Basalt")? };
        save(directory, "agent", &keys.agent)?;
        save(directory, "client", &keys.client)?;
        Ok(keys)
    }
}

fn generate(common_name: &str) -> Result<Identity, KeysError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(vec![HOST_NAME.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(Identity { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

fn load(directory: &Path, name: &str) -> Result<Option<Identity>, KeysError> {
    let read_file = |extension| {
        let path = directory.join(format!("{name}.{extension}"));
        match fs::read_to_string(&path) {
            // A file that a power failure left empty counts as missing.
            Ok(text) => Ok(Some(text).filter(|text| !text.is_empty())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(KeysError::File { action: "read", path, source }),
        }
    };
    Ok(read_file("crt")?.zip(read_file("key")?).map(|(certificate, key)| Identity { certificate, key }))
}

/// Writes the key first, because an identity counts as complete once it has its certificate.
fn save(directory: &Path, name: &str, identity: &Identity) -> Result<(), KeysError> {
    block_in_place(|| {
        for (extension, text) in [("key", &identity.key), ("crt", &identity.certificate)] {
            let path = directory.join(format!("{name}.{extension}"));
            let file = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
            let result = file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
            result.map_err(|source| KeysError::File { action: "write", path, source })?;
        }
        Ok(())
    })
}

/// Host name in both certificates.
pub(super) const HOST_NAME: &str = "unspecified";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_made_once() {
        let directory = tempfile::tempdir().unwrap();
        let made = Keys::load_or_make(directory.path()).unwrap();
        assert_eq!(Keys::load_or_make(directory.path()).unwrap(), made);
        assert_ne!(made.agent, made.client);
        // An incomplete pair is not used.
        std::fs::write(directory.path().join("client.crt"), "").unwrap();
        assert_ne!(Keys::load_or_make(directory.path()).unwrap().client, made.client);
    }

    #[test]
    fn only_the_file_owner_can_read_the_keys() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        Keys::load_or_make(directory.path()).unwrap();
        for file in std::fs::read_dir(directory.path()).unwrap() {
            assert_eq!(file.unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}
