//! Random secrets and hashes, as hexadecimal text.

use basalt_model::Fingerprint;
use rand::Rng;
use sha2::{Digest, Sha256};

/// Returns 32 random bytes in hexadecimal.
pub fn random_secret() -> String {
    let mut bytes = [0u8; 32];
    rand::rng().fill_bytes(&mut bytes);
    hex(&bytes)
}

/// Formats bytes as lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

/// Returns the SHA-256 hash of `bytes`.
pub fn sha256(bytes: &[u8]) -> Fingerprint {
    Fingerprint::new(hex(&Sha256::digest(bytes))).expect("64 hexadecimal digits are a fingerprint")
}
