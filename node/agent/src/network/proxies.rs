//! Implements proxy devices with `nat=true` as NAT rules in this host's firewall, which exist while the instance runs.
//!
//! ```text
//!   proxy devices of a running instance --> rules --> one nftables table for all instances on this host
//! ```
//! An instance's rules are applied (loaded into the firewall) before it starts, and at each change of its
//! configuration. The agent's task for the instance removes them when the guest has stopped.
//!
//! A rule is refused if a program on this host, another proxy or a network forward uses its port: their clients would
//! be redirected to the instance.
//!
//! **Failure.** The rules stay while no agent runs. The first pass of a new agent adopts the applied rules of the
//! instances that were running at their last report. It adopts no other rules, because a rule that was never applied
//! may have been refused, and could redirect the agent's own port. If an instance has stopped since its last report,
//! the next pass of its task removes its rules.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;

use basalt_model::device::{Device, Ports, Proxy, Socket};
use basalt_model::instance::Instance;
use basalt_model::network::balance::Transport;
use basalt_model::network::{NetworkKind, nat};
use basalt_model::{ClusterState, InstanceId, NodeId};
use basalt_net::{Forward, Host, Translation};
use basalt_step::StepError;
use tokio::sync::Mutex;

use super::acl;

/// The name of a proxy device, and one of its NAT rules.
type Rule = (String, Translation);

/// The rules of all instances that run here.
#[derive(Debug)]
pub(crate) struct NatProxies {
    host: Arc<Host>,
    /// The rules in the firewall, by instance; `None` until the agent's first pass.
    applied_rules: Mutex<Option<BTreeMap<InstanceId, Vec<Rule>>>>,
}

impl NatProxies {
    pub(super) fn new(host: Arc<Host>) -> Self {
        NatProxies { host, applied_rules: Mutex::default() }
    }

    /// Repairs the rules, which another program may have removed.
    pub(super) async fn repair(&self, view: &ClusterState, local_member: NodeId) {
        let mut applied_rules = self.applied_rules.lock().await;
        let rules = applied_rules.get_or_insert_with(|| adopt_applied_rules(&self.host, view, local_member));
        if let Err(why) = self.load_rules(rules).await {
            tracing::warn!(%why, "cannot apply the firewall's proxy rules; trying again");
        }
    }

    /// Whether the applied rules of a running instance are exactly the rules that its devices need.
    pub(crate) async fn are_rules_current(&self, view: &ClusterState, instance: &Instance) -> bool {
        let applied_rules = self.applied_rules.lock().await;
        let rules = applied_rules.as_ref().and_then(|rules_by_instance| rules_by_instance.get(&instance.id));
        rules_for_instance(view, instance)
            .is_ok_and(|desired_rules| desired_rules == rules.map(Vec::as_slice).unwrap_or_default())
    }

    /// Applies the rules of an instance that is running or about to start.
    pub(crate) async fn apply_for_instance(&self, view: &ClusterState, instance: &Instance) -> Result<(), StepError> {
        // If the rules cannot be computed, as when the instance has no static address, remove the old rules: another
        // instance may get the address.
        let (desired_rules, result) = match rules_for_instance(view, instance) {
            Ok(rules) => (rules, Ok(())),
            Err(why) => (Vec::new(), Err(why)),
        };
        let mut applied_rules = self.applied_rules.lock().await;
        // If the first pass has not run yet, adopt the applied rules here: loading the table replaces all its rules,
        // and the other instances must keep theirs.
        let owner = instance.placement.owner();
        let rules = applied_rules.get_or_insert_with(|| {
            owner.map(|(local_member, _)| adopt_applied_rules(&self.host, view, local_member)).unwrap_or_default()
        });
        let previous_rules = rules.get(&instance.id).cloned().unwrap_or_default();
        if previous_rules == desired_rules {
            return result;
        }
        let other_rules = rules.iter().filter(|(id, _)| **id != instance.id).flat_map(|(_, rules)| rules);
        check_no_overlap(view, &desired_rules, other_rules)?;
        let added_rules = desired_rules.iter().filter(|rule| !previous_rules.contains(rule)).cloned().collect();
        let check_result =
            basalt_runtime::spawn_blocking("ports of proxies", move || check_ports_unused(added_rules)).await;
        check_result.map_err(|panic| StepError::Host(panic.to_string()))??;
        let mut updated_rules = rules.clone();
        if desired_rules.is_empty() {
            updated_rules.remove(&instance.id)
        } else {
            updated_rules.insert(instance.id, desired_rules)
        };
        self.load_rules(&updated_rules).await?;
        *rules = updated_rules;
        result
    }

