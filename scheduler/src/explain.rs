//! Explains to users why members cannot take a request.

use std::collections::BTreeMap;

use basalt_model::reason::{self, Problem};
use basalt_model::{InstanceName, MemberName};

use crate::Reason;

/// Returns the refusal of a request, with every member and its reason.
pub(crate) fn explain_refusal(name: &InstanceName, reasons: &[(MemberName, Reason)]) -> reason::Reason {
    let mut problems = group_by_reason(reasons);
    if problems.is_empty() {
        problems.push(Problem::other("the cluster has none"));
    }
    problems[0].text.insert_str(0, &format!("no member can take instance {name}: "));
    reason::Reason::Problems { problems, logged_on: None }
}

/// Lists members with their reasons; those with the same reason are listed together.
pub(crate) fn format_reasons(reasons: &[(MemberName, Reason)]) -> String {
    Problem::join(&group_by_reason(reasons))
}

/// Returns one problem for each distinct reason, which names the members that have that reason.
fn group_by_reason(reasons: &[(MemberName, Reason)]) -> Vec<Problem> {
    let mut group_indexes: BTreeMap<&Reason, usize> = BTreeMap::new();
    let mut groups: Vec<(&Reason, Vec<&str>)> = Vec::new();
    for (member, reason) in reasons {
        let index = *group_indexes.entry(reason).or_insert(groups.len());
        if index == groups.len() {
            groups.push((reason, Vec::new()));
        }
        groups[index].1.push(member.as_str());
    }
    groups.into_iter().map(|(reason, members)| reason.to_problem(&members.join(", "))).collect()
}

#[cfg(test)]
mod tests {
    use basalt_model::level::LEVEL_10;

    use super::*;

    #[test]
    fn members_with_the_same_reason_are_named_together() {
        let name = InstanceName::new("web").unwrap();
        let member = |name: &str| MemberName::new(name).unwrap();
        let shortage = Reason::Memory { free: 512 << 20, total: 2 << 30, needed: 3 << 29 };
        let reasons = [(member("n1"), Reason::Offline), (member("n2"), shortage), (member("n3"), Reason::Offline)];
        assert_eq!(
            explain_refusal(&name, &reasons).to_string(),
            "no member can take instance web: n1, n3: offline; n2: not enough memory: 512 MiB free of 2 GiB, 1.5 GiB needed"
        );
    }

    #[test]
    fn every_shortage_can_be_shown_without_its_figures() {
        let free = 1;
        let total = 2;
        let needed = 3;
        let disk = Reason::Disk { pool: basalt_model::PoolName::new("p").unwrap(), free, total, needed };
        let reasons = [
            Reason::Memory { free, total, needed },
            Reason::HugePages { free, total, needed },
            disk.clone(),
            Reason::VolumePool { volume: basalt_model::VolumeName::new("v").unwrap(), why: Box::new(disk) },
        ];
        let reasons = reasons.map(|reason| (MemberName::new("n").unwrap(), reason));
        let refusal = explain_refusal(&InstanceName::new("web").unwrap(), &reasons);
        assert_eq!(refusal.to_string().matches("3 B needed").count(), reasons.len());
        let expected = "no member can take instance web: n: not enough memory; \
            n: not enough huge pages (vm.nr_hugepages); n: not enough space in storage pool p; \
            n: cannot take storage volume v: not enough space in storage pool p";
        assert_eq!(refusal.text_without_capacity_figures(), expected);
        assert_eq!(refusal.for_level(LEVEL_10).text_without_capacity_figures(), expected);
    }
}
