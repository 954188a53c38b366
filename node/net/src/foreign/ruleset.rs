//! The rules of a host, except ours.

use std::collections::BTreeMap;

use serde_json::Value;

use super::packet::{Packet, Verdict};

/// Deepest nesting of chains that the kernel allows.
const DEPTH: u8 = 16;

/// Chains of one table, with their rules.
type Chains = BTreeMap<String, Vec<Vec<Value>>>;

/// Rules by table and chain. A table's name includes its family.
#[derive(Debug, Default)]
pub(super) struct Ruleset {
    tables: BTreeMap<String, Chains>,
    bases: Vec<Base>,
}

/// A chain that the kernel calls.
#[derive(Debug)]
struct Base {
    table: String,
    chain: String,
    hook: String,
    /// Whether it drops packets that no rule decides about.
    drops: bool,
}

/// What becomes of a packet in a chain, the best last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Dropped,
    Undecided,
    Accepted,
}

impl Ruleset {
    /// Adds a listing in nft's JSON format.
    pub(super) fn add(&mut self, listing: &Value) {
        for object in objects(listing) {
            let chain = &object["chain"];
            let rule = &object["rule"];
            if let (Some((family, table)), Some(name)) = (place(chain), chain["name"].as_str()) {
                let table = format!("{family} {table}");
                if let Some(hook) = chain["hook"].as_str() {
                    let hook = hook.to_owned();
                    let drops = chain["policy"] == "drop";
                    let chain = name.to_owned();
                    self.bases.push(Base { table: table.clone(), chain, hook, drops });
                }
                self.tables.entry(table).or_default().entry(name.to_owned()).or_default();
            }
            if let (Some((family, table)), Some(name)) = (place(rule), rule["chain"].as_str()) {
                let statements = rule["expr"].as_array().cloned().unwrap_or_default();
                let chains = self.tables.entry(format!("{family} {table}")).or_default();
                chains.entry(name.to_owned()).or_default().push(statements);
            }
        }
    }

    /// Returns the tables that drop a packet for certain.
    pub(super) fn dropping(&self, packet: &Packet<'_>) -> impl Iterator<Item = &str> {
        let hook = if packet.to.is_some() { "forward" } else { "input" };
        let ipv4 = packet.ipv4;
        let sees = move |table: &str| {
            if ipv4 { !table.starts_with("ip6") } else { table.starts_with("ip6") || table.starts_with("inet") }
        };
        let concerned = self.bases.iter().filter(move |base| base.hook == hook && sees(&base.table));
        concerned.filter(move |base| self.drops(base, packet)).map(|base| base.table.as_str())
    }

    /// Whether the table has a chain whose name starts with `start`.
    pub(super) fn has_chain(&self, table: &str, start: &str) -> bool {
        self.tables.get(table).is_some_and(|chains| chains.keys().any(|name| name.starts_with(start)))
    }

    fn drops(&self, base: &Base, packet: &Packet<'_>) -> bool {
        let fate = self.tables.get(&base.table).map(|chains| walk(chains, &base.chain, packet, DEPTH));
        match fate {
            Some(Fate::Dropped) => true,
            Some(Fate::Accepted) => false,
            Some(Fate::Undecided) | None => base.drops,
        }
    }
}

/// Returns the tables of others that filter packets for this host or routed ones, by family and name, and whether each
/// has only the chains that iptables makes for that.
pub(super) fn filtering(chains: &Value) -> BTreeMap<(&str, &str), bool> {
    let mut found = BTreeMap::new();
    for chain in objects(chains).map(|object| &object["chain"]) {
        let (Some(table), Some(hook)) = (place(chain), chain["hook"].as_str()) else { continue };
        if chain["type"] == "filter" && ["input", "forward"].contains(&hook) {
            let usual = chain["name"] == hook.to_uppercase();
            *found.entry(table).or_insert(true) &= usual;
        }
    }
    found
}

fn objects(listing: &Value) -> impl Iterator<Item = &Value> {
    listing["nftables"].as_array().into_iter().flatten()
}

/// Returns the family and the table of a chain or a rule; `None` for ours, and for those that see no routed packets.
fn place(object: &Value) -> Option<(&str, &str)> {
    let family = object["family"].as_str()?;
    let table = object["table"].as_str()?;
    (!["bridge", "netdev", "arp"].contains(&family) && !table.starts_with("basalt_")).then_some((family, table))
}

/// Returns the best that can become of a packet in a chain: if it is uncertain whether a rule applies, both are
/// possible.
fn walk(chains: &Chains, chain: &str, packet: &Packet<'_>, depth: u8) -> Fate {
    let Some(depth) = depth.checked_sub(1) else { return Fate::Undecided };
    let mut best = Fate::Dropped;
    for rule in chains.get(chain).into_iter().flatten() {
        let Some((verdict, certain)) = packet.verdict(rule) else { continue };
        let fate = match verdict {
            Verdict::Accept => Fate::Accepted,
            Verdict::Drop => Fate::Dropped,
            Verdict::Return => Fate::Undecided,
            Verdict::Goto(other) => walk(chains, other, packet, depth),
            Verdict::Jump(other) => match walk(chains, other, packet, depth) {
                Fate::Undecided => continue,
                decided @ (Fate::Dropped | Fate::Accepted) => decided,
            },
        };
        best = best.max(fate);
        if certain || best == Fate::Accepted {
            return best;
        }
    }
    best.max(Fate::Undecided)
}
