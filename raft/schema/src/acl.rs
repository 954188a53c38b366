//! Actions and states of rules in access control lists, and the keys that assign lists to networks and interfaces.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::AclName;
use crate::keys::parse::{is_false, is_true};
use crate::keys::{InvalidKey, nic};

/// Action on a packet that matches a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Accepts the packet and the replies to it.
    Allow,
    /// Accepts the packet; replies are filtered separately.
    AllowStateless,
    Drop,
    /// Drops the packet and notifies the sender.
    Reject,
}

/// Whether a rule is in effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuleState {
    #[default]
    Enabled,
    Disabled,
    /// In effect; matching packets are logged.
    Logged,
}

/// Implements `as_str` and `FromStr` for an enum, from the API name of each variant.
macro_rules! api_names {
    ($kind:ident: $($variant:ident = $word:literal),+) => {
        impl $kind {
            /// Returns the name that the API uses.
            pub fn as_str(self) -> &'static str {
                match self { $($kind::$variant => $word),+ }
            }
        }

        impl std::str::FromStr for $kind {
            type Err = String;
            fn from_str(text: &str) -> Result<Self, String> {
                match text {
                    $($word => Ok($kind::$variant),)+
                    other => Err(format!("{other:?} is not one of {}", [$($word),+].join(", "))),
                }
            }
        }
    };
}

api_names!(Action: Allow = "allow", AllowStateless = "allow-stateless", Drop = "drop", Reject = "reject");
api_names!(RuleState: Enabled = "enabled", Disabled = "disabled", Logged = "logged");

/// Defaults for traffic that no rule of an interface's lists matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Defaults {
    /// `None` if unset. The network's default then applies, or [`Action::Reject`] if the network has none either.
    pub ingress: Option<Action>,
    pub egress: Option<Action>,
    pub logs_ingress: Option<bool>,
    pub logs_egress: Option<bool>,
}

/// Keys that configure access control lists, the same for networks and interfaces.
pub const KEYS: [&str; 5] = [
    nic::SECURITY_ACLS.name(),
    nic::SECURITY_ACLS_DEFAULT_INGRESS_ACTION.name(),
    nic::SECURITY_ACLS_DEFAULT_EGRESS_ACTION.name(),
    nic::SECURITY_ACLS_DEFAULT_INGRESS_LOGGED.name(),
    nic::SECURITY_ACLS_DEFAULT_EGRESS_LOGGED.name(),
];

/// Reads [`KEYS`] from the configuration of a network or an interface. Returns the assigned lists and the defaults.
pub fn parse_assignment(config: &BTreeMap<String, String>) -> Result<(Vec<AclName>, Defaults), InvalidKey> {
    let value_of = |key: &str| config.get(key).map(String::as_str).unwrap_or_default();
    let [acls_key, ingress_action_key, egress_action_key, ingress_logged_key, egress_logged_key] = KEYS;
    let mut names = Vec::new();
    for name in value_of(acls_key).split(',').map(str::trim).filter(|name| !name.is_empty()) {
        let name = AclName::new(name).map_err(|e| key_error(acls_key, e.to_string()))?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let parse_action = |key: &str| match value_of(key) {
        "" => Ok(None),
        word => word.parse::<Action>().map(Some).map_err(|why| key_error(key, why)),
    };
    let parse_logged = |key: &str| match value_of(key) {
        "" => Ok(None),
        word if is_true(word) => Ok(Some(true)),
        word if is_false(word) => Ok(Some(false)),
        word => Err(key_error(key, format!("{word:?} is neither true nor false"))),
    };
    let defaults = Defaults {
        ingress: parse_action(ingress_action_key)?,
        egress: parse_action(egress_action_key)?,
        logs_ingress: parse_logged(ingress_logged_key)?,
        logs_egress: parse_logged(egress_logged_key)?,
    };
    Ok((names, defaults))
}

fn key_error(key: &str, why: String) -> InvalidKey {
    InvalidKey { key: key.into(), why }
}