    /// Removes the rules of an instance that has stopped or has left this host.
    pub(crate) async fn remove_for_instance(&self, id: InstanceId) -> Result<(), StepError> {
        let mut applied_rules = self.applied_rules.lock().await;
        let Some(rules) = applied_rules.as_mut().filter(|rules| rules.contains_key(&id)) else { return Ok(()) };
        let mut updated_rules = rules.clone();
        updated_rules.remove(&id);
        self.load_rules(&updated_rules).await?;
        *rules = updated_rules;
        Ok(())
    }

    async fn load_rules(&self, rules: &BTreeMap<InstanceId, Vec<Rule>>) -> Result<(), StepError> {
        let translations: Vec<Translation> = rules.values().flatten().map(|(_, rule)| rule.clone()).collect();
        let result = self.host.ensure_proxy_nat(&translations).await;
        result.map_err(|error| StepError::Host(basalt_runtime::error_chain(&error)))
    }
}

/// Returns the applied rules of all local instances that were running at their last report.
fn adopt_applied_rules(host: &Host, view: &ClusterState, local_member: NodeId) -> BTreeMap<InstanceId, Vec<Rule>> {
    let is_applied = match host.was_applied_predicate() {
        Ok(is_applied) => is_applied,
        Err(error) => {
            let error = basalt_runtime::error_chain(&error);
            tracing::warn!(error, "cannot determine the firewall's proxy rules; reapplying them");
            return BTreeMap::new();
        }
    };
    let was_running =
        |instance: &&Instance| instance.report.as_ref().is_some_and(|report| report.phase.is_running_or_frozen());
    let applied_rules_of = |instance: &Instance| {
        let desired_rules = rules_for_instance(view, instance).unwrap_or_default().into_iter();
        (instance.id, desired_rules.filter(|(_, rule)| is_applied(rule)).collect::<Vec<Rule>>())
    };
    view.undeleted_instances_on(local_member)
        .filter(was_running)
        .map(applied_rules_of)
        .filter(|(_, rules)| !rules.is_empty())
        .collect()
}

/// Returns the rules that an instance needs while it runs.
fn rules_for_instance(view: &ClusterState, instance: &Instance) -> Result<Vec<Rule>, StepError> {
    let devices = view.parsed_devices(&instance.project, &instance.spec);
    let mut rules = Vec::new();
    for (name, device) in &devices {
        let Device::Proxy(proxy) = device else { continue };
        // The NAT target is the instance's address to which the proxy forwards, with its directly reachable subnet.
        let nat_target = nat::target(view, &instance.project, &devices, proxy);
        let nat_target = nat_target.map_err(|problem| StepError::Refused(format!("device {name}: {problem}")))?;
        let Some(nat::NatDestination { ip, subnet }) = nat_target else { continue };
        // `guest_subnet` holds the addresses that reach the guest without being routed by this host.
        let make_rule = |forward| (name.clone(), Translation { forward, guest_subnet: subnet });
        rules.extend(proxy_forwards(proxy, ip).into_iter().map(make_rule));
    }
    Ok(rules)
}

/// Returns the port forwards of a proxy whose instance has the address `guest_ip`.
fn proxy_forwards(proxy: &Proxy, guest_ip: IpAddr) -> Vec<Forward> {
    let Some(listen_ip) = proxy.listen.ports().map(|ports| ports.ip) else { return Vec::new() };
    let port_mappings = proxy.socket_pairs().into_iter().filter_map(|socket_pair| match socket_pair {
        (Socket::Tcp(from), Socket::Tcp(to)) => Some((Transport::Tcp, from.port(), guest_ip, to.port())),
        (Socket::Udp(from), Socket::Udp(to)) => Some((Transport::Udp, from.port(), guest_ip, to.port())),
        // NAT cannot change the protocol, so the validation of devices refuses such a proxy.
        (Socket::Tcp(_) | Socket::Udp(_) | Socket::Unix(_), _) => None,
    });
    acl::merge_into_port_ranges(listen_ip, port_mappings.collect())
}

