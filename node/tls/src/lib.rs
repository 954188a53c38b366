//! Selects the cryptography of every TLS connection, for the agent and the client alike.
//!
//! The provider is ring, which rustls deprecates because ring has no post-quantum key exchange. The alternative,
//! aws-lc-rs, adds a large C library to every build, and the cargo-deny configuration (`.deny.toml`) excludes it. All
//! other crates get the provider from this crate, so that nothing depends on the process-wide default of rustls.

use std::sync::Arc;

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, kx_group};

/// Returns the provider for clients and for verifying certificates.
#[expect(deprecated, reason = "see the crate documentation")]
pub fn provider() -> Arc<CryptoProvider> {
    // A client sends a key share for its first group. The default first group is P-384, which makes a handshake
    // several times slower, so P-384 comes last here.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// Returns the provider for servers. It has no P-384 key exchange, because rustls would then demand P-384 of every
/// client that supports it, at the cost of another round trip. TLS 1.3 requires all clients to support P-256.
pub fn server_provider() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(provider());
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(provider: &CryptoProvider) -> Vec<NamedGroup> {
        provider.kx_groups.iter().map(|group| group.name()).collect()
    }

    #[test]
    fn only_clients_offer_the_slow_key_exchange_and_they_offer_it_last() {
        assert_eq!(groups(&provider()), [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1]);
        assert_eq!(groups(&server_provider()), [NamedGroup::X25519, NamedGroup::secp256r1]);
    }
}
