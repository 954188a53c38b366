//! Evaluates firewall rules in nft's JSON format (libnftables-json(5)) for one sample packet.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

/// Protocols whose header fields a rule can compare. Such a comparison never matches a packet of another protocol.
const HEADER_PROTOCOLS: [&str; 13] =
    ["ip", "ip6", "tcp", "udp", "udplite", "icmp", "icmpv6", "igmp", "sctp", "dccp", "ah", "esp", "comp"];

/// A sample packet that is traced through the rules.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) is_ipv4: bool,
    /// The interface that it arrives on.
    pub(super) input_interface: &'a str,
    /// The interface that it leaves by; `None` if it is for this host.
    pub(super) output_interface: Option<&'a str>,
    /// The possible source addresses; `None` for any.
    pub(super) source: Option<IpNet>,
    pub(super) destination: Option<IpNet>,
    pub(super) protocol: &'static str,
    /// The destination port.
    pub(super) port: u16,
    /// Whether it belongs to an established connection.
    pub(super) is_reply: bool,
}

/// What a rule does with a packet.
#[derive(Debug)]
pub(super) enum Verdict<'r> {
    Accept,
    Drop,
    Return,
    Jump(&'r str),
    Goto(&'r str),
}

/// A property of a packet that rules compare.
enum Field<'a> {
    Text(&'a str),
    Port(u16),
    Net(IpNet),
    /// The field belongs to another protocol than the packet's: no comparison is true, not even `!=`.
    Absent,
}

impl Packet<'_> {
    /// Returns what the rule does with the packet, and whether the rule certainly matches. The match is uncertain if
    /// the rule has a condition that this module cannot evaluate. Returns `None` if the rule does not match, or has no
    /// verdict.
    pub(super) fn verdict<'r>(&self, rule: &'r [Value]) -> Option<(Verdict<'r>, bool)> {
        let mut is_certain = true;
        for statement in rule {
            let Some((name, content)) = statement.as_object().and_then(|statement| statement.iter().next()) else {
                continue;
            };
            let verdict = match name.as_str() {
                "match" => match self.matches_condition(content) {
                    Some(false) => return None,
                    Some(true) => continue,
                    None => {
                        is_certain = false;
                        continue;
                    }
                },
                "vmap" => {
                    let (verdict, is_key_certain) = self.map_verdict(content)?;
                    return Some((verdict, is_certain && is_key_certain));
                }
                // For an iptables extension, nft lists only the name.
                "xt" if content["type"] == "target" => match content["name"].as_str() {
                    Some("REJECT") => Verdict::Drop,
                    Some("NFQUEUE") => Verdict::Accept,
                    Some(_) | None => continue,
                },
                "xt" if content["name"] == "comment" => continue,
                "xt" | "limit" | "quota" | "ct count" | "meter" => {
                    is_certain = false;
                    continue;
                }
                // `queue` leaves the verdict to a program in user space, which is assumed to accept the packet.
                "accept" | "queue" => Verdict::Accept,
                "drop" | "reject" => Verdict::Drop,
                "return" => Verdict::Return,
                "jump" => Verdict::Jump(content["target"].as_str()?),
                "goto" => Verdict::Goto(content["target"].as_str()?),
                // Other statements, such as counters, logs and marks, do not affect the verdict.
                _ => continue,
            };
            return Some((verdict, is_certain));
        }
        None
    }

    /// Whether a condition is met; `None` if it cannot be evaluated.
    fn matches_condition(&self, condition: &Value) -> Option<bool> {
        let field = self.field(&condition["left"])?;
        if matches!(field, Field::Absent) {
            return Some(false);
        }
        let is_match = field.matches_any(&condition["right"])?;
        match condition["op"].as_str()? {
            "==" | "in" => Some(is_match),
            "!=" => Some(!is_match),
            _ => None,
        }
    }

    /// Looks the packet up in a verdict map (`vmap`). Returns the verdict, and whether it is certain.
    fn map_verdict<'r>(&self, map: &'r Value) -> Option<(Verdict<'r>, bool)> {
        let uncertain_verdict = Some((Verdict::Accept, false));
        let (Some(field), Some(pairs)) = (self.field(&map["key"]), map["data"]["set"].as_array()) else {
            return uncertain_verdict;
        };
        for (value, verdict) in pairs.iter().filter_map(|pair| pair.as_array()?.split_first()) {
            match field.matches_any(value) {
                Some(true) => return self.verdict(verdict),
                Some(false) => {}
                None => return uncertain_verdict,
            }
        }
        None
    }

    /// Returns the packet's value for the left side of a condition; `None` if the expression is not understood.
    fn field(&self, expression: &Value) -> Option<Field<'_>> {
        if let Some(key) = expression["meta"]["key"].as_str() {
            return match key {
                "iif" | "iifname" => Some(Field::Text(self.input_interface)),
                "oif" | "oifname" => Some(Field::Text(self.output_interface.unwrap_or_default())),
                "l4proto" => Some(Field::Text(self.protocol)),
                "nfproto" => Some(Field::Text(if self.is_ipv4 { "ipv4" } else { "ipv6" })),
                "protocol" => Some(Field::Text(if self.is_ipv4 { "ip" } else { "ip6" })),
                _ => None,
            };
        }
        match expression["ct"]["key"].as_str() {
            Some("state") => return Some(Field::Text(if self.is_reply { "established" } else { "new" })),
            // A sample packet that opens a connection is assumed to have no conntrack status bits. In particular, it
            // lacks `dnat`, because its destination has not been translated.
            Some("status") if !self.is_reply => return Some(Field::Text("")),
            Some(_) => return None,
            None => {}
        }
        let payload = &expression["payload"];
        let protocol = payload["protocol"].as_str()?;
        let field = payload["field"].as_str()?;
        let family = if self.is_ipv4 { "ip" } else { "ip6" };
        if HEADER_PROTOCOLS.contains(&protocol) && protocol != self.protocol && protocol != family {
            return Some(Field::Absent);
        }
        match field {
            "dport" => Some(Field::Port(self.port)),
            "protocol" | "nexthdr" => Some(Field::Text(self.protocol)),
            "saddr" if protocol == family => self.source.map(Field::Net),
            "daddr" if protocol == family => self.destination.map(Field::Net),
            _ => None,
        }
    }
}

