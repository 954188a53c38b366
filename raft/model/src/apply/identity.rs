//! Applies the commands for trusted certificates and for one-time tokens. With a join token a host becomes a member,
//! and with a trust token a client has its certificate trusted.
//!
//! `state.access` holds the identities, with their groups. A trust token can have a pending identity there, which has
//! the token's id until the token is redeemed, and then gets the fingerprint of the client's certificate.

use super::{Outcome, already_exists, not_found};
use crate::access::{IdentityId, Method};
use crate::change::{Change, ProjectObject};
use crate::command::IdentityCommand;
use crate::identity::{Certificate, Grant, Token};
use crate::level::{LEVEL_9, LEVEL_11};
use crate::{ClusterState, Fingerprint, ProjectName, Rejected, Timestamp, TokenId};

impl Change for IdentityCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            IdentityCommand::AddToken(token) => add_token(state, token),
            IdentityCommand::RevokeToken(id) => {
                if state.tokens.remove(id) {
                    // Remove the token's pending identity, if it has one.
                    state.access.remove_identity(&IdentityId::new(Method::Tls, id));
                    Ok(())
                } else {
                    Err(not_found("token", id))
                }
            }
            IdentityCommand::RedeemTrust { token, secret_hash, certificate, at: now } => {
                let stored_token = find_valid_token(state, *token, secret_hash, *now)?;
                let Grant::Trust { name, kind, restricted, projects } = stored_token.grant.clone() else {
                    return Err(Rejected::Token("it grants membership, not client trust".into()));
                };
                if state.certificates.contains_key(&certificate.fingerprint) {
                    return Err(already_exists("certificate", &certificate.fingerprint));
                }
                let trusted_certificate =
                    Certificate { name, kind, restricted, projects, ..certificate.as_ref().clone() };
                state.tokens.remove(token);
                // The certificate takes over the token's pending identity.
                state.access.replace_certificate(token, &trusted_certificate.fingerprint);
                state.certificates.insert(trusted_certificate.fingerprint.clone(), trusted_certificate);
                Ok(())
            }
            IdentityCommand::AddCertificate(certificate) => {
                if state.certificates.contains_key(&certificate.fingerprint) {
                    return Err(already_exists("certificate", &certificate.fingerprint));
                }
                state.certificates.insert(certificate.fingerprint.clone(), certificate.clone());
                Ok(())
            }
            IdentityCommand::UpdateCertificate(certificate) => {
                if !state.certificates.contains_key(&certificate.fingerprint) {
                    return Err(not_found("certificate", &certificate.fingerprint));
                }
                state.certificates.insert(certificate.fingerprint.clone(), certificate.clone());
                Ok(())
            }
            IdentityCommand::RemoveCertificate(fingerprint) => {
                if state.certificates.remove(fingerprint) {
                    state.access.remove_identity(&IdentityId::new(Method::Tls, fingerprint));
                    Ok(())
                } else {
                    Err(not_found("certificate", fingerprint))
                }
            }
            IdentityCommand::DropExpired { at: now } => {
                for token in state.tokens.values().filter(|token| token.has_expired(*now)) {
                    state.access.remove_identity(&IdentityId::new(Method::Tls, token.id));
                }
                state.tokens.retain(|_, token| !token.has_expired(*now));
                Ok(())
            }
            IdentityCommand::SetMissingTokenExpiry { expires_at } => {
                let unlimited_tokens = state.tokens.values().filter(|token| token.expires_at == Timestamp::NEVER);
                let limited_tokens: Vec<Token> =
                    unlimited_tokens.map(|token| Token { expires_at: *expires_at, ..token.clone() }).collect();
                for token in limited_tokens {
                    state.tokens.insert(token.id, token);
                }
                Ok(())
            }
            IdentityCommand::ReplaceCertificate { old_fingerprint: old, new_fingerprint: new, certificate } => {
                let old_certificate = state.certificates.get(old).ok_or_else(|| not_found("certificate", old))?;
                if state.certificates.contains_key(new) {
                    return Err(already_exists("certificate", new));
                }
                let renewed_certificate = Certificate {
                    fingerprint: new.clone(),
                    certificate: certificate.clone(),
                    ..old_certificate.clone()
                };
                state.certificates.remove(old);
                state.access.replace_certificate(old, new);
                state.certificates.insert(new.clone(), renewed_certificate);
                Ok(())
            }
        }
    }

    /// Returns the lowest feature level that supports the command.
    fn feature_level(&self) -> u32 {
        match self {
            IdentityCommand::SetMissingTokenExpiry { .. } => LEVEL_11,
            IdentityCommand::ReplaceCertificate { .. } => LEVEL_9,
            IdentityCommand::AddToken(_)
            | IdentityCommand::RevokeToken(_)
            | IdentityCommand::RedeemTrust { .. }
            | IdentityCommand::AddCertificate(_)
            | IdentityCommand::UpdateCertificate(_)
            | IdentityCommand::RemoveCertificate(_)
            | IdentityCommand::DropExpired { .. } => 1,
        }
    }

    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(_: &ClusterState, _: &mut Vec<String>) {}
}

