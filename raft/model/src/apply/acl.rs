//! Applies the commands that create, change, rename and remove network access control lists.

use std::collections::BTreeMap;

use super::{Outcome, already_exists, check_generation, invalid, not_found};
use crate::acl::{Acl, Direction, Rule, Subject, parse_rule};
use crate::change::{Change, ProjectObject, Section};
use crate::command::{AclCommand, Expect};
use crate::level::LEVEL_9;
use crate::network::check::OVN_ONLY_REASON;
use crate::{AclKey, ClusterState, Generation, ProjectName, Rejected, keys};

impl Change for AclCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            AclCommand::Put { acl, expect } => put(state, acl, *expect),
            AclCommand::Rename { name, to } => {
                let Some(acl) = state.acls.get(name).cloned() else { return Err(not_found("network ACL", &name.name)) };
                let new_key = name.in_same_project(to.clone());
                if state.acls.contains_key(&new_key) {
                    return Err(already_exists("network ACL", to));
                }
                check_unused(state, name)?;
                if acl.subjects().contains(&Subject::Acl(acl.name.clone())) {
                    return Err(Rejected::Busy(format!("network ACL {} names itself in its rules", acl.name)));
                }
                state.acls.remove(name);
                state.acls.insert(new_key, Acl { name: to.clone(), generation: acl.generation.next(), ..acl });
                // No current configuration uses the ACL, but saved ones, such as those of snapshots, may name it.
                super::renamed::update_acl_references(state, name, to);
                Ok(())
            }
            AclCommand::Remove(name) => {
                if !state.acls.contains_key(name) {
                    return Err(not_found("network ACL", &name.name));
                }
                check_unused(state, name)?;
                state.acls.remove(name);
                Ok(())
            }
        }
    }

    /// Network ACLs exist from feature level 2.
    fn feature_level(&self) -> u32 {
        2
    }

    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>> {
        let to_object = |id: &AclKey| ProjectObject {
            section: Section::Networks,
            object_type: "network ACL",
            collection: "network-acls",
            name: id.name.to_string(),
            removal_command: Some(AclCommand::Remove(id.clone())),
        };
        state.acls.keys().filter(|id| id.project == *project).map(to_object).collect()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        for (id, acl) in state.acls.iter() {
            if *id != acl.id() {
                violations.push(format!("network ACL {} is kept under another name", acl.name));
            }
            if acl.ovn_number == 0 || acl.ovn_number > state.last_acl_number {
                violations.push(format!("network ACL {} has a number that was not given out", acl.name));
            }
            if let Err(why) = check(state, acl) {
                violations.push(format!("network ACL {} may not be as it is: {why}", acl.name));
            }
        }
    }
}

/// Creates or replaces an ACL. `expect` says whether the ACL must be absent or present, and optionally in which
/// generation. A new ACL gets the next serial number, which names it in the OVN northbound database.
fn put(state: &mut ClusterState, acl: &Acl, expect: Expect) -> Outcome {
    let id = acl.id();
    let old_acl = state.acls.get(&id);
    let (number, generation) = match (expect, old_acl) {
        (Expect::Absent, Some(_)) => return Err(already_exists("network ACL", &acl.name)),
        (Expect::Present(_), None) => return Err(not_found("network ACL", &acl.name)),
        (Expect::Absent, None) => (state.last_acl_number + 1, Generation(1)),
        (Expect::Present(expected_generation), Some(old_acl)) => {
            check_generation("network ACL", expected_generation, old_acl.generation)?;
            (old_acl.ovn_number, old_acl.generation.next())
        }
    };
    check(state, acl)?;
    // An ACL that an earlier release stored with a duplicate rule may keep it.
    if state.feature_level >= LEVEL_9
        && let Some((duplicate_position, original_position)) = find_duplicate_rule(acl)
        && old_acl.is_none_or(|old_acl| find_duplicate_rule(old_acl).is_none())
    {
        return Err(invalid(&duplicate_position, format!("is the same rule as {original_position}")));
    }
    if let Some(field) = acl.ovn_only_field()
        && let Some(bridge) = state.find_bridge_with_acl(&id)
    {
        let why = format!("the list is in use on network {bridge}, a bridge: {OVN_ONLY_REASON}");
        return Err(invalid(&field, why));
    }
    state.last_acl_number = state.last_acl_number.max(number);
    state.acls.insert(id, Acl { ovn_number: number, generation, ..acl.clone() });
    Ok(())
}

