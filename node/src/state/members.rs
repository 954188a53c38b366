//! Members in a restored state. Any of them may have been removed since the backup, and would be sent the cluster's state
//! and secrets as soon as the agent starts. So the administrator confirms them before the restore.

use anyhow::{Context, bail, ensure};
use basalt_model::command::MemberCommand;
use basalt_model::{ClusterState, Command, NodeId};

/// Removes the members other than `me` that are not among the `confirmed` names. Returns the line that names them, if there
/// are any.
///
/// # Errors
/// The state has other members and none is confirmed, or a name is unknown.
pub(super) fn remove_unconfirmed(state: &mut ClusterState, me: NodeId, confirmed: &[String]) -> anyhow::Result<String> {
    let names: Vec<String> = state.members.values().map(|member| member.name.to_string()).collect();
    let all = names.join(",");
    ensure!(
        names.len() == 1 || !confirmed.is_empty(),
        "the backup would trust members that were removed after it was taken. Repeat the command with \
         `--members {all}`, but leave out each member that was removed since, even if it has joined again"
    );
    if let Some(unknown) = confirmed.iter().find(|name| !names.contains(name)) {
        bail!("the backup has no member {unknown:?}, only {all}: leave it out, and rejoin it after the restore");
    }
    let mut removed = Vec::new();
    for member in state.members.values().cloned().collect::<Vec<_>>() {
        let name = member.name.to_string();
        if member.id != me && !confirmed.contains(&name) {
            let removal = Command::Member(MemberCommand::Remove { id: member.id, force: true });
            state.apply(&removal).with_context(|| format!("cannot remove member {name}"))?;
            removed.push(name);
        }
    }
    if removed.is_empty() {
        return Ok(String::new());
    }
    Ok(format!("\nRemoved members: {}. To use one of these hosts, rejoin it with a new token.", removed.join(", ")))
}