fn add_token(state: &mut ClusterState, token: &Token) -> Outcome {
    if state.tokens.contains_key(&token.id) {
        return Err(already_exists("token", token.id));
    }
    if let Grant::Join(name) = &token.grant {
        // A member that was admitted but has never responded does not reserve its name: the host that redeems the token
        // replaces it.
        if state.members.values().any(|m| m.name == *name && !m.awaits_first_contact) {
            return Err(already_exists("member", name));
        }
        // A newer token for the same name replaces the older one: only one joiner can have the name.
        state.tokens.retain(|_, other_token| other_token.grant != token.grant);
    }
    state.tokens.insert(token.id, token.clone());
    Ok(())
}

/// Returns the token, if its secret is correct and it has not expired. Unknown tokens and wrong secrets give the same
/// error, so that an attacker cannot learn which tokens exist.
pub(super) fn find_valid_token<'a>(
    state: &'a ClusterState,
    id: TokenId,
    secret_hash: &Fingerprint,
    now: Timestamp,
) -> Result<&'a Token, Rejected> {
    let token = state
        .tokens
        .get(&id)
        .filter(|t| t.secret_hash == *secret_hash)
        .ok_or_else(|| Rejected::Token("it is unknown, was used already, or belongs to another cluster".into()))?;
    if token.has_expired(now) { Err(Rejected::Token("it has expired".into())) } else { Ok(token) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ClusterCommand;
    use crate::identity::CertificateKind;
    use crate::{Command, testing};

    #[test]
    fn a_replaced_certificate_keeps_its_rights() {
        let mut state = ClusterState::default();
        state.apply(&Command::Cluster(ClusterCommand::Init(Box::new(testing::init())))).unwrap();
        let name = |digit: &str| Fingerprint::new(digit.repeat(64)).unwrap();
        let existing = Certificate {
            fingerprint: name("a"),
            name: "laptop".into(),
            kind: CertificateKind::Client,
            certificate: "old".into(),
            restricted: true,
            projects: [ProjectName::default_project()].into(),
            description: "d".into(),
        };
        state.apply(&Command::Identity(IdentityCommand::AddCertificate(existing.clone()))).unwrap();
        let replace = |old: &str, new: &str| {
            Command::Identity(IdentityCommand::ReplaceCertificate {
                old_fingerprint: name(old),
                new_fingerprint: name(new),
                certificate: "new".into(),
            })
        };
        state.feature_level = 2;
        assert!(matches!(
            state.apply(&replace("a", "b")),
            Err(Rejected::FeatureLevel { required_level: LEVEL_9, current_level: 2 })
        ));
        state.feature_level = LEVEL_9;
        assert!(state.apply(&replace("b", "c")).is_err(), "there is no such certificate");
        assert!(state.apply(&replace("a", "a")).is_err(), "it exists already");
        state.apply(&replace("a", "b")).unwrap();
        let renewed = Certificate { fingerprint: name("b"), certificate: "new".into(), ..existing };
        assert_eq!(state.certificates.values().collect::<Vec<_>>(), [&renewed]);
    }
}
