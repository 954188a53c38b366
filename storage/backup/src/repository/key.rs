//! The key of a backup target, and the sealing (compression and encryption) of objects with it.
//!
//! ```text
//! object  "basalt-vault" | version u16 | salt (32) | ChaCha20-Poly1305 of the zstd-compressed content | tag (16)
//! ```
//! Each object has its own key, derived (HKDF-SHA256) from the operator's key and the salt, so no nonce is used twice.
//! An object's name is authenticated together with its content, so objects cannot be swapped. The content is at most
//! `PART_SIZE` bytes, the size of the parts into which a backup is split.

use std::fmt::{self, Debug};
use std::io::Cursor;
use std::sync::Arc;

use basalt_runtime::spawn_blocking;
use basalt_storage::Error;
use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::error::Unspecified;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};

use super::parts::PART_SIZE;
use super::{MARKER_OBJECT, WRONG_KEY_MESSAGE};
use crate::store::ERROR_SUBJECT;

const MAGIC: &[u8; 12] = b"basalt-vault";
/// Version of the object format. It is raised when earlier releases cannot read the objects.
const VERSION: u16 = 1;
const SALT_SIZE: usize = 32;
const HEADER_SIZE: usize = MAGIC.len() + 2 + SALT_SIZE;
/// The zstd level is low, because compression has to keep up with a disk.
const COMPRESSION_LEVEL: i32 = 1;

/// The operator's key. Clones are the same key.
#[derive(Clone)]
pub struct Key(Arc<[u8; 32]>);

impl Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

impl Key {
    /// Parses the text of a key file: 64 hexadecimal digits. The error never quotes the text.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let mut key = [0; 32];
        let invalid_error = || Error::invalid("key", "is not 64 hexadecimal digits, as written by `basalt backup key`");
        if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(invalid_error());
        }
        for (index, byte) in key.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * index..2 * index + 2], 16).map_err(|_| invalid_error())?;
        }
        Ok(Key(Arc::new(key)))
    }

    /// Compresses and encrypts the content of an object.
    pub(super) async fn seal(&self, name: &str, content: Vec<u8>) -> Result<Bytes, Error> {
        if content.len() > PART_SIZE {
            return Err(Error::invalid(ERROR_SUBJECT, format!("{name} would be too large to read back")));
        }
        let key = self.clone();
        let name = name.to_owned();
        let object = spawn_blocking("encrypt backup", move || key.seal_blocking(&name, &content)).await?;
        object.map(Bytes::from).ok_or_else(|| Error::invalid(ERROR_SUBJECT, "cannot be encrypted"))
    }

    fn seal_blocking(&self, name: &str, content: &[u8]) -> Option<Vec<u8>> {
        let max_compressed_bytes = zstd::zstd_safe::compress_bound(content.len());
        let mut object = Vec::with_capacity(HEADER_SIZE + max_compressed_bytes + CHACHA20_POLY1305.tag_len());
        object.extend_from_slice(MAGIC);
        object.extend_from_slice(&VERSION.to_le_bytes());
        let mut salt = [0; SALT_SIZE];
        SystemRandom::new().fill(&mut salt).ok()?;
        object.extend_from_slice(&salt);
        let aad = Aad::from([&object[..], name.as_bytes()].concat());
        let mut cursor = Cursor::new(object);
        cursor.set_position(HEADER_SIZE as u64);
        zstd::bulk::Compressor::new(COMPRESSION_LEVEL).ok()?.compress_to_buffer(content, &mut cursor).ok()?;
        let mut object = cursor.into_inner();
        let tag = self
            .derive_object_key(&salt)
            .ok()?
            .seal_in_place_separate_tag(zero_nonce(), aad, &mut object[HEADER_SIZE..])
            .ok()?;
        object.extend_from_slice(tag.as_ref());
        Some(object)
    }

    /// Decrypts an object that should have this name.
    pub(super) async fn open(&self, name: &str, object: Bytes) -> Result<Vec<u8>, Error> {
        let key = self.clone();
        let name = name.to_owned();
        spawn_blocking("decrypt backup", move || key.open_blocking(&name, object)).await?
    }

    fn open_blocking(&self, name: &str, object: impl Into<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let mut object = object.into();
        let invalid_error = |reason: &str| Error::invalid(ERROR_SUBJECT, format!("{name} {reason}"));
        let (head, body) =
            object.split_at_mut_checked(HEADER_SIZE).ok_or_else(|| invalid_error("is damaged: it is too short"))?;
        let (magic, rest) = head.split_at(MAGIC.len());
        let (version, salt) = rest.split_at(2);
        if magic != MAGIC {
            return Err(invalid_error("is not a Basalt object"));
        }
        if version != VERSION.to_le_bytes() {
            return Err(invalid_error("was written by a newer release"));
        }
        let aad = Aad::from([&*head, name.as_bytes()].concat());
        let decrypt_result = self
            .derive_object_key(salt)
            .and_then(|key| key.open_in_place(zero_nonce(), aad, body).map(|plaintext| plaintext.len()));
        // The marker is the repository's first object, and only the repository's key decrypts it.
        let length = decrypt_result.map_err(|Unspecified| match name {
            MARKER_OBJECT => invalid_error(WRONG_KEY_MESSAGE),
            _ => invalid_error("is damaged, or was made with another key"),
        })?;
        zstd::bulk::decompress(&body[..length], PART_SIZE)
            .map_err(|_| invalid_error("is damaged: it cannot be unpacked"))
    }

    fn derive_object_key(&self, salt: &[u8]) -> Result<LessSafeKey, Unspecified> {
        let pseudorandom_key = Salt::new(HKDF_SHA256, salt).extract(&*self.0);
        let key: UnboundKey = pseudorandom_key.expand(&[b"object"], &CHACHA20_POLY1305)?.into();
        Ok(LessSafeKey::new(key))
    }
}

