//! Selects the cryptography of every TLS connection, for the agent and the client alike.
//!
//! rustls deprecates ring because it has no post-quantum key exchange. The alternative, aws-lc-rs, adds a large C library
//! to every build, and `.deny.toml` excludes it. Until that changes, this crate is the only place that names ring as the
//! provider, so that nothing depends on a process-wide default.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, kx_group};

/// Returns the provider to pass to the builders of rustls.
#[expect(deprecated, reason = "see the crate documentation")]
pub fn provider() -> Arc<CryptoProvider> {
    // A client sends a key for its first group. rustls puts P-384 there, which makes a handshake several times as slow.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

#[cfg(test)]
mod tests {
    use rustls::NamedGroup;

    #[test]
    fn the_fastest_key_exchange_is_preferred() {
        let groups: Vec<NamedGroup> = super::provider().kx_groups.iter().map(|group| group.name()).collect();
        assert_eq!(groups, [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1]);
    }
}
