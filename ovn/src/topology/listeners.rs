//! Generates the northbound rows for network forwards and load balancers ("listeners"), which map addresses on the
//! uplink to internal addresses. A target is such an internal address, and a forward is a load balancer with one
//! target for each TCP or UDP port.
//!
//! Each row is identified by a key. `Rows::add` returns the existing row if there already is one with that key.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_model::network::balance::{HealthCheck, Transport};
use basalt_model::network::subnet;

use super::facts::{Listener, Network};
use crate::nb::{Rows, Table};

/// Adds the rows of one network.
pub(super) fn add(rows: &mut Rows, net: &Network) {
    for listener in &net.listeners {
        // The default target gets the traffic to all ports that have no mapping.
        if let Some(target) = listener.default_target {
            let balancer = Balancer { net, listener, name_suffix: "rest", protocol: None };
            balancer.add(rows, &BTreeMap::from([(address(listener.address), vec![address(target)])]));
        }
        for protocol in [Transport::Tcp, Transport::Udp] {
            let protocol_name = protocol.as_str();
            let mappings = listener.ports.iter().filter(|(transport, ..)| *transport == protocol);
            let vips: BTreeMap<String, Vec<String>> = mappings
                .map(|(_, port, targets)| {
                    let targets = targets.iter().map(|(ip, port)| socket_address(*ip, *port)).collect();
                    (socket_address(listener.address, *port), targets)
                })
                .collect();
            if !vips.is_empty() {
                Balancer { net, listener, name_suffix: protocol_name, protocol: Some(protocol_name) }.add(rows, &vips);
            }
        }
    }
}

fn address(ip: IpAddr) -> String {
    ip.to_string()
}

fn socket_address(ip: IpAddr, port: u16) -> String {
    std::net::SocketAddr::new(ip, port).to_string()
}

/// A row of the table `Load_Balancer`.
struct Balancer<'a> {
    net: &'a Network,
    listener: &'a Listener,
    name_suffix: &'static str,
    protocol: Option<&'static str>,
}

impl Balancer<'_> {
    /// Adds the row, and attaches it to the network's router (`lr`) and internal switch (`ls-int`). `vips` maps each
    /// virtual IP, an address that is listened on with an optional port, to its targets.
    fn add(&self, rows: &mut Rows, vips: &BTreeMap<String, Vec<String>>) {
        let net = self.net;
        let address = self.listener.address;
        let key = net.row_key(&format!("lb/{address}/{}", self.name_suffix));
        let row = rows.add(Table::LoadBalancer, key.as_str());
        row.set_text("name", format!("{}-lb-{address}-{}", net.row_name_prefix(), self.name_suffix))
            .set_texts("protocol", self.protocol);
        for (vip, targets) in vips {
            row.put_map_entry("vips", vip.as_str(), targets.join(","));
        }
        // The address is not one of the router's, but the router must answer ARP and neighbour solicitations for it.
        if self.listener.answers_neighbour_requests {
            row.put_map_entry("options", "neighbor_responder", "all");
        }
        if let Some(check) = self.listener.health_check
            && self.protocol.is_some()
            && address.is_ipv4()
        {
            self.add_health_checks(rows, &key, vips, check);
        }
        rows.add(Table::LogicalRouter, net.row_key("lr")).add_reference("load_balancer", key.as_str());
        rows.add(Table::LogicalSwitch, net.row_key("ls-int")).add_reference("load_balancer", key);
    }

    /// Adds health checks to the load balancer row with this `key`. OVN can check only the targets that have a logical
    /// switch port on this network.
    fn add_health_checks(&self, rows: &mut Rows, key: &str, vips: &BTreeMap<String, Vec<String>>, check: HealthCheck) {
        let Some(source_address) = self.net.gateway4.map(subnet::health_check_address) else { return };
        for port in &self.net.ports {
            let Some(ip) = port.ipv4.filter(|ip| self.listener.forwards_to((*ip).into())) else { continue };
            rows.add(Table::LoadBalancer, key).put_map_entry(
                "ip_port_mappings",
                ip.to_string(),
                format!("{}:{source_address}", port.name),
            );
        }
        for vip in vips.keys() {
            let check_key = format!("{key}/check/{vip}");
            let row = rows.add(Table::HealthCheck, check_key.as_str());
            row.set_text("vip", vip.as_str());
            row.put_map_entry("options", "interval", check.interval_secs.to_string());
            row.put_map_entry("options", "timeout", check.timeout_secs.to_string());
            row.put_map_entry("options", "success_count", check.success_count.to_string());
            row.put_map_entry("options", "failure_count", check.failure_count.to_string());
            rows.add(Table::LoadBalancer, key).add_reference("health_check", check_key);
        }
    }
}