/// Refuses a port that another proxy or a network forward already uses.
fn check_no_overlap<'a>(
    view: &ClusterState,
    desired_rules: &'a [Rule],
    other_rules: impl Iterator<Item = &'a Rule>,
) -> Result<(), StepError> {
    let bridges = view.networks.values().filter(|network| network.kind == NetworkKind::Bridge);
    let mut used_forwards: Vec<Forward> = bridges.flat_map(|network| acl::forwards(view, network)).collect();
    used_forwards.extend(other_rules.map(|(_, rule)| rule.forward.clone()));
    for (device, Translation { forward, .. }) in desired_rules {
        if used_forwards.iter().any(|other| forwards_overlap(forward, other)) {
            let why = "another proxy or a network forward uses it, or part of it";
            return Err(StepError::Refused(format!(
                "device {device}: listen: {}: {why}",
                format_listen_address(forward)
            )));
        }
        used_forwards.push(forward.clone());
    }
    Ok(())
}

fn forwards_overlap(forward: &Forward, other: &Forward) -> bool {
    let ports_overlap = match (forward.ports, other.ports) {
        (Some((transport, first_port, last_port)), Some((other_transport, other_first_port, other_last_port))) => {
            transport == other_transport && first_port <= other_last_port && other_first_port <= last_port
        }
        // A forward without ports is the default for all ports of its address.
        (None, _) | (_, None) => true,
    };
    forward.listen_address == other.listen_address && ports_overlap
}

/// Refuses a port at which a program of this host listens.
fn check_ports_unused(rules: Vec<Rule>) -> Result<(), StepError> {
    for (device, Translation { forward, .. }) in rules {
        let Some((transport, first_port, last_port)) = forward.ports else { continue };
        for port in first_port..=last_port {
            let address = SocketAddr::new(forward.listen_address, port);
            let bind_result = match transport {
                Transport::Tcp => TcpListener::bind(address).map(drop),
                Transport::Udp => UdpSocket::bind(address).map(drop),
            };
            match bind_result {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    let why = format!("device {device}: listen: {}:{address}: {error}", transport.as_str());
                    return Err(StepError::Refused(why));
                }
                // Ignore other errors: the listen address can move between hosts, so this host may not have it yet.
                Ok(()) | Err(_) => {}
            }
        }
    }
    Ok(())
}

