//! Display names for the ports, datapaths and ACL rules in a packet trace.

use std::collections::BTreeMap;

use crate::nb::{Rows, Table, Value};
use crate::ovsdb::value::Datum;
use crate::topology::LogicalTopology;

/// Added by northd to the priority of an ACL.
const ACL_PRIORITY_OFFSET: i64 = 1000;

/// The names for one trace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    /// Maps the OVN name of each logical port to a display name, like `eth0 of c1`.
    pub ports: BTreeMap<String, String>,
    /// Maps the OVN name of each logical switch and router to a display name.
    datapaths: BTreeMap<String, String>,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    /// The priority of the logical flows that northd generates from the rule.
    priority: i64,
    /// The `match` column of the rule's ACL row.
    condition: String,
    name: String,
}

impl Names {
    /// Derives names from the network configuration `facts` and its northbound rows. The caller fills in `ports`,
    /// because it knows which ports the user may see.
    pub fn new(facts: &LogicalTopology, rows: &Rows) -> Self {
        let mut datapaths = BTreeMap::new();
        for net in &facts.networks {
            // A network has a logical router (`lr`), a switch for its guests (`ls-int`), and a switch that connects the
            // router to the uplink (`ls-ext`).
            let prefix = net.row_name_prefix();
            let name = &net.name;
            datapaths.insert(format!("{prefix}-lr"), format!("router of {name}"));
            datapaths.insert(format!("{prefix}-ls-int"), format!("switch of {name}"));
            datapaths.insert(format!("{prefix}-ls-ext"), format!("outer switch of {name}"));
        }
        let rules = rows.iter().filter(|(id, _)| id.table == Table::Acl);
        let rules = rules.filter_map(|(id, row)| {
            let column_value = |column: &str| match row.value(column) {
                Some(Value::Plain(datum)) => Some(datum),
                Some(Value::Refs(_)) | None => None,
            };
            let priority = column_value("priority").and_then(Datum::as_integer)? + ACL_PRIORITY_OFFSET;
            let condition = column_value("match").and_then(Datum::as_str)?.to_owned();
            Some(Rule { priority, condition, name: rule_name(facts, &id.key)? })
        });
        let mut rules: Vec<Rule> = rules.collect();
        // A flow's condition may contain the conditions of several rules. The flow comes from the rule with the longest
        // condition, so `rule` must try that rule first.
        rules.sort_by_key(|rule| std::cmp::Reverse(rule.condition.len()));
        Names { ports: BTreeMap::new(), datapaths, rules }
    }

    /// The display name of a logical port, or else its name in OVN.
    pub fn port(&self, port: &str) -> String {
        self.ports.get(port).cloned().unwrap_or_else(|| port.to_owned())
    }

    /// The display name of a datapath, or else its name in OVN.
    pub fn datapath(&self, datapath: &str) -> String {
        self.datapaths.get(datapath).cloned().unwrap_or_else(|| datapath.to_owned())
    }

    /// The display name of the rule from which the logical flow with this priority and condition was generated.
    pub(super) fn rule(&self, priority: i64, condition: &str) -> Option<&str> {
        let matches_flow = |rule: &&Rule| rule.priority == priority && condition.contains(&rule.condition);
        self.rules.iter().find(matches_flow).map(|rule| rule.name.as_str())
    }
}

/// Derives the display name of a rule from the key by which Basalt identifies its row. The keys have these forms, where
/// `N` is the number of the network:
///
/// ```text
///  netN/acl/LIST_NUMBER/DIRECTION/INDEX           a rule of a user's access control list
///  netN/acl-default/INSTANCE_ID/DEVICE/DIRECTION  the default action of an interface
///  netN/acl-baseline/LABEL/DIRECTION              traffic that is always allowed
///  netN/isolated/rule                             port isolation
/// ```
fn rule_name(facts: &LogicalTopology, key: &str) -> Option<String> {
    let mut parts = key.split('/').skip(1);
    match (parts.next()?, parts.next()?, parts.next()) {
        ("acl", number, Some(direction)) => {
            let number: u32 = number.parse().ok()?;
            let list = facts.access_lists.values().find(|list| list.number == number)?;
            Some(format!("ACL {}, {direction} rule {}", list.name, parts.next()?))
        }
        ("acl-default", _, Some(_)) => {
            let direction = parts.next()?;
            Some(format!("no rule matches; the default is security.acls.default.{direction}.action"))
        }
        ("acl-baseline", label, _) => Some(format!("always allowed ({label})")),
        ("isolated", ..) => Some("security.port_isolation of both interfaces".into()),
        _ => None,
    }
}
