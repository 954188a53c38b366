//! Parses the output of `ovn-trace`, line by line.
//!
//! ```text
//!  ingress(dp="basalt-net7-ls-int", inport="...")             a new datapath begins if `dp` differs
//!   4. ls_out_acl (northd.c:6543): MATCH, priority P, uuid U  the flow that matched in a table
//!      drop;                                                  its actions, indented
//!      /* output to "PORT", type "TYPE" */                    the packet leaves the datapath
//! ```

use super::{Names, PacketOutcome, PacketPath, Step};

/// A logical flow that the packet matched.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Flow {
    table: String,
    condition: String,
    priority: i64,
}

/// Parses the output of `ovn-trace` up to the packet's outcome. If the packet is copied, as in a broadcast, the first
/// copy that reaches a destination determines the outcome.
pub fn parse_output(text: &str, names: &Names) -> PacketPath {
    let mut reader = Reader {
        names,
        datapath: String::new(),
        flow: Flow::default(),
        steps: Vec::new(),
        unresolved_neighbour: None,
        next_hop: None,
        rule: None,
        has_router_answered: false,
    };
    for line in text.lines() {
        if let Some(outcome) = reader.parse_line(line.trim()) {
            return PacketPath { steps: reader.steps, outcome };
        }
    }
    // The packet reached no destination: the last matching flow dropped it.
    let cause = reader.dropped_by();
    PacketPath { steps: reader.steps, outcome: PacketOutcome::Dropped { by: cause } }
}

struct Reader<'a> {
    /// Readable names for OVN's ports, datapaths and rules.
    names: &'a Names,
    /// The current datapath: a logical switch or router.
    datapath: String,
    /// The last flow that matched.
    flow: Flow,
    steps: Vec<Step>,
    /// The next hop whose hardware address is being resolved. Once this is set, the trace follows the ARP request or
    /// neighbour solicitation, not the packet.
    unresolved_neighbour: Option<String>,
    /// The next hop chosen by the router.
    next_hop: Option<String>,
    /// The last matching rule of an access list. Newer versions of OVN match rules in one table, and apply the verdict
    /// in the next.
    rule: Option<String>,
    /// Whether the router has answered the packet. From then on the trace follows the reply.
    has_router_answered: bool,
}

