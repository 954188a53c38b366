//! Selects the cryptography of every TLS connection, for the agent and the client alike.
//!
//! rustls deprecates ring because it has no post-quantum key exchange. The alternative, aws-lc-rs, adds a large C library
//! to every build, and `.deny.toml` excludes it. Until that changes, this crate is the only place that names ring as the
//! provider, so that nothing depends on a process-wide default.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns the provider to pass to the builders of rustls.
#[expect(deprecated, reason = "see the crate documentation")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
