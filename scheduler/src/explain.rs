//! Explains to users why members cannot take a request.

use std::collections::BTreeMap;

use basalt_model::{InstanceName, MemberName};

use crate::Reason;

/// Returns the refusal of a request, with every member and its reason.
pub fn explain_refusal(name: &InstanceName, reasons: &[(MemberName, Reason)]) -> String {
    if reasons.is_empty() {
        format!("no member can take instance {name}: the cluster has none")
    } else {
        format!("no member can take instance {name}: {}", format_reasons(reasons))
    }
}

/// Removes the capacity figures of members from a message. This function parses text, because refusals are stored as
/// text.
pub fn remove_capacity_figures(message: &str) -> String {
    let find_figures = |part: &str| {
        let shortage_offset = part.find(": not enough ")? + 2;
        let colon_offset = part[shortage_offset..].find(": ")?;
        part.contains(" needed").then_some(shortage_offset + colon_offset)
    };
    message
        .split("; ")
        .map(|part| find_figures(part).map_or(part, |offset| &part[..offset]))
        .collect::<Vec<_>>()
        .join("; ")
}

/// Lists members with their reasons; those with the same reason are listed together.
pub(crate) fn format_reasons(reasons: &[(MemberName, Reason)]) -> String {
    let mut group_indexes: BTreeMap<&Reason, usize> = BTreeMap::new();
    let mut groups: Vec<(&Reason, Vec<&str>)> = Vec::new();
    for (member, reason) in reasons {
        let index = *group_indexes.entry(reason).or_insert(groups.len());
        if index == groups.len() {
            groups.push((reason, Vec::new()));
        }
        groups[index].1.push(member.as_str());
    }
    let texts: Vec<String> =
        groups.into_iter().map(|(reason, members)| format!("{}: {reason}", members.join(", "))).collect();
    texts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_with_the_same_reason_are_named_together() {
        let name = InstanceName::new("web").unwrap();
        let member = |n: &str| MemberName::new(n).unwrap();
        let short = Reason::Memory { free: 512 << 20, total: 2 << 30, needed: 3 << 29 };
        let reasons = [(member("n1"), Reason::Offline), (member("n2"), short), (member("n3"), Reason::Offline)];
        assert_eq!(
            explain_refusal(&name, &reasons),
            "no member can take instance web: n1, n3: offline; n2: not enough memory: 512 MiB free of 2 GiB, 1.5 GiB needed"
        );
    }

    #[test]
    fn every_shortage_can_be_shown_without_its_figures() {
        let free = 1;
        let total = 2;
        let needed = 3;
        let reasons = [
            Reason::Memory { free, total, needed },
            Reason::HugePages { free, total, needed },
            Reason::Disk { pool: basalt_model::PoolName::new("p").unwrap(), free, total, needed },
            Reason::Offline,
        ];
        assert_eq!(
            remove_capacity_figures(&format_reasons(&reasons.map(|reason| (MemberName::new("n").unwrap(), reason)))),
            "n: not enough memory; n: not enough huge pages (vm.nr_hugepages); n: not enough space in storage pool p; n: offline"
        );
    }
}
