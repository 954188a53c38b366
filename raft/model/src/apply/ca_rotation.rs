//! Applies the commands that replace the cluster's certificate authority; see [`Rotation`].

use std::collections::BTreeMap;

use super::{Outcome, not_found};
use crate::ca_rotation::{Authority, Progress, Rotation, Stage};
use crate::{ClusterState, NodeId, Rejected};

pub(super) fn begin(state: &mut ClusterState, authority: &Authority) -> Outcome {
    if state.secrets.ca_rotation.is_some() {
        return Err(Rejected::Busy("the cluster's CA is already being replaced".into()));
    }
    state.secrets.ca_rotation =
        Some(Box::new(Rotation { new_authority: authority.clone(), member_progress: BTreeMap::new() }));
    Ok(())
}

pub(super) fn record_progress(state: &mut ClusterState, id: NodeId, progress: &Progress) -> Outcome {
    if !state.members.contains_key(&id) {
        return Err(not_found("member", id));
    }
    let Some(rotation) = &mut state.secrets.ca_rotation else {
        return Err(Rejected::Stale("the cluster's CA is not being replaced".into()));
    };
    let is_further_along = |recorded_progress: &Progress| {
        recorded_progress.fingerprint == progress.fingerprint && recorded_progress.stage > progress.stage
    };
    if !rotation.member_progress.get(&id).is_some_and(is_further_along) {
        rotation.member_progress.insert(id, progress.clone());
    }
    // `common_stage` is the stage that all members have reached. At `Retired`, the last stage, a member trusts only the
    // new CA.
    if rotation.common_stage(state.members.keys()) == Some(Stage::Retired) {
        finish(state);
    }
    Ok(())
}

fn finish(state: &mut ClusterState) {
    let Some(rotation) = state.secrets.ca_rotation.take() else { return };
    let Rotation { new_authority: authority, member_progress: members } = *rotation;
    for (id, progress) in members {
        if let Some(member) = state.members.get_mut(&id) {
            member.certificate_fingerprint = progress.fingerprint;
            member.certificate_pem = progress.certificate;
        }
    }
    state.secrets.ca_certificate = authority.certificate;
    state.secrets.ca_key = authority.key;
}

impl ClusterState {
    /// Refuses a new member during a CA rotation, because its certificate would be signed by the old CA.
    pub fn check_no_ca_rotation(&self) -> Outcome {
        match self.secrets.ca_rotation {
            Some(_) => Err(Rejected::Busy(
                "the cluster's CA is being replaced: join after `basalt cluster rotate-ca` has finished".into(),
            )),
            None => Ok(()),
        }
    }

    /// Whether a member presents this certificate. During a rotation, a member has two certificates.
    pub fn is_certificate_of(&self, id: NodeId, fingerprint: &str) -> bool {
        let Some(member) = self.members.get(&id) else { return false };
        let progress = self.secrets.ca_rotation.as_ref().and_then(|rotation| rotation.member_progress.get(&id));
        member.certificate_fingerprint.as_str() == fingerprint
            || progress.is_some_and(|progress| progress.fingerprint.as_str() == fingerprint)
    }

    /// Returns the member that presents this certificate.
    pub fn member_with_certificate(&self, fingerprint: &str) -> Option<NodeId> {
        self.members.keys().copied().find(|id| self.is_certificate_of(*id, fingerprint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn the_old_certificates_last_until_every_remaining_member_has_retired_the_old_ca() {
        let mut state = ClusterState::default();
        for id in [NodeId(1), NodeId(2)] {
            let member = testing::member(id, &format!("node{id}"));
            state
                .members
                .insert(id, crate::member::Member { certificate_fingerprint: testing::fingerprint("a"), ..member });
        }
        let authority = Authority { certificate: "new".into(), key: "key".into() };
        let progress = |stage| Progress { stage, fingerprint: testing::fingerprint("b"), certificate: "own".into() };
        let accepted = |state: &ClusterState| {
            ["a", "b"].map(|digit| state.is_certificate_of(NodeId(1), testing::fingerprint(digit).as_str()))
        };
        begin(&mut state, &authority).unwrap();
        assert!(begin(&mut state, &authority).is_err() && state.check_no_ca_rotation().is_err());
        assert_eq!(accepted(&state), [true, false]);

        record_progress(&mut state, NodeId(1), &progress(Stage::Retired)).unwrap();
        record_progress(&mut state, NodeId(1), &progress(Stage::Prepared)).unwrap();
        assert_eq!(state.secrets.ca_rotation.as_ref().unwrap().member_progress[&NodeId(1)].stage, Stage::Retired);
        assert_eq!(accepted(&state), [true, true]);

        state.members.remove(&NodeId(2));
        record_progress(&mut state, NodeId(1), &progress(Stage::Retired)).unwrap();
        assert_eq!(accepted(&state), [false, true]);
        assert_eq!(state.secrets.ca_certificate, "new");
        state.check_no_ca_rotation().unwrap();
    }
}
