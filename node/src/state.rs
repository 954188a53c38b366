//! Disaster recovery operations on a member's copy of the replicated state.
//!
//! ```text
//!   recover_majority   this member's copy ------------------------------> the only voter
//!   save               this member's copy --> file
//!   restore                                   file --without volumes--> the only voter --> `crate::recover`
//! ```
//! A `Replica` is a member's identity together with its copy of the state. A backup, in this module, is a file that
//! holds a `Replica`.
//!
//! **Invariants.** `recover_majority` and `restore` refuse to act while a majority of the voters still responds. A
//! restored state has no instances and no volumes, because the contents of the pools are newer than any backup. The
//! volumes in the pools are safe until `crate::recover` finds them again, because an agent never touches volumes that
//! its cluster does not know.
//!
//! **Failure.** Each of the three operations can be repeated after a crash.

mod credentials;
mod file;
// Drops all instances and volumes from a restored state.
mod forget;
// Withdraws the access that needs no stored credential, such as public images.
mod grants;
mod members;

use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use basalt_model::level::LEVEL_9;
use basalt_model::member::Member;
use basalt_raft::{NodeIdentity, Options, Replica};
use basalt_runtime::HostRunner;
use basalt_storage::StorageHost;

use file::Backup;

/// How long another voter has to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes this member the only voter, and returns a message for the operator. The caller has locked the state directory.
pub(crate) fn recover_majority(options: &Options) -> anyhow::Result<String> {
    let replica = read_replica(options)?;
    let member_name = local_member_record(&replica)?.name.clone();
    let advice = other_members_advice(&replica);
    if replica.voters.iter().eq([&replica.identity.node_id]) {
        return Ok(format!("{member_name} is already the only voter: nothing was changed.\nStart basaltd.{advice}"));
    }
    let reachable_voters = running_voters(&replica);
    let vote_count = reachable_voters.len() + usize::from(replica.voters.contains(&replica.identity.node_id));
    ensure!(
        vote_count * 2 <= replica.voters.len(),
        "the majority is not lost, as these voters respond: {}. Start basaltd as usual. If they have lost their \
         state, stop basaltd on them and retry",
        reachable_voters.join(", ")
    );
    let position = log_position_text(&replica);
    replica.take_over_cluster(options)?;
    Ok(format!("{member_name} is now the only voter, with the state up to {position}.\nStart basaltd.{advice}"))
}

/// Writes a backup, and returns a message for the operator. The agent may be running.
pub(crate) fn save(state_dir: &Path, options: &Options, path: &Path) -> anyhow::Result<String> {
    let replica = read_replica(options)?;
    let message =
        format!("Saved the state of {} up to {}", local_member_record(&replica)?.name, log_position_text(&replica));
    // Below feature level 9, restoring the backup would lose data: volumes do not carry the records from which they are
    // recovered, and agents remove volumes that the cluster does not know.
    ensure!(
        replica.state.feature_level >= LEVEL_9,
        "some members run an earlier release, with which a backup could not be restored: upgrade them first"
    );
    // The member name under which this host's pools were created.
    let storage_member_name = StorageHost::open(state_dir, Arc::new(HostRunner))?.member_name;
    Backup { replica, storage_member_name }.write(path).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(format!("{message} to {}. The file contains the cluster's private keys.", path.display()))
}

/// Restores this host as the member in a backup, and returns a message for the operator. The caller has locked the
/// state directory. Of the other members, only those named in `confirmed_members` remain.
pub(crate) fn restore(
    state_dir: &Path,
    options: &Options,
    path: &Path,
    confirmed_members: &[String],
) -> anyhow::Result<String> {
    ensure!(
        NodeIdentity::load(&options.identity_dir)?.is_none(),
        "{} has the state of a cluster. To replace it, move its `raft` and `identity` directories elsewhere, and \
         keep the rest",
        state_dir.display()
    );
    let backup = Backup::read(path).with_context(|| format!("cannot restore {}", path.display()))?;
    let Backup { mut replica, storage_member_name } = backup;
    let reachable_voters = running_voters(&replica);
    ensure!(
        reachable_voters.len() * 2 <= replica.voters.len(),
        "the backup would replace the state of a running cluster, as these voters respond: {}. Rejoin this host \
         to it. If they have lost their state, stop basaltd on them and retry",
        reachable_voters.join(", ")
    );
    let mut message = format!(
        "This host is {} again, and the only voter, with the state up to {}.\nStart basaltd, then run `basalt \
         recover` to recover instances and storage volumes from the pools. The cluster had {} instance(s) and {} \
         volume(s) at that time.\nAll other changes since the backup are reverted. Members keep the files of newer \
         images in `images/forgotten`.",
        local_member_record(&replica)?.name,
        log_position_text(&replica),
        replica.state.instances.len(),
        replica.state.volumes.len(),
    );
    forget::drop_instances_and_volumes(&mut replica.state);
    message.push_str(&members::remove_unconfirmed(&mut replica.state, replica.identity.node_id, confirmed_members)?);
    message.push_str(&other_members_advice(&replica));
    let disabled_identities = credentials::disable_all_identities(&mut replica.state, basalt_port::clock::now());
    message.push_str(&credentials::enabling_advice(&disabled_identities));
    message.push_str(&grants::withdraw(&mut replica.state));
    StorageHost::restore_member_name(state_dir, &storage_member_name)?;
    replica.restore(options)?;
    Ok(message)
}

fn read_replica(options: &Options) -> anyhow::Result<Replica> {
    Replica::read(options)?.context("this host is not a member of a cluster")
}

fn local_member_record(replica: &Replica) -> anyhow::Result<&Member> {
    let local_member = replica.identity.node_id;
    match replica.state.members.get(&local_member) {
        Some(member) => Ok(member),
        // Ids are assigned in ascending order, so this id was in use once.
        None if local_member.0 < replica.state.next_node_id => {
            bail!("this member was removed from its cluster: use another one")
        }
        None => bail!("this member has not received the state of its cluster yet: use another one"),
    }
}

fn log_position_text(replica: &Replica) -> String {
    format!("entry {} of term {}", replica.index, replica.term)
}

/// Returns the names of the other voters whose cluster port is open.
fn running_voters(replica: &Replica) -> Vec<String> {
    let accepts_connection = |member: &&Member| {
        let mut addresses = member.announced.cluster_address.to_socket_addrs().into_iter().flatten();
        addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
    };
    let other_voters = replica.voters.iter().filter(|id| **id != replica.identity.node_id);
    other_voters
        .filter_map(|id| replica.state.members.get(id))
        .filter(accepts_connection)
        .map(|m| m.name.to_string())
        .collect()
}

/// Returns the lines that say what to do about the other members, if there are any.
fn other_members_advice(replica: &Replica) -> String {
    let other_members = replica.state.members.values().filter(|member| member.id != replica.identity.node_id);
    let names: Vec<&str> = other_members.map(|member| member.name.as_str()).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(
        "\nOther members: {}. Those that still have their state follow this one by themselves: do not repeat this there.\n\
         Keep each lost one off, and remove it with `basalt cluster remove --force NAME`. If others have standby copies of \
         its instances, run `basalt cluster fence NAME --confirm` before.",
        names.join(", ")
    )
}
