//! The second factor: time-based codes (RFC 6238, with SHA-1 as all authenticator apps support it) and recovery codes.

use basalt_model::access::identity::{LocalCredentials, Secret};
use basalt_model::access::{IdentityId, Need};
use basalt_model::{StateView, Timestamp, keys};
use basalt_port::clock;
use basalt_service::Error;
use basalt_service::token::hash_secret;
use basalt_types::login::TotpSecret;
use data_encoding::BASE32_NOPAD;
use ring::hmac;

use crate::random::random;

const STEP_SECONDS: u64 = 30;
const KEY_BYTES: usize = 20;
const RECOVERY_CODE_COUNT: usize = 10;

/// Whether the cluster's configuration requires a second factor of `user`.
pub(crate) fn is_required(view: &StateView, user: &IdentityId) -> bool {
    match keys::cluster::AUTH_REQUIRE_TOTP.of(&view.config) {
        "none" => false,
        "admins" => {
            view.access.rights(user, &**view, clock::now()).is_some_and(|r| r.has_anywhere(Need::ManageTenants))
        }
        _ => true,
    }
}

/// Returns a new secret. It is not stored until its user has sent it back with a code.
pub(crate) fn generate_secret(user: &str) -> Result<TotpSecret, Error> {
    let secret = BASE32_NOPAD.encode(&random::<KEY_BYTES>()?);
    Ok(TotpSecret { uri: format!("otpauth://totp/Basalt:{user}?secret={secret}&issuer=Basalt"), secret })
}

/// Sets the TOTP secret in a local user's `credentials` if `code` matches it, and returns new recovery codes.
pub(crate) fn enrol(
    credentials: &mut LocalCredentials,
    secret: &str,
    code: &str,
    now: Timestamp,
) -> Result<Vec<String>, Error> {
    let key = BASE32_NOPAD.decode(secret.as_bytes()).ok().filter(|key| key.len() == KEY_BYTES);
    let key = key.ok_or_else(|| Error::invalid("totp_secret", "is not a secret that the server has offered"))?;
    let mismatch_error = || Error::invalid("code", "does not match the secret: check the clock of your device");
    // No code of the new secret has been used yet.
    let last_used_step = 0;
    credentials.last_totp_step =
        matching_step(&key, &normalize_code(code), last_used_step, now).ok_or_else(mismatch_error)?;
    credentials.totp_secret = Some(Secret(secret.to_owned()));
    let codes = (0..RECOVERY_CODE_COUNT).map(|_| generate_recovery_code()).collect::<Result<Vec<_>, _>>()?;
    credentials.recovery_code_hashes = codes.iter().map(|code| hash_secret(&normalize_code(code))).collect();
    Ok(codes)
}

/// Accepts a code or a recovery code, and marks it as used.
pub(crate) fn consume_code(credentials: &mut LocalCredentials, code: &str, now: Timestamp) -> Result<(), Error> {
    let code = normalize_code(code);
    let key = credentials.totp_secret.as_ref().and_then(|secret| BASE32_NOPAD.decode(secret.0.as_bytes()).ok());
    match key.and_then(|key| matching_step(&key, &code, credentials.last_totp_step, now)) {
        Some(step) => credentials.last_totp_step = step,
        None if credentials.recovery_code_hashes.remove(&hash_secret(&code)) => {}
        None => return Err(Error::Forbidden("the code is wrong or was used already: wait for the next one".into())),
    }
    Ok(())
}

/// Returns the time step later than `last_used_step` whose code is `code`, allowing for one step of difference between
/// the clocks.
fn matching_step(key: &[u8], code: &str, last_used_step: u64, now: Timestamp) -> Option<u64> {
    let current_step = now.secs() / STEP_SECONDS;
    if code.len() != 6 {
        return None;
    }
    let number: u32 = code.parse().ok()?;
    (current_step.saturating_sub(1)..=current_step + 1)
        .find(|step| *step > last_used_step && code_at(key, *step) == number)
}

/// Returns the six-digit code of a time step, with the dynamic truncation of RFC 4226.
fn code_at(key: &[u8], step: u64) -> u32 {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), &step.to_be_bytes());
    let hash = tag.as_ref();
    let offset = usize::from(hash[hash.len() - 1] & 0xf);
    u32::from_be_bytes([hash[offset] & 0x7f, hash[offset + 1], hash[offset + 2], hash[offset + 3]]) % 1_000_000
}

/// Returns a new recovery code. It has 80 random bits, so storing it with a fast hash is safe.
fn generate_recovery_code() -> Result<String, Error> {
    let text = BASE32_NOPAD.encode(&random::<10>()?).to_ascii_lowercase();
    Ok([&text[..4], &text[4..8], &text[8..12], &text[12..]].join("-"))
}

/// Normalizes a code: removes whitespace and hyphens, and converts it to lower case.
fn normalize_code(code: &str) -> String {
    code.chars().filter(|c| !c.is_whitespace() && *c != '-').collect::<String>().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = b"12345678901234567890";

    #[test]
    fn codes_match_the_test_vectors_of_rfc_6238() {
        for (time, code) in [(59, 287_082), (1_111_111_109, 81_804), (1_234_567_890, 5924), (20_000_000_000, 353_130)] {
            assert_eq!(code_at(KEY, time / STEP_SECONDS), code, "{time}");
        }
    }

    #[test]
    fn a_code_is_accepted_once_and_within_one_step() {
        let now = Timestamp(0).plus_secs(1000 * STEP_SECONDS);
        let mut local =
            LocalCredentials { totp_secret: Some(Secret(BASE32_NOPAD.encode(KEY))), ..LocalCredentials::default() };
        let mut accepts = |step| consume_code(&mut local, &format!("{:06}", code_at(KEY, step)), now).is_ok();
        assert_eq!([998, 1002, 999, 999, 1001, 1000].map(&mut accepts), [false, false, true, false, true, false]);
    }
}
