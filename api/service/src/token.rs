//! Encodes and decodes one-time tokens, such as join tokens. A token is a JSON object in base64, one of whose fields is
//! `<token id>:<secret>`. The cluster state stores only a hash of the secret.

use basalt_model::{ClusterState, Fingerprint, TokenId};
use basalt_port::secret::sha256;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum number of addresses in a token: more would not fit on one line of a terminal.
const MAX_ADDRESSES: usize = 5;

/// Returns the hash that the cluster state stores for a token's secret: the SHA-256 of the secret's hexadecimal text.
pub fn hash_secret(secret: &str) -> Fingerprint {
    sha256(secret.as_bytes())
}

/// Joins a token's id and its secret into the text that users see.
pub fn format_id_and_secret(id: TokenId, secret: &str) -> String {
    format!("{id}:{secret}")
}

/// Splits `<token id>:<secret>`.
pub fn split_id_and_secret(text: &str) -> Option<(TokenId, &str)> {
    let (id, secret) = text.split_once(':')?;
    Some((id.parse().ok()?, secret))
}

/// Encodes a token as base64 of its JSON.
pub fn encode(token: &impl Serialize) -> String {
    STANDARD.encode(serde_json::to_vec(token).expect("a token of plain strings always serialises to JSON"))
}

/// Decodes the output of [`encode`]. Tolerates whitespace and missing padding.
pub fn decode<T: DeserializeOwned>(text: &str) -> Option<T> {
    let bytes = decode_base64(text)?;
    serde_json::from_slice(&bytes).ok()
}

/// Decodes base64. Tolerates whitespace and missing padding.
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let compact_text: String = text.chars().filter(|c| !c.is_ascii_whitespace()).collect();
    STANDARD_NO_PAD.decode(compact_text.trim_end_matches('=')).ok()
}

/// Returns API addresses of members for a token, online members first.
pub fn member_addresses(state: &ClusterState) -> Vec<String> {
    let mut members: Vec<_> = state.members.values().filter(|m| !m.announced.api_address.is_empty()).collect();
    members.sort_by_key(|m| !state.is_online(m.id));
    members.into_iter().take(MAX_ADDRESSES).map(|m| m.announced.api_address.clone()).collect()
}

/// Returns the SHA-256 of the first certificate in a PEM text.
pub fn pem_fingerprint(pem: &str) -> Option<Fingerprint> {
    pem_to_der(pem).map(|der| sha256(&der))
}

/// Returns the first certificate in a PEM text.
pub fn pem_to_der(pem: &str) -> Option<Vec<u8>> {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    CertificateDer::from_pem_slice(pem.as_bytes()).ok().map(|der| der.to_vec())
}

#[cfg(test)]
mod tests {
    use basalt_port::secret::random_secret;
    use basalt_types::cluster::JoinToken;

    use super::*;

    #[test]
    fn tokens_round_trip_and_tolerate_whitespace() {
        let token = JoinToken { server_name: "n2".into(), secret: "a:b".into(), ..JoinToken::default() };
        let text = encode(&token);
        let folded = format!("{}\n{}", &text[..10], &text[10..]);
        assert_eq!(decode::<JoinToken>(&folded), Some(token));
        assert_eq!(decode::<JoinToken>("???"), None);
    }

    #[test]
    fn secrets_split() {
        let id = TokenId(uuid::Uuid::from_u128(7));
        let secret = random_secret();
        assert_eq!(secret.len(), 64);
        assert_eq!(split_id_and_secret(&format_id_and_secret(id, &secret)), Some((id, secret.as_str())));
        assert_eq!(split_id_and_secret("nonsense"), None);
    }
}
