//! Converts the output of `iptables-save` to nft's JSON format. nft's own listing is not enough, because it shows many
//! conditions of iptables rules only by name.

use serde_json::{Value, json};

/// Returns the rules in nft's JSON format. `family` is `ip` or `ip6`. Legacy iptables rules are invisible to nft and
/// have no nft family, so for them `family` is the name of the iptables program.
pub(super) fn to_nft_listing(family: &str, save_output: &str) -> Value {
    let protocol = if family.starts_with("ip6") { "ip6" } else { "ip" };
    let mut table = "";
    let mut objects = Vec::new();
    for line in save_output.lines() {
        let unquoted_line = without_quoted_text(line);
        let words: Vec<&str> = unquoted_line.split_whitespace().collect();
        if let Some(name) = line.strip_prefix('*') {
            table = name;
        } else if let Some(chain) = words.first().and_then(|word| word.strip_prefix(':')) {
            // Only built-in chains have a policy, and their names are those of their hooks. User-defined chains have
            // `-` instead, and no hook.
            let policy = words.get(1).filter(|policy| **policy != "-").map(|policy| policy.to_lowercase());
            let hook = policy.as_ref().map(|_| chain.to_lowercase());
            let chain = json!({"family": family, "table": table, "name": chain, "hook": hook, "policy": policy});
            objects.push(json!({ "chain": chain }));
        } else if let ["-A", chain, options @ ..] = words.as_slice() {
            let statements = statements(protocol, options);
            let rule = json!({"family": family, "table": table, "chain": chain, "expr": statements});
            objects.push(json!({ "rule": rule }));
        }
    }
    json!({ "nftables": objects })
}

/// Replaces texts in quotes, such as comments, by one word each.
fn without_quoted_text(line: &str) -> String {
    line.replace("\\\"", "").split('"').step_by(2).collect::<Vec<_>>().join("text")
}

fn statements(protocol: &str, options: &[&str]) -> Vec<Value> {
    let meta = |key: &str| json!({"meta": {"key": key}});
    let payload = |protocol: &str, field: &str| json!({"payload": {"protocol": protocol, "field": field}});
    let mut statements = Vec::new();
    let mut words = options.iter().copied();
    let mut is_negated = false;
    while let Some(option) = words.next() {
        let op = if std::mem::replace(&mut is_negated, option == "!") { "!=" } else { "==" };
        let (left, right) = match option {
            "-i" => (meta("iifname"), interface_pattern(words.next())),
            "-o" => (meta("oifname"), interface_pattern(words.next())),
            "-p" => (meta("l4proto"), words.next().into()),
            "-s" => (payload(protocol, "saddr"), parse_prefix(words.next())),
            "-d" => (payload(protocol, "daddr"), parse_prefix(words.next())),
            // `th` is nft's name for the transport header.
            "--dport" | "--dports" => (payload("th", "dport"), parse_ports(words.next())),
            "--ctstate" | "--state" => {
                let states = words.next().unwrap_or_default().to_lowercase();
                (json!({"ct": {"key": "state"}}), states.split(',').collect::<Vec<_>>().into())
            }
            // The rest of the rule is the options of the iptables target, which are ignored.
            "-j" | "-g" => {
                statements.push(verdict(option, words.next().unwrap_or_default()));
                break;
            }
            "-m" | "--comment" => {
                words.next();
                continue;
            }
            unknown_word => {
                // An unknown option becomes an opaque `xt` match. Other words, such as the values of unknown options,
                // are skipped.
                if unknown_word.starts_with('-') {
                    statements.push(json!({"xt": {"type": "match", "name": unknown_word}}));
                }
                continue;
            }
        };
        statements.push(json!({"match": {"op": op, "left": left, "right": right}}));
    }
    statements
}

fn verdict(option: &str, target: &str) -> Value {
    match target {
        "ACCEPT" => json!({"accept": null}),
        "DROP" | "REJECT" => json!({"drop": null}),
        "RETURN" => json!({"return": null}),
        "QUEUE" | "NFQUEUE" => json!({"queue": null}),
        chain if option == "-g" => json!({"goto": {"target": chain}}),
        // A user-defined chain, or another iptables target such as LOG, which is treated as a chain without rules.
        chain => json!({"jump": {"target": chain}}),
    }
}

/// Converts an interface name. The wildcard is `+` in iptables, and `*` in nft.
fn interface_pattern(word: Option<&str>) -> Value {
    word.unwrap_or_default().replace('+', "*").into()
}

fn parse_prefix(word: Option<&str>) -> Value {
    let (address, length) = word.unwrap_or_default().split_once('/').unwrap_or_default();
    json!({"prefix": {"addr": address, "len": length.parse::<u8>().ok()}})
}

/// Reads a list such as `22,80:90`.
fn parse_ports(word: Option<&str>) -> Value {
    let parse_range = |part: &str| {
        let (first, last) = part.split_once(':').unwrap_or((part, part));
        json!({"range": [first.parse::<u16>().ok(), last.parse::<u16>().ok()]})
    };
    word.unwrap_or_default().split(',').map(parse_range).collect::<Vec<_>>().into()
}