/// The address and ports of a forward, as users write them.
fn format_listen_address(forward: &Forward) -> String {
    match forward.ports {
        Some((transport, first_port, last_port)) => {
            let ports = Ports { ip: forward.listen_address, ranges: vec![(first_port, last_port)] };
            format!("{}:{ports}", transport.as_str())
        }
        None => forward.listen_address.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Phase, Placement, Report};
    use basalt_model::testing::{self, map};
    use basalt_model::{Epoch, Generation, Timestamp};
    use basalt_runtime::{Answer, ScriptedRunner};

    use super::*;

    fn instance(listen: &str, connect: &str) -> Instance {
        let mut instance = testing::instance("c1");
        let nic = [("type", "nic"), ("nictype", "bridged"), ("parent", "br7"), ("ipv4.address", "10.0.0.5")];
        let proxy = [("type", "proxy"), ("nat", "true"), ("listen", listen), ("connect", connect)];
        instance.spec.devices.extend([("eth0".to_owned(), map(&nic)), ("web".to_owned(), map(&proxy))]);
        instance
    }

    fn rules(listen: &str, connect: &str) -> Vec<Rule> {
        rules_for_instance(&ClusterState::default(), &instance(listen, connect)).unwrap()
    }

    #[test]
    fn rules_lead_to_the_fixed_address() {
        let forwards_of = |listen, connect| {
            let all = rules(listen, connect).into_iter().map(|(_, rule)| rule.forward);
            all.map(|f| (f.ports, f.target_address.to_string(), f.target_port)).collect::<Vec<_>>()
        };
        let tcp = |first, last, port| (Some((Transport::Tcp, first, last)), "10.0.0.5".to_owned(), port);
        assert_eq!(
            forwards_of("tcp:192.0.2.1:80-90,443", "tcp:10.0.0.5:80-90,8443"),
            [tcp(80, 90, None), tcp(443, 443, Some(8443))]
        );
        assert_eq!(forwards_of("tcp:192.0.2.1:10000-20000", "tcp:0.0.0.0:5000"), [tcp(10_000, 20_000, Some(5000))]);
        let refused =
            rules_for_instance(&ClusterState::default(), &instance("tcp:192.0.2.1:80", "tcp:10.0.0.6:80")).unwrap_err();
        assert!(refused.to_string().starts_with("device web: connect: 10.0.0.6 "), "{refused}");
    }

    #[test]
    fn a_port_leads_to_one_instance() {
        let applied_rules = rules("tcp:192.0.2.1:80-90", "tcp:10.0.0.5:80");
        let verdict = |listen: &str, connect: &str| {
            check_no_overlap(&ClusterState::default(), &rules(listen, connect), applied_rules.iter())
                .map_err(|why| why.to_string())
        };
        assert_eq!(verdict("tcp:192.0.2.1:91", "tcp:10.0.0.5:80"), Ok(()));
        assert_eq!(verdict("tcp:192.0.2.2:80", "tcp:10.0.0.5:80"), Ok(()));
        assert_eq!(verdict("udp:192.0.2.1:80", "udp:10.0.0.5:80"), Ok(()));
        let refused = verdict("tcp:192.0.2.1:70-80", "tcp:10.0.0.5:80").unwrap_err();
        assert!(refused.starts_with("device web: listen: tcp:192.0.2.1:70-80: "), "{refused}");
    }

    fn host(directory: &tempfile::TempDir) -> Arc<Host> {
        let runner = ScriptedRunner::new();
        runner.on_prefix(&["nft"], Answer::ok(""));
        Arc::new(Host::new(Arc::new(runner), directory.path().to_owned()))
    }

    #[tokio::test]
    async fn the_next_agent_takes_over_what_was_applied() {
        let me = NodeId(1);
        let epoch = Epoch(1);
        let directory = tempfile::tempdir().unwrap();
        let mut web = instance("tcp:192.0.2.1:80", "tcp:10.0.0.5:80");
        let phase = Phase::Running;
        let generation = Generation(1);
        let at = Timestamp(1);
        web.placement = Placement::On { node: me, epoch };
        web.report =
            Some(Report { epoch, generation, phase, is_root_created: true, request_number: 0, reason: None, at });
        let mut view = ClusterState::default();
        view.instances.insert(web.id, web.clone());
        let first = NatProxies::new(host(&directory));
        first.repair(&view, me).await;
        assert!(!first.are_rules_current(&view, &web).await, "it may have been refused");
        first.apply_for_instance(&view, &web).await.unwrap();
        let next = NatProxies::new(host(&directory));
        next.repair(&view, me).await;
        assert!(next.are_rules_current(&view, &web).await);
    }

    #[tokio::test]
    async fn rules_are_applied_until_the_instance_ends_or_loses_its_address() {
        let directory = tempfile::tempdir().unwrap();
        let all = NatProxies::new(host(&directory));
        let [good, astray] = ["tcp:10.0.0.5:80", "tcp:10.0.0.6:80"].map(|to| instance("tcp:192.0.2.1:80", to));
        let view = ClusterState::default();
        assert!(!all.are_rules_current(&view, &good).await, "it has just got the proxy");
        all.apply_for_instance(&view, &good).await.unwrap();
        assert!(all.are_rules_current(&view, &good).await);
        all.apply_for_instance(&view, &astray).await.unwrap_err();
        assert!(!all.are_rules_current(&view, &astray).await, "the next step must tell it again");
        assert!(!all.are_rules_current(&view, &good).await, "another instance may get the address");
        all.apply_for_instance(&view, &good).await.unwrap();
        all.remove_for_instance(good.id).await.unwrap();
        assert!(!all.are_rules_current(&view, &good).await);
    }

    #[test]
    fn a_port_is_not_taken_from_a_program() {
        let program = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = program.local_addr().unwrap().port();
        let forward = Forward {
            listen_address: "127.0.0.1".parse().unwrap(),
            ports: Some((Transport::Tcp, port, port)),
            target_address: "10.0.0.5".parse().unwrap(),
            target_port: None,
        };
        let translation = Translation { forward, guest_subnet: "10.0.0.5/32".parse().unwrap() };
        let rule = ("web".to_owned(), translation);
        let refused = check_ports_unused(vec![rule.clone()]).unwrap_err().to_string();
        assert!(refused.starts_with(&format!("device web: listen: tcp:127.0.0.1:{port}: ")), "{refused}");
        drop(program);
        assert_eq!(check_ports_unused(vec![rule]), Ok(()));
    }
}
