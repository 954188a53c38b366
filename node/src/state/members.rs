//! Removes unconfirmed members from a cluster state that is restored from a backup. The backup may list members that
//! were removed from the cluster after it was taken. Those would be sent the cluster's state and secrets as soon as the
//! agent starts. The administrator therefore confirms, by name, the members that still belong to the cluster.

use anyhow::{Context, bail, ensure};
use basalt_model::command::MemberCommand;
use basalt_model::{ClusterState, Command, NodeId};

/// Removes the members other than `local_member` that are not in `confirmed_names`. Returns a line that names the
/// removed members, if there are any.
///
/// # Errors
/// The state has other members and none is confirmed, or a name is unknown.
pub(super) fn remove_unconfirmed(
    state: &mut ClusterState,
    local_member: NodeId,
    confirmed_names: &[String],
) -> anyhow::Result<String> {
    let names: Vec<String> = state.members.values().map(|member| member.name.to_string()).collect();
    let name_list = names.join(",");
    ensure!(
        names.len() == 1 || !confirmed_names.is_empty(),
        "the backup would trust members that were removed after it was taken. Repeat the command with \
         `--members {name_list}`, but leave out each member that was removed since, even if it has joined again"
    );
    if let Some(unknown_name) = confirmed_names.iter().find(|name| !names.contains(name)) {
        bail!(
            "the backup has no member {unknown_name:?}, only {name_list}: leave it out, and rejoin it after the restore"
        );
    }
    let mut removed_names = Vec::new();
    for member in state.members.values().cloned().collect::<Vec<_>>() {
        let name = member.name.to_string();
        if member.id != local_member && !confirmed_names.contains(&name) {
            let removal = Command::Member(MemberCommand::Remove { id: member.id, force: true });
            state.apply(&removal).with_context(|| format!("cannot remove member {name}"))?;
            removed_names.push(name);
        }
    }
    if removed_names.is_empty() {
        return Ok(String::new());
    }
    Ok(format!(
        "\nRemoved members: {}. To use one of these hosts, rejoin it with a new token.",
        removed_names.join(", ")
    ))
}
