//! The firewall rules that other programs have loaded on this host.

use std::collections::BTreeMap;

use serde_json::Value;

use super::packet::{Packet, Verdict};

/// Deepest nesting of chains that the kernel allows.
const MAX_CHAIN_DEPTH: u8 = 16;

/// The rules of each chain of one table, by chain name. A rule is a list of statements in nft's JSON format.
type Chains = BTreeMap<String, Vec<Vec<Value>>>;

/// Rules by table and chain. A table's name includes its family.
#[derive(Debug, Default)]
pub(super) struct Ruleset {
    tables: BTreeMap<String, Chains>,
    base_chains: Vec<BaseChain>,
}

/// A base chain: one that is attached to a netfilter hook.
#[derive(Debug)]
struct BaseChain {
    table: String,
    chain: String,
    hook: String,
    /// Whether the policy of the chain is `drop`.
    has_drop_policy: bool,
}

/// The outcome for a packet in a chain, ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Dropped,
    /// The chain ends or returns without a verdict, so the calling chain or the base chain's policy decides.
    Undecided,
    Accepted,
}

impl Ruleset {
    /// Adds a listing in nft's JSON format.
    pub(super) fn add(&mut self, listing: &Value) {
        for object in objects(listing) {
            let chain = &object["chain"];
            let rule = &object["rule"];
            if let (Some((family, table)), Some(name)) = (family_and_table(chain), chain["name"].as_str()) {
                let table = format!("{family} {table}");
                if let Some(hook) = chain["hook"].as_str() {
                    let hook = hook.to_owned();
                    let has_drop_policy = chain["policy"] == "drop";
                    let chain = name.to_owned();
                    self.base_chains.push(BaseChain { table: table.clone(), chain, hook, has_drop_policy });
                }
                self.tables.entry(table).or_default().entry(name.to_owned()).or_default();
            }
            if let (Some((family, table)), Some(name)) = (family_and_table(rule), rule["chain"].as_str()) {
                let statements = rule["expr"].as_array().cloned().unwrap_or_default();
                let chains = self.tables.entry(format!("{family} {table}")).or_default();
                chains.entry(name.to_owned()).or_default().push(statements);
            }
        }
    }

    /// Returns the tables that drop a packet for certain.
    pub(super) fn dropping_tables(&self, packet: &Packet<'_>) -> impl Iterator<Item = &str> {
        let hook = if packet.output_interface.is_some() { "forward" } else { "input" };
        let is_ipv4 = packet.is_ipv4;
        let handles_family = move |table: &str| {
            if is_ipv4 { !table.starts_with("ip6") } else { table.starts_with("ip6") || table.starts_with("inet") }
        };
        let hooked_chains =
            self.base_chains.iter().filter(move |base| base.hook == hook && handles_family(&base.table));
        hooked_chains.filter(move |base| self.drops(base, packet)).map(|base| base.table.as_str())
    }

    /// Whether the table has a chain whose name starts with `prefix`.
    pub(super) fn has_chain_with_prefix(&self, table: &str, prefix: &str) -> bool {
        self.tables.get(table).is_some_and(|chains| chains.keys().any(|name| name.starts_with(prefix)))
    }

    fn drops(&self, base: &BaseChain, packet: &Packet<'_>) -> bool {
        let outcome =
            self.tables.get(&base.table).map(|chains| trace_packet(chains, &base.chain, packet, MAX_CHAIN_DEPTH));
        match outcome {
            Some(Outcome::Dropped) => true,
            Some(Outcome::Accepted) => false,
            Some(Outcome::Undecided) | None => base.has_drop_policy,
        }
    }
}

/// Returns the tables of other programs that filter input or forwarded packets, by family and name. `chains` is nft's
/// JSON listing of chains. A table's value is true if all its chains that filter these packets have the names that
/// iptables uses, `INPUT` and `FORWARD`.
pub(super) fn filtering_tables(chains: &Value) -> BTreeMap<(&str, &str), bool> {
    let mut tables = BTreeMap::new();
    for chain in objects(chains).map(|object| &object["chain"]) {
        let (Some(table), Some(hook)) = (family_and_table(chain), chain["hook"].as_str()) else { continue };
        if chain["type"] == "filter" && ["input", "forward"].contains(&hook) {
            let has_iptables_names = chain["name"] == hook.to_uppercase();
            *tables.entry(table).or_insert(true) &= has_iptables_names;
        }
    }
    tables
}

fn objects(listing: &Value) -> impl Iterator<Item = &Value> {
    listing["nftables"].as_array().into_iter().flatten()
}

/// Returns the family and the table of a chain or a rule. Returns `None` for Basalt's tables, and for the tables of
/// families that see no routed packets.
fn family_and_table(object: &Value) -> Option<(&str, &str)> {
    let family = object["family"].as_str()?;
    let table = object["table"].as_str()?;
    (!["bridge", "netdev", "arp"].contains(&family) && !table.starts_with("basalt_")).then_some((family, table))
}

/// Returns the best possible outcome for a packet in a chain. If it is uncertain whether a rule matches, both cases are
/// considered. `depth` is the number of levels of nested chains that may still be entered.
fn trace_packet(chains: &Chains, chain: &str, packet: &Packet<'_>, depth: u8) -> Outcome {
    let Some(depth) = depth.checked_sub(1) else { return Outcome::Undecided };
    let mut best_outcome = Outcome::Dropped;
    for rule in chains.get(chain).into_iter().flatten() {
        let Some((verdict, is_certain)) = packet.verdict(rule) else { continue };
        let outcome = match verdict {
            Verdict::Accept => Outcome::Accepted,
            Verdict::Drop => Outcome::Dropped,
            Verdict::Return => Outcome::Undecided,
            Verdict::Goto(target_chain) => trace_packet(chains, target_chain, packet, depth),
            Verdict::Jump(target_chain) => match trace_packet(chains, target_chain, packet, depth) {
                Outcome::Undecided => continue,
                final_outcome @ (Outcome::Dropped | Outcome::Accepted) => final_outcome,
            },
        };
        best_outcome = best_outcome.max(outcome);
        if is_certain || best_outcome == Outcome::Accepted {
            return best_outcome;
        }
    }
    best_outcome.max(Outcome::Undecided)
}
