//! Access control lists, as they apply on this host.

use std::net::IpAddr;
use std::sync::Arc;

use basalt_model::acl::{Action, Direction, ParsedRule};
use ipnet::IpNet;

use crate::{HwAddr, IfName};

/// Rules, and default actions for traffic that none of them matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclPolicy {
    /// The rules may be in any order: the firewall evaluates those that drop, then those that reject, then those that
    /// allow.
    pub rules: Vec<AclRule>,
    /// The default for traffic to guests, and for traffic from them.
    pub ingress_default: Verdict,
    pub egress_default: Verdict,
}

/// The access lists of one bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeAcls {
    pub bridge: IfName,
    /// The policy for every interface on the bridge that has no policy of its own; `None` allows all traffic.
    pub network_policy: Option<Arc<AclPolicy>>,
    /// All guest interfaces on this host that a policy applies to, either their own or the network's.
    pub interfaces: Vec<NicAcl>,
}

/// A guest interface with access lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NicAcl {
    /// The interface on the host.
    pub port: IfName,
    pub mac: HwAddr,
    pub addresses: Vec<IpAddr>,
    /// Subnets that are routed to the interface.
    pub routes: Vec<IpNet>,
    pub policy: Arc<AclPolicy>,
}

/// An action, and whether to log it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub action: Action,
    /// The log prefix, up to 100 printable ASCII characters; `None` to log nothing.
    pub log_prefix: Option<String>,
}

/// One rule. Only addresses, subnets and address ranges are matched on a bridge. A source or destination of another
/// kind, such as the name of an access list, matches nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclRule {
    pub direction: Direction,
    pub verdict: Verdict,
    /// The sources, destinations and protocol that the rule matches.
    pub match_criteria: ParsedRule,
}