impl Reader<'_> {
    fn parse_line(&mut self, line: &str) -> Option<PacketOutcome> {
        if let Some(header) = ["ingress(", "egress(", "multicast("].iter().find_map(|prefix| line.strip_prefix(prefix))
        {
            self.enter_datapath(header);
            return None;
        }
        if let Some(flow) = parse_flow(line) {
            if is_acl(&flow.table)
                && let Some(rule) = self.names.rule(flow.priority, &flow.condition)
            {
                self.rule = Some(rule.to_owned());
            }
            self.flow = flow;
            return None;
        }
        self.parse_action(line)
    }

    fn enter_datapath(&mut self, header: &str) {
        let Some(datapath) = quoted(header, "dp=") else { return };
        self.rule = None;
        if datapath != self.datapath {
            datapath.clone_into(&mut self.datapath);
            if let Some(port) = quoted(header, "inport=").filter(|port| self.names.ports.contains_key(*port)) {
                self.add_step(format!("comes in from {}", self.names.port(port)));
            }
        }
    }

    fn add_step(&mut self, description: impl Into<String>) {
        let step = Step { datapath: self.names.datapath(&self.datapath), description: description.into() };
        if self.steps.last() != Some(&step) {
            self.steps.push(step);
        }
    }

    fn parse_action(&mut self, line: &str) -> Option<PacketOutcome> {
        if let Some(rest) = line.strip_prefix("/* output to ") {
            let port = quoted(rest, "").unwrap_or_default();
            let kind = quoted(rest, "type ").unwrap_or_default();
            return self.leave_datapath(port, kind);
        }
        if line.starts_with("reject {") || line.starts_with("reject{") {
            return Some(PacketOutcome::Rejected { by: self.dropped_by() });
        }
        if line == "drop;" {
            // The request for a neighbour's address is a broadcast. If one copy is dropped, others may still arrive.
            let is_broadcast = self.unresolved_neighbour.is_some();
            return (!is_broadcast).then(|| PacketOutcome::Dropped { by: self.dropped_by() });
        }
        self.record_action(line);
        None
    }

    /// Records the actions that are worth a step of their own.
    fn record_action(&mut self, line: &str) {
        let assigned_value = |name: &str| line.strip_prefix(name)?.strip_prefix(" = ")?.strip_suffix(';');
        let table = self.flow.table.as_str();
        match table {
            // With these actions an access list allows the packet: `reg0[1]` commits the connection to conntrack, and
            // `reg8[16]` is the verdict "allow" in newer versions of OVN.
            "ls_in_acl" | "ls_out_acl" if line.starts_with("reg0[1] =") || line == "next;" => {
                self.record_allowing_rule()
            }
            "ls_in_acl_eval" | "ls_out_acl_eval" if line == "reg8[16] = 1;" => self.record_allowing_rule(),
            "lr_in_ip_input" if line.starts_with("ip4.dst <-> ip4.src") || line.starts_with("ip6.dst <-> ip6.src") => {
                self.add_step("is meant for the router itself");
                self.has_router_answered = true;
            }
            "lr_in_ip_routing" => {
                // OVN stores the next hop in the register `reg0` for IPv4, and in `xxreg0` for IPv6.
                if let Some(hop) = assigned_value("reg0").or_else(|| assigned_value("xxreg0")) {
                    self.next_hop = (hop.parse::<std::net::IpAddr>().is_ok()).then(|| hop.to_owned());
                }
                if let Some(port) = assigned_value("outport") {
                    let port = port.trim_matches('"');
                    // The name of a logical router port (`lrp`) shows whether it leads to the uplink or a peer network.
                    let local_direction = if port.ends_with("-lr-lrp-ext") { "to the uplink" } else { "inside" };
                    let direction = if port.contains("-lr-lrp-peer-") { "to a peer" } else { local_direction };
                    let hop = self.next_hop.as_ref().map(|hop| format!(", next hop {hop}")).unwrap_or_default();
                    self.add_step(format!("is routed {direction}{hop}"));
                }
            }
            _ => {}
        }
        if let Some(rest) = line.strip_prefix("ct_lb(backends=").or_else(|| line.strip_prefix("ct_lb_mark(backends=")) {
            let backends = rest.split([')', ';']).next().unwrap_or_default();
            self.add_step(format!("is load-balanced across {backends}"));
        }
        for action_prefix in ["ct_snat_in_czone(", "ct_snat(", "ct_dnat_in_czone(", "ct_dnat("] {
            if let Some(address) = line.strip_prefix(action_prefix).and_then(|rest| rest.split([')', ',']).next()) {
                let side = if action_prefix.starts_with("ct_snat") { "source" } else { "destination" };
                self.add_step(format!("its {side} becomes {address} (NAT)"));
            }
        }
        if line.starts_with("arp {") || line.starts_with("nd_ns {") {
            let neighbour = self.next_hop.clone().unwrap_or_else(|| "the destination".into());
            self.add_step(format!("requests the unknown hardware address of {neighbour}"));
            self.unresolved_neighbour = Some(neighbour);
        }
    }

    fn record_allowing_rule(&mut self) {
        let rule = self.names.rule(self.flow.priority, &self.flow.condition);
        if let Some(rule) = rule.map(|rule| format!("allowed: {rule}")) {
            self.add_step(rule);
        }
    }

    fn leave_datapath(&mut self, port: &str, kind: &str) -> Option<PacketOutcome> {
        match (kind, self.unresolved_neighbour.take()) {
            // A patch port leads to another datapath, where the trace continues.
            ("patch", unresolved_neighbour) => {
                self.unresolved_neighbour = unresolved_neighbour;
                None
            }
            ("localnet", Some(neighbour)) => Some(PacketOutcome::AwaitsNeighbour { neighbour }),
            ("localnet", None) => Some(PacketOutcome::LeftThroughUplink { port: port.to_owned() }),
            (_, Some(neighbour)) => Some(PacketOutcome::AwaitsNeighbour { neighbour }),
            // The delivered packet is the router's reply, not the original packet.
            _ if self.has_router_answered => Some(PacketOutcome::AnsweredByRouter),
            _ => Some(PacketOutcome::Delivered { port: port.to_owned() }),
        }
    }

    /// Describes the last matching flow, which dropped the packet.
    fn dropped_by(&self) -> String {
        let datapath = self.names.datapath(&self.datapath);
        match (self.flow.table.as_str(), &self.rule) {
            ("", _) => "the southbound database does not know the port".into(),
            (table, Some(rule)) if is_acl(table) => format!("{datapath}: {rule}"),
            ("ls_in_check_port_sec" | "ls_in_apply_port_sec", _) => {
                format!("{datapath}: port security: the interface has no such address (security.mac_filtering)")
            }
            ("ls_out_check_port_sec" | "ls_out_apply_port_sec", _) => {
                format!("{datapath}: port security: the receiving interface has no such address")
            }
            ("ls_in_l2_lkup" | "ls_in_l2_unknown", _) => format!("{datapath}: unknown destination hardware address"),
            ("lr_in_ip_routing" | "lr_in_ip_routing_ecmp", _) => format!("{datapath}: no route to the destination"),
            ("lr_in_policy", _) => format!("{datapath}: the source address is not in this network"),
            ("lr_in_admission", _) => format!("{datapath}: the packet is not addressed to the router"),
            (table, _) => {
                format!("{datapath}: table {table}: {} (priority {})", self.flow.condition, self.flow.priority)
            }
        }
    }
}

