//! Private keys that release 0.1.0 stored in the PEM text of a certificate, and so exposed to everyone who could read
//! the certificate. A `ShownCertificate` is one of the certificates that the API shows.
//!
//! The keys are removed from the certificates when the cluster reaches feature level 11. From then on, no member stores
//! a private key in a certificate. A warning stays open until the exposed key is replaced.

use std::collections::BTreeMap;

use crate::keys::cluster::{NETWORK_OVN_CA_CERT, NETWORK_OVN_CLIENT_CERT, NETWORK_OVN_CLIENT_KEY};
use crate::secrets::ShownCertificate;
use crate::warning::{Kind, WarningKey};
use crate::{ClusterState, pem};

/// Keys of the cluster's configuration whose values are certificates.
pub const CERTIFICATE_KEYS: [&str; 2] = [NETWORK_OVN_CA_CERT.name(), NETWORK_OVN_CLIENT_CERT.name()];

/// Returns a string that identifies the current key of a certificate that the API shows, so that the replacement of the
/// key can be detected.
fn key_identifier(state: &ClusterState, certificate: ShownCertificate) -> String {
    let config_value = |key: &str| state.config.get(key).map_or("", String::as_str);
    match certificate {
        ShownCertificate::Api => pem::private_key(&state.secrets.api_key),
        ShownCertificate::OvnClient => pem::private_key(config_value(NETWORK_OVN_CLIENT_KEY.name())),
        // The cluster does not store the CA's key, so the certificate identifies it.
        ShownCertificate::OvnAuthority => pem::certificates(config_value(NETWORK_OVN_CA_CERT.name())),
    }
}

/// Removes the private keys from a certificate, and returns whether there was one.
fn strip_private_keys(certificate: &mut String) -> bool {
    let has_key = pem::has_private_key(certificate);
    *certificate = pem::without_private_keys(certificate);
    has_key
}

/// Removes the private keys from all stored certificates, and records those keys that the API has exposed.
pub(crate) fn remove_private_keys(state: &mut ClusterState) {
    let mut strip_setting = |key: &str| state.config.get_mut(key).is_some_and(strip_private_keys);
    let strip_results = [
        (ShownCertificate::OvnClient, strip_setting(NETWORK_OVN_CLIENT_CERT.name())),
        (ShownCertificate::OvnAuthority, strip_setting(NETWORK_OVN_CA_CERT.name())),
        (ShownCertificate::Api, strip_private_keys(&mut state.secrets.api_certificate)),
    ];
    for (certificate, had_key) in strip_results {
        if had_key {
            let key = key_identifier(state, certificate);
            state.secrets.exposed_keys.insert(certificate, key);
        }
    }
    // This is the certificate of the listener for browsers. Only the certificates in its PEM text were ever served, so
    // its key was not exposed.
    if let Some(web) = &mut state.secrets.web_certificate {
        strip_private_keys(&mut web.certificate);
    }
}

/// Adds a warning for each exposed key that is still in use. `problems` has the message of each warning.
pub(crate) fn add_warnings(state: &ClusterState, problems: &mut BTreeMap<WarningKey, String>) {
    for (certificate, key) in &state.secrets.exposed_keys {
        if key.is_empty() || *key != key_identifier(state, *certificate) {
            continue;
        }
        let (entity, advice) = match certificate {
            ShownCertificate::Api => (
                "/1.0/cluster/certificate",
                "The private key of the API was stored with its certificate, so all trusted clients could read it: \
                 create a new key and certificate, and run `basalt cluster update-certificate`"
                    .to_owned(),
            ),
            ShownCertificate::OvnClient => (
                NETWORK_OVN_CLIENT_CERT.name(),
                format!(
                    "A private key was stored in {NETWORK_OVN_CLIENT_CERT}, so viewers of the server could read it: \
                     set a new certificate and a new {NETWORK_OVN_CLIENT_KEY}"
                ),
            ),
            ShownCertificate::OvnAuthority => (
                NETWORK_OVN_CA_CERT.name(),
                format!(
                    "A private key was stored in {NETWORK_OVN_CA_CERT}, so viewers of the server could read it: \
                     replace the CA of OVN's databases"
                ),
            ),
        };
        problems.insert(
            WarningKey { kind: Kind::ExposedKey, project: None, entity: entity.to_owned(), node: None },
            advice,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ClusterCommand;
    use crate::decision::warning::find_problems;
    use crate::level::{LEVEL_10, LEVEL_11};
    use crate::{Command, Timestamp};

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";

    fn key(body: &str) -> String {
        format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n")
    }

    fn set_api_certificate(state: &mut ClusterState, certificate: &str, key: &str) {
        let set = ClusterCommand::SetApiCertificate { certificate: certificate.into(), key: key.into() };
        state.apply(&Command::Cluster(set)).unwrap();
    }

    fn entities_with_exposed_key_warning(state: &ClusterState) -> Vec<String> {
        let all = find_problems(state, &[], Timestamp(1)).into_keys();
        all.filter(|cause| cause.kind == Kind::ExposedKey).map(|cause| cause.entity).collect()
    }

    #[test]
    fn the_upgrade_removes_exposed_keys_and_warns_until_they_are_replaced() {
        let mut state = ClusterState { feature_level: LEVEL_10, ..ClusterState::default() };
        // The bodies of the keys are "OLD" and "NEW" in Base64.
        let key_and_certificate = key("T0xE") + CERTIFICATE;
        set_api_certificate(&mut state, &key_and_certificate, &key_and_certificate);
        state.config.insert(NETWORK_OVN_CA_CERT.name().into(), key_and_certificate.clone());
        assert_eq!(state.secrets.api_certificate, key_and_certificate, "members of release 0.1.0 store the same");

        state.apply(&Command::Cluster(ClusterCommand::RaiseFeatureLevel { level: LEVEL_11 })).unwrap();
        assert_eq!(state.secrets.api_certificate, CERTIFICATE);
        assert_eq!(state.config[NETWORK_OVN_CA_CERT.name()], CERTIFICATE);
        assert_eq!(entities_with_exposed_key_warning(&state), ["/1.0/cluster/certificate", NETWORK_OVN_CA_CERT.name()]);
        state.config.clear();
        set_api_certificate(&mut state, CERTIFICATE, &key("T0xE"));
        assert_eq!(entities_with_exposed_key_warning(&state), ["/1.0/cluster/certificate"], "it is the same key");
        set_api_certificate(&mut state, CERTIFICATE, &key("TkVX"));
        assert!(entities_with_exposed_key_warning(&state).is_empty());
    }
}