/// Returns the constant nonce. That is safe because each derived key seals only one object.
fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(digit: &str) -> Key {
        Key::parse(&format!("{}\n", digit.repeat(64))).unwrap()
    }

    #[test]
    fn invalid_keys_are_refused_and_keys_are_never_shown() {
        for bad in ["", "abc", &"g".repeat(64), &"é".repeat(32), &"0".repeat(63), &"0".repeat(65)] {
            let refused = Key::parse(bad).unwrap_err().to_string();
            assert!(refused.contains("basalt backup key") && (bad.is_empty() || !refused.contains(bad)), "{refused}");
        }
        assert_eq!(format!("{:?}", key("7")), "Key");
    }

    #[test]
    fn only_an_unaltered_object_with_its_name_and_key_is_decrypted() {
        let other = key("b");
        let key = key("a");
        let object = key.seal_blocking("x", b"hello").unwrap();
        assert_eq!(key.open_blocking("x", &object[..]).unwrap(), b"hello");
        // Equal content yields different objects, because each object has its own salt.
        assert_ne!(object, key.seal_blocking("x", b"hello").unwrap(), "nobody sees what is the same");
        assert!(other.open_blocking("x", &object[..]).is_err() && key.open_blocking("y", &object[..]).is_err());
        for at in 0..object.len() {
            assert!(key.open_blocking("x", &object[..at]).is_err(), "cut at {at}");
            let mut altered = object.clone();
            altered[at] ^= 1;
            assert!(key.open_blocking("x", altered).is_err(), "altered at {at}");
        }
    }

    #[test]
    fn an_object_cannot_unpack_to_more_than_a_part() {
        let key = key("a");
        let object = key.seal_blocking("x", &vec![0; PART_SIZE + 1]).unwrap();
        assert!(key.open_blocking("x", &object[..]).is_err());
        let object = key.seal_blocking("x", &vec![0; PART_SIZE]).unwrap();
        assert_eq!(key.open_blocking("x", &object[..]).unwrap().len(), PART_SIZE);
    }
}