impl Field<'_> {
    /// Whether the field matches one of `values`; `None` if they are not understood, or match only part of a subnet.
    fn matches_any(&self, values: &Value) -> Option<bool> {
        let values = values.get("set").unwrap_or(values);
        if let Some(alternatives) = values.as_array() {
            let results: Vec<Option<bool>> = alternatives.iter().map(|value| self.matches_any(value)).collect();
            return if results.contains(&Some(true)) {
                Some(true)
            } else {
                (!results.contains(&None)).then_some(false)
            };
        }
        match self {
            Field::Absent => Some(false),
            Field::Text(text) => {
                // `@name` is a named set.
                let pattern = values.as_str().filter(|pattern| !pattern.starts_with('@'))?;
                Some(pattern.strip_suffix('*').map_or(pattern == *text, |name_prefix| text.starts_with(name_prefix)))
            }
            Field::Port(port) => {
                let (first, last) = match values["range"].as_array() {
                    Some(range) => (range.first()?.as_u64()?, range.get(1)?.as_u64()?),
                    None => (values.as_u64()?, values.as_u64()?),
                };
                Some((first..=last).contains(&u64::from(*port)))
            }
            Field::Net(field_subnet) => {
                let prefix = &values["prefix"];
                let net = match values.as_str() {
                    Some(text) => IpNet::from(text.parse::<IpAddr>().ok()?),
                    None => {
                        let length = u8::try_from(prefix["len"].as_u64()?).ok()?;
                        IpNet::new(prefix["addr"].as_str()?.parse().ok()?, length).ok()?
                    }
                };
                if field_subnet.contains(&net) && *field_subnet != net {
                    None
                } else {
                    Some(net.contains(field_subnet))
                }
            }
        }
    }
}