/// Whether the table applies access lists.
fn is_acl(table: &str) -> bool {
    table.starts_with("ls_in_acl") || table.starts_with("ls_out_acl")
}

/// Parses a flow line: ` 4. ls_out_acl (northd.c:6543): MATCH, priority P, uuid U`.
fn parse_flow(line: &str) -> Option<Flow> {
    let (number, rest) = line.split_once(". ")?;
    number.parse::<u8>().ok()?;
    let (head, rest) = rest.split_once(": ")?;
    let table = head.split(' ').next()?.to_owned();
    let (condition, tail) = rest.rsplit_once(", priority ")?;
    let priority = tail.split(',').next()?.trim().parse().ok()?;
    Some(Flow { table, condition: condition.to_owned(), priority })
}

/// The quoted text that follows `prefix`.
fn quoted<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("{prefix}\""))?;
    rest.split('"').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Names {
        let mut names = Names::default();
        names.ports.insert("p3".into(), "eth0 of c3".into());
        names
    }

    #[test]
    fn a_packet_that_leaves() {
        let text = r#"# tcp,reg14=0x3
ingress(dp="ls", inport="p3")
-----------------------------
 0. ls_in_check_port_sec (northd.c:8432): 1, priority 50, uuid a69716ca
    next;
    /* output to "ls-r", type "patch" */

ingress(dp="lr", inport="lr-int")
---------------------------------
13. lr_in_ip_routing (northd.c:10388): reg7 == 0 && ip4.dst == 0.0.0.0/0, priority 1, uuid 4608a403
    ip.ttl--;
    reg0 = 192.0.2.1;
    outport = "basalt-net7-lr-lrp-ext";
    next;

egress(dp="lr", inport="lr-int", outport="lr-ext")
 3. lr_out_snat (northd.c:13958): ip && ip4.src == 10.7.0.0/24, priority 153, uuid 021c53ff
    ct_snat_in_czone(192.0.2.10);

ingress(dp="ext", inport="ext-r")
multicast(dp="ext", mcgroup="_MC_unknown")
    egress(dp="ext", inport="a", outport="b")
         9. ls_out_apply_port_sec (northd.c:5777): 1, priority 0, uuid 9e1ac7bb
            output;
            /* output to "b", type "localnet" */"#;
        let path = parse_output(text, &names());
        let steps: Vec<_> = path.steps.iter().map(|s| format!("{}: {}", s.datapath, s.description)).collect();
        let expected = [
            "ls: comes in from eth0 of c3",
            "lr: is routed to the uplink, next hop 192.0.2.1",
            "lr: its source becomes 192.0.2.10 (NAT)",
        ];
        assert_eq!(
            (steps, path.outcome),
            (expected.map(str::to_owned).into(), PacketOutcome::LeftThroughUplink { port: "b".into() })
        );
    }

    #[test]
    fn the_last_flow_dropped_a_packet_without_destination() {
        let spoofed = "ingress(dp=\"ls\", inport=\"p3\")\n 1. ls_in_apply_port_sec (northd.c:8435): reg0[15] == 1, priority 50, uuid f11aa74c\n    drop;";
        let PacketOutcome::Dropped { by } = parse_output(spoofed, &names()).outcome else { panic!() };
        assert!(by.contains("port security"), "{by}");
        // With logging enabled, `ovn-trace` does not print `drop`.
        let logged = "ingress(dp=\"ls\", inport=\"p3\")\n 8. ls_in_acl (northd.c:1): x, priority 1500, uuid f11aa74c\n    log(name=\"x\");\nLOG: ACL name=x\n----";
        let PacketOutcome::Dropped { by } = parse_output(logged, &names()).outcome else { panic!() };
        assert!(by.contains("ls_in_acl: x (priority 1500)"), "{by}");
        assert!(
            matches!(parse_output("", &names()).outcome, PacketOutcome::Dropped { by } if by.contains("does not know"))
        );
    }
}