/// Returns the positions, such as `ingress[2]`, of the first duplicate rule and of the rule that it repeats.
fn find_duplicate_rule(acl: &Acl) -> Option<(String, String)> {
    let find_in_list = |list_name: &str, rules: &[Rule]| {
        let mut index_by_rule = BTreeMap::new();
        let (index, original_index) =
            rules.iter().enumerate().find_map(|(index, rule)| Some((index, index_by_rule.insert(rule, index)?)))?;
        Some((format!("{list_name}[{index}]"), format!("{list_name}[{original_index}]")))
    };
    find_in_list("ingress", &acl.ingress).or_else(|| find_in_list("egress", &acl.egress))
}

/// Checks that every rule is valid, and that the objects that it names exist.
fn check(state: &ClusterState, acl: &Acl) -> Outcome {
    state.check_has_own_networks(&acl.project, "network ACLs")?;
    if let Err(errors) = keys::validate(keys::acl::TABLE, &acl.config, state.feature_level)
        && let Some(first_error) = errors.into_iter().next()
    {
        return Err(invalid(&format!("config.{}", first_error.key), first_error.why));
    }
    let rules = acl.ingress.iter().enumerate().map(|(index, rule)| (Direction::Ingress, index, rule));
    let rules = rules.chain(acl.egress.iter().enumerate().map(|(index, rule)| (Direction::Egress, index, rule)));
    for (direction, index, rule) in rules {
        let list_name = match direction {
            Direction::Ingress => "ingress",
            Direction::Egress => "egress",
        };
        let parsed_rule =
            parse_rule(rule, direction).map_err(|e| invalid(&format!("{list_name}[{index}].{}", e.key), e.why))?;
        let sides = [("source", parsed_rule.sources), ("destination", parsed_rule.destinations)];
        for (side, subject) in
            sides.into_iter().flat_map(|(side, subjects)| subjects.into_iter().map(move |s| (side, s)))
        {
            check_subject_exists(state, acl, &subject)
                .map_err(|why| invalid(&format!("{list_name}[{index}].{side}"), why))?;
        }
    }
    Ok(())
}

/// Checks that the object exists to which `subject`, a source or destination of a rule, refers.
fn check_subject_exists(state: &ClusterState, acl: &Acl, subject: &Subject) -> Result<(), String> {
    let id = acl.id();
    match subject {
        Subject::Acl(name) if *name != acl.name && !state.acls.contains_key(&id.in_same_project(name.clone())) => {
            Err(format!("there is no network ACL {name}"))
        }
        Subject::Peer(network, peer)
            if !state
                .networks
                .get(&id.in_same_project(network.clone()))
                .is_some_and(|n| n.peers.contains_key(peer)) =>
        {
            Err(format!("network {network} has no peer {peer}"))
        }
        Subject::Set(name) if !state.address_sets.contains_key(&id.in_same_project(name.clone())) => {
            Err(format!("there is no network address set {name}"))
        }
        Subject::Set(_)
        | Subject::Acl(_)
        | Subject::Peer(..)
        | Subject::Net(_)
        | Subject::Range(..)
        | Subject::Internal
        | Subject::External => Ok(()),
    }
}

fn check_unused(state: &ClusterState, id: &AclKey) -> Outcome {
    match state.acl_user_urls(id).into_iter().next() {
        Some(user) => Err(Rejected::Busy(format!("network ACL {} is used by {user}", id.name))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::{Action, RuleState};
    use crate::command::ClusterCommand;
    use crate::{AclName, Command, testing};

    fn rule(source: &str) -> Rule {
        let none = String::new;
        Rule {
            action: Action::Allow,
            state: RuleState::Enabled,
            description: none(),
            source: source.into(),
            destination: none(),
            protocol: none(),
            source_port: none(),
            destination_port: none(),
            icmp_type: none(),
            icmp_code: none(),
        }
    }

    #[test]
    fn a_rule_is_listed_once() {
        let mut state = ClusterState::default();
        state.apply(&Command::Cluster(ClusterCommand::Init(Box::new(testing::init())))).unwrap();
        let one = rule("10.0.0.1");
        let other = rule("10.0.0.2");
        let twice =
            Acl { ingress: vec![one.clone(), other.clone(), one.clone()], ..Acl::new(AclName::new("web").unwrap()) };
        let once = Acl { ingress: vec![one.clone(), other], egress: vec![one], ..twice.clone() };
        let present = Expect::Present(None);

        state.feature_level = LEVEL_9;
        let refused = put(&mut state, &twice, Expect::Absent).unwrap_err().to_string();
        assert!(refused.contains("ingress[2]") && refused.contains("ingress[0]"), "{refused}");
        put(&mut state, &once, Expect::Absent).unwrap();
        assert!(put(&mut state, &twice, present).is_err());

        // Members of an earlier release accept a duplicate rule. An ACL that they stored can still be edited.
        state.feature_level = 2;
        put(&mut state, &twice, present).unwrap();
        state.feature_level = LEVEL_9;
        put(&mut state, &Acl { description: "for the web".into(), ..twice }, present).unwrap();
    }
}
