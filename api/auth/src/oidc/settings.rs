//! Reads the `oidc.*` configuration keys, and builds the response headers that tell clients how to log in.

use basalt_model::ClusterState;
use basalt_model::keys::cluster as keys;

/// Configuration of the provider.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) issuer: String,
    /// The OAuth client id for logins in a browser.
    pub(super) client_id: String,
    pub(super) client_secret: Option<String>,
    /// The OAuth client id for the device flow (RFC 8628), which command-line clients use.
    pub(super) device_client_id: String,
    pub(super) audience: Option<String>,
    pub(super) scopes: Vec<String>,
    pub(super) name_claim: String,
    pub(super) groups_claim: Option<String>,
    pub(super) allows_opaque_tokens: bool,
}

impl Settings {
    /// Returns `None` unless the issuer and the client id are set.
    pub(super) fn from_state(state: &ClusterState) -> Option<Self> {
        let config = &state.config;
        let issuer = keys::OIDC_ISSUER.of(config)?;
        let client_id = keys::OIDC_CLIENT_ID.of(config)?;
        let scopes_text = keys::OIDC_SCOPES.of(config);
        let extra_scopes = scopes_text.split([' ', ',']).filter(|scope| !matches!(*scope, "" | "openid"));
        Some(Settings {
            issuer,
            client_secret: keys::OIDC_CLIENT_SECRET.of(config),
            device_client_id: keys::OIDC_DEVICE_CLIENT_ID.of(config).unwrap_or_else(|| client_id.clone()),
            client_id,
            audience: keys::OIDC_AUDIENCE.of(config),
            scopes: ["openid"].into_iter().chain(extra_scopes).map(str::to_owned).collect(),
            name_claim: keys::OIDC_CLAIM.of(config),
            groups_claim: keys::OIDC_GROUPS_CLAIM.of(config),
            allows_opaque_tokens: keys::OIDC_OPAQUE_TOKENS.of(config),
        })
    }
}

/// Whether users can log in through a provider.
pub fn is_configured(state: &ClusterState) -> bool {
    Settings::from_state(state).is_some()
}

/// Returns the headers of a 401 response, with which `incus` and `lxc` start the device flow.
pub fn challenge_headers(state: &ClusterState) -> Vec<(&'static str, String)> {
    let Some(settings) = Settings::from_state(state) else { return Vec::new() };
    let audience = settings.audience.unwrap_or_default();
    vec![
        ("x-incus-oidc-issuer", settings.issuer.clone()),
        ("x-incus-oidc-clientid", settings.device_client_id.clone()),
        ("x-incus-oidc-audience", audience.clone()),
        ("x-incus-oidc-scopes", settings.scopes.join(",")),
        ("x-lxd-oidc-issuer", settings.issuer),
        ("x-lxd-oidc-clientid", settings.device_client_id),
        ("x-lxd-oidc-audience", audience),
        ("x-lxd-oidc-scopes", serde_json::Value::from(settings.scopes).to_string()),
        ("x-lxd-oidc-groups-claim", settings.groups_claim.unwrap_or_default()),
    ]
}
