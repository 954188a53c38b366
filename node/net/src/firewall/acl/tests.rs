use super::*;
use crate::{HwAddr, IfName};

fn terms(sources: &[&str], destinations: &[&str], protocol: Protocol) -> ParsedRule {
    let subject = |text: &&str| match text.split_once("..") {
        Some((first, last)) => Subject::Range(first.parse().unwrap(), last.parse().unwrap()),
        None => Subject::Net(text.parse().unwrap()),
    };
    ParsedRule {
        sources: sources.iter().map(subject).collect(),
        destinations: destinations.iter().map(subject).collect(),
        protocol,
    }
}

fn plain(action: Action) -> Verdict {
    Verdict { action, log_prefix: None }
}

#[test]
fn each_match_has_one_address_family() {
    let of =
        |sources: &[&str], destinations: &[&str], protocol| match_expressions(&terms(sources, destinations, protocol));
    assert_eq!(of(&[], &[], Protocol::Any), [""]);
    assert_eq!(of(&[], &[], Protocol::Tcp(vec![], vec![])), ["meta l4proto tcp "]);
    assert_eq!(of(&[], &[], Protocol::Icmp4(None, None)), ["meta l4proto icmp "]);
    assert_eq!(of(&[], &[], Protocol::Icmp6(Some(128), Some(0))), ["icmpv6 type 128 icmpv6 code 0 "]);
    assert_eq!(
        of(
            &["10.0.0.0/8", "fd42::1/128"],
            &[],
            Protocol::Udp(vec![(53, 53)], vec![(1, 9), (5, 20), (21, 22), (80, 80)])
        ),
        [
            "ip saddr 10.0.0.0-10.255.255.255 udp sport 53 udp dport { 1-22, 80 } ",
            "ip6 saddr fd42::1 udp sport 53 udp dport { 1-22, 80 } ",
        ]
    );
    assert_eq!(
        of(&["10.0.0.0/8", "fd42::/64"], &["10.1.0.5..10.1.0.9", "10.1.0.8/32", "10.1.0.12/32"], Protocol::Any),
        ["ip saddr 10.0.0.0-10.255.255.255 ip daddr { 10.1.0.5-10.1.0.9, 10.1.0.12 } "]
    );
    assert_eq!(of(&["0.0.0.0/0", "10.0.0.1/32"], &[], Protocol::Any), ["ip saddr 0.0.0.0-255.255.255.255 "]);
    assert_eq!(of(&["10.0.0.0/8"], &[], Protocol::Icmp6(None, None)), Vec::<String>::new());
    let lists = ParsedRule { sources: vec![Subject::Internal], destinations: vec![], protocol: Protocol::Any };
    assert_eq!(match_expressions(&lists), Vec::<String>::new(), "subjects other than addresses match nothing");
}

#[test]
fn deny_rules_come_before_allow_rules() {
    let rule = |action, port| AclRule {
        direction: Direction::Ingress,
        verdict: plain(action),
        match_criteria: terms(&[], &[], Protocol::Tcp(vec![], vec![(port, port)])),
    };
    let policy = AclPolicy {
        rules: vec![
            rule(Action::Allow, 1),
            rule(Action::AllowStateless, 2),
            rule(Action::Reject, 3),
            rule(Action::Drop, 4),
            AclRule { direction: Direction::Egress, ..rule(Action::Drop, 5) },
        ],
        ingress_default: Verdict { action: Action::Drop, log_prefix: Some("web \"in\"\n".into()) },
        egress_default: plain(Action::Allow),
    };
    assert_eq!(
        rules(&policy, Direction::Ingress, &policy.ingress_default)[2..],
        [
            "tcp dport 4 drop",
            "tcp dport 3 goto refuse",
            "tcp dport 1 ct mark set ct mark or 0x04000000 accept",
            "tcp dport 2 accept",
            "limit rate 10/second burst 50 packets log prefix \"webin: \" level info",
            "drop",
        ]
    );
    assert_eq!(
        rules(&policy, Direction::Egress, &policy.egress_default)[2..],
        ["tcp dport 5 drop", "ct mark set ct mark or 0x04000000 accept"]
    );
}

#[test]
fn interfaces_with_the_same_policy_share_its_chains() {
    let mut acls = BridgeAcls { bridge: IfName::new("br0").unwrap(), network_policy: None, interfaces: Vec::new() };
    assert!(chains(&acls).iter().all(Vec::is_empty));
    let rule = |port| AclRule {
        direction: Direction::Ingress,
        verdict: plain(Action::Allow),
        match_criteria: terms(&[], &[], Protocol::Tcp(vec![], vec![(port, port)])),
    };
    for number in 1..=50 {
        let ingress = plain(if number == 50 { Action::Reject } else { Action::Drop });
        acls.interfaces.push(NicAcl {
            port: IfName::new(format!("v{number}")).unwrap(),
            mac: HwAddr([2, 0, 0, 0, 0, number]),
            addresses: vec![[10, 0, 0, number].into()],
            routes: Vec::new(),
            policy: Arc::new(AclPolicy {
                rules: (1..=100).map(rule).collect(),
                ingress_default: ingress,
                egress_default: plain(Action::Allow),
            }),
        });
    }
    let text = chains(&acls).concat().concat();
    assert_eq!(text.matches("tcp dport 77").count(), 2);
    for entry in ["10.0.0.49 : goto ingress_0", "10.0.0.50 : goto ingress_1", "02:00:00:00:00:32 : goto egress_1"] {
        assert!(text.contains(entry), "{entry} in {text}");
    }
}
