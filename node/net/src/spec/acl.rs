//! Access control lists, as they apply on this host.

use std::net::IpAddr;

use basalt_model::acl::{Action, Direction, Terms};
use ipnet::IpNet;

use crate::{HwAddr, IfName};

/// Rules, and default actions for traffic that none of them matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclPolicy {
    /// In any order.
    pub rules: Vec<AclRule>,
    /// The default for traffic to guests, and for traffic from them.
    pub ingress: Verdict,
    pub egress: Verdict,
}

/// An interface with access lists of its own, in addition to those of the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NicAcl {
    /// The interface on the host.
    pub port: IfName,
    pub mac: HwAddr,
    pub addresses: Vec<IpAddr>,
    /// Subnets that are routed to it.
    pub routes: Vec<IpNet>,
    pub policy: AclPolicy,
}

/// An action, and whether to log it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub action: Action,
    /// The log prefix, up to 100 printable ASCII characters; `None` to log nothing.
    pub logged: Option<String>,
}

/// One rule. Subjects that are not addresses match nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclRule {
    pub direction: Direction,
    pub verdict: Verdict,
    pub terms: Terms,
}
