//! Verifies the JSON Web Tokens (RFC 7515, 7519) of an OpenID Connect provider with its public keys (RFC 7517, 7518,
//! 8037).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use serde_json::Value;

use super::account::Claims;

/// Seconds by which the provider's clock may differ.
const MAX_CLOCK_SKEW_SECONDS: f64 = 60.0;

/// A public key of the provider, with the field names of a JSON Web Key. Fields of other key types are empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Key {
    /// The key id.
    kid: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    /// The algorithm.
    alg: Option<String>,
    /// The elliptic curve.
    crv: String,
    /// The RSA modulus.
    n: String,
    /// The RSA exponent.
    e: String,
    /// The x coordinate of the curve point.
    x: String,
    /// The y coordinate of the curve point.
    y: String,
}

#[derive(Debug, Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Critical extensions. No extension is supported, so a token with this field is refused.
    crit: Option<Value>,
}

enum Algorithm {
    Rsa(&'static RsaParameters),
    /// The name of the curve, the bytes that precede the coordinates in an encoded point (4 marks an uncompressed
    /// point), and the verification algorithm.
    Curve(&'static str, &'static [u8], &'static dyn VerificationAlgorithm),
}

/// Returns the algorithm with this name. Only asymmetric algorithms are accepted: with a symmetric one, an attacker
/// could use a public key as the shared secret.
fn algorithm(name: &str) -> Option<Algorithm> {
    Some(match name {
        "RS256" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
        "PS384" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
        "PS512" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
        "ES256" => Algorithm::Curve("P-256", &[4], &signature::ECDSA_P256_SHA256_FIXED),
        "ES384" => Algorithm::Curve("P-384", &[4], &signature::ECDSA_P384_SHA384_FIXED),
        "EdDSA" => Algorithm::Curve("Ed25519", &[], &signature::ED25519),
        _ => return None,
    })
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Decodes a big-endian integer, and removes leading zero bytes: some providers send one, and `ring` refuses it.
fn decode_integer(text: &str) -> Option<Vec<u8>> {
    Some(decode_base64(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// A token that has not been checked.
pub(super) struct Jwt<'a> {
    header: Header,
    pub(super) claims: Claims,
    signing_input: &'a str,
    signature: &'a str,
}

impl<'a> Jwt<'a> {
    /// Parses a token without verifying it. Returns `None` if it is not a JSON Web Token.
    pub(super) fn parse(token: &'a str) -> Option<Self> {
        let (signing_input, signature) = token.rsplit_once('.')?;
        let (header, claims) = signing_input.split_once('.')?;
        let header = serde_json::from_slice(&decode_base64(header)?).ok()?;
        Some(Jwt { header, claims: serde_json::from_slice(&decode_base64(claims)?).ok()?, signing_input, signature })
    }

    /// Checks the algorithm, issuer and validity period, but not the signature or audience. Returns the remaining
    /// validity in seconds.
    pub(super) fn check_claims_and_algorithm(&self, issuer: &str, now_secs: f64) -> Result<f64, String> {
        if algorithm(&self.header.alg).is_none() || self.header.crit.is_some() {
            return Err("its signature is not one of RS256 to RS512, PS256 to PS512, ES256, ES384 and EdDSA".into());
        }
        if self.claims.text("iss") != Some(issuer) {
            return Err(format!("its issuer is not {issuer}"));
        }
        let time_claim = |name| self.claims.get(name).and_then(Value::as_f64);
        match time_claim("exp").map(|expiry| expiry + MAX_CLOCK_SKEW_SECONDS - now_secs) {
            None => Err("it has no expiry".into()),
            Some(remaining_secs) if remaining_secs <= 0.0 => Err("it has expired".into()),
            Some(_) if time_claim("nbf").is_some_and(|not_before| not_before - MAX_CLOCK_SKEW_SECONDS > now_secs) => {
                Err("it is not valid yet".into())
            }
            Some(remaining_secs) => Ok(remaining_secs),
        }
    }

    /// Whether the key that the token was signed with is among `keys`.
    pub(super) fn has_key_in(&self, keys: &[Key]) -> bool {
        match self.header.kid {
            Some(_) => keys.iter().any(|key| key.kid == self.header.kid),
            None => self.is_signed_by(keys),
        }
    }

    pub(super) fn is_signed_by(&self, keys: &[Key]) -> bool {
        let is_candidate = |key: &&Key| {
            (self.header.kid.is_none() || key.kid == self.header.kid)
                && key.purpose.as_ref().is_none_or(|purpose| purpose == "sig")
                && key.alg.as_ref().is_none_or(|name| *name == self.header.alg)
        };
        keys.iter().filter(is_candidate).any(|key| self.verify(key).is_some())
    }

    fn verify(&self, key: &Key) -> Option<()> {
        let message = self.signing_input.as_bytes();
        let signature = decode_base64(self.signature)?;
        match algorithm(&self.header.alg)? {
            Algorithm::Rsa(parameters) => {
                let key = RsaPublicKeyComponents { n: decode_integer(&key.n)?, e: decode_integer(&key.e)? };
                key.verify(parameters, message, &signature).ok()
            }
            Algorithm::Curve(curve, prefix, algorithm) if key.crv == curve => {
                let point = [prefix, &decode_base64(&key.x)?, &decode_base64(&key.y)?].concat();
                UnparsedPublicKey::new(algorithm, point).verify(message, &signature).ok()
            }
            Algorithm::Curve(..) => None,
        }
    }
}
