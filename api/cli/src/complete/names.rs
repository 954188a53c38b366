//! Shell completion for the names of objects, which may have the form `REMOTE:NAME`.

use std::ffi::OsStr;

use basalt_client::{Client, Path, Result};
use clap::{Command, CommandFactory};
use clap_complete::engine::ValueCompleter;
use clap_complete::{ArgValueCompleter, CompletionCandidate, PathCompleter};
use serde_json::Value;

use crate::args::Cli;
use crate::conf::{Conf, Environment, LOCAL};
use crate::target::{self, LastWord};

const INSTANCES: &str = "instances";
const VOLUMES: &str = "storage-pools/{}/volumes/custom";
const IMAGES: &str = "images/aliases";
/// Pseudo-collection, not in the API: the remotes that are clusters.
const CLUSTERS: &str = "clusters";
/// Pseudo-collection, not in the API: all remotes, including image servers.
const REMOTES: &str = "remotes";

/// IDs of the arguments that name the same kind of object in every command, each with the API collection of that kind.
const ARGUMENT_COLLECTIONS: &[(&str, &str)] = &[
    ("backup_target", "backup-targets"),
    ("instance", INSTANCES),
    ("image", IMAGES),
    ("images", IMAGES),
    ("network", "networks"),
    ("profiles", "profiles"),
    ("project", "projects"),
    ("projects", "projects"),
    ("target_project", "projects"),
    ("storage", "storage-pools"),
    ("pool", "storage-pools"),
    ("volume", VOLUMES),
    ("target", "cluster/members"),
    ("destination_target", "cluster/members"),
    ("member", "cluster/members"),
    ("client", "certificates"),
    ("remote", CLUSTERS),
];

/// Commands, and the API collection of the objects that their positional arguments name. Each `{}` stands for a
/// preceding argument.
const COMMAND_COLLECTIONS: &[(&str, &str)] = &[
    ("backup target", "backup-targets"),
    ("backup", INSTANCES),
    ("cluster group", "cluster/groups"),
    ("cluster", "cluster/members"),
    ("config device", INSTANCES),
    ("file", INSTANCES),
    ("image alias", IMAGES),
    ("migration", INSTANCES),
    ("network acl", "network-acls"),
    ("network address-set", "network-address-sets"),
    ("network forward", "networks/{}/forwards"),
    ("network load-balancer", "networks/{}/load-balancers"),
    ("network peer", "networks/{}/peers"),
    ("network zone", "network-zones"),
    ("network attach", INSTANCES),
    ("network attach-profile", "profiles"),
    ("network detach", INSTANCES),
    ("network detach-profile", "profiles"),
    ("network", "networks"),
    ("profile", "profiles"),
    ("project", "projects"),
    ("remote", REMOTES),
    ("snapshot", "instances/{}/snapshots"),
    ("storage volume attach", INSTANCES),
    ("storage volume attach-profile", "profiles"),
    ("storage volume copy", "storage-pools"),
    ("storage volume detach", INSTANCES),
    ("storage volume detach-profile", "profiles"),
    ("storage volume move", "storage-pools"),
    ("storage volume snapshot", "storage-pools/{}/volumes/custom/{}/snapshots"),
    ("storage volume", VOLUMES),
    ("storage", "storage-pools"),
    ("console", INSTANCES),
    ("copy", INSTANCES),
    ("delete", INSTANCES),
    ("exec", INSTANCES),
    ("history", INSTANCES),
    ("info", INSTANCES),
    ("list", INSTANCES),
    ("move", INSTANCES),
    ("pause", INSTANCES),
    ("rebuild", INSTANCES),
    ("rename", INSTANCES),
    ("restart", INSTANCES),
    ("resume", INSTANCES),
    ("shell", INSTANCES),
    ("start", INSTANCES),
    ("stop", INSTANCES),
];
/// IDs of the positional arguments that name an object in the command's collection, as given by `COMMAND_COLLECTIONS`.
const COMMAND_OBJECT_ARGUMENTS: [&str; 13] = [
    "name",
    "names",
    "parent_name",
    "source",
    "filters",
    "zone",
    "group",
    "groups",
    "listen_address",
    "file",
    "files",
    "directory",
    "paths",
];

/// Commands that take the name of a new object.
const CREATING_COMMANDS: [&str; 4] = ["create", "token", "launch", "remote add"];

/// Adds name completion to the arguments of a command and of its subcommands. `command_path` is the command's full
/// name, such as `storage volume copy`.
pub(super) fn add_name_completion(command: Command, command_path: &str) -> Command {
    let is_guest_path = command_path.starts_with("file ");
    // `file create` is excluded, because its argument begins with the name of an existing instance.
    let creates_object = !is_guest_path && CREATING_COMMANDS.iter().any(|name| command_path.ends_with(*name));
    let command_collection = COMMAND_COLLECTIONS.iter().find(|(command_name, _)| {
        command_path == *command_name || command_path.starts_with(&format!("{command_name} "))
    });
    let command_collection = if creates_object { None } else { command_collection.map(|(_, collection)| *collection) };
    let command = command.mut_args(|argument| {
        let id = argument.get_id().as_str();
        let argument_collection =
            ARGUMENT_COLLECTIONS.iter().find(|(name, _)| *name == id).map(|(_, collection)| *collection);
        let is_path = id == "paths";
        // In device commands, `name` is a device, which is not in the collection.
        let is_device_name = command_path.contains(" device ") && id != "parent_name";
        let names_command_object =
            COMMAND_OBJECT_ARGUMENTS.contains(&id) && argument.is_positional() && !is_device_name;
        match argument_collection.or(if names_command_object { command_collection } else { None }) {
            Some(collection) => argument.add(ArgValueCompleter::new(NameCompleter {
                collection,
                is_guest_path,
                may_be_local_path: is_path,
            })),
            None => argument,
        }
    });
    command.mut_subcommands(|command| {
        let command_path = format!("{command_path} {}", command.get_name());
        add_name_completion(command, command_path.trim_start())
    })
}

/// Instances whose names begin with `prefix`.
pub(super) fn complete_instances(prefix: &OsStr) -> Vec<CompletionCandidate> {
    NameCompleter { collection: INSTANCES, is_guest_path: false, may_be_local_path: false }.complete(prefix)
}

/// Completes the names of a collection.
struct NameCompleter {
    collection: &'static str,
    /// Whether the argument is `INSTANCE/PATH`.
    is_guest_path: bool,
    /// Whether the argument may also be a path on this host.
    may_be_local_path: bool,
}

impl ValueCompleter for NameCompleter {
    fn complete(&self, current_word: &OsStr) -> Vec<CompletionCandidate> {
        let Some(typed_text) = current_word.to_str() else { return Vec::new() };
        let remotes = Conf::new(&Environment::read()).remotes().unwrap_or_default();
        if [CLUSTERS, REMOTES].contains(&self.collection) {
            let with_image_servers = self.collection == REMOTES;
            let remote_names = remotes.names(with_image_servers).into_iter();
            return remote_names.filter(|name| name.starts_with(typed_text)).map(CompletionCandidate::new).collect();
        }
        let words = super::typed_words();
        // The last word is the one being completed. `LastWord::ObjectName` means that it names the command's object,
        // and so may begin with `REMOTE:`. Any other word is `LastWord::NotAName`, which holds the remote that earlier
        // arguments have named, if any.
        let last_word = target::classify_last_word(&Cli::command(), &words);
        // A new instance may be made from an image of another cluster.
        let is_source_image = self.collection == IMAGES && last_word != LastWord::ObjectName;
        let allows_remote = is_source_image || last_word == LastWord::ObjectName;
        let typed_remote =
            target::split_remote(typed_text).filter(|(remote, _)| allows_remote && remotes.contains(remote));
        let (remote, name_prefix) = match (typed_remote, &last_word) {
            (Some((remote, rest)), _) => (Some(remote), rest),
            (None, LastWord::NotAName(Some(remote))) if !is_source_image => (Some(remote.as_str()), typed_text),
            (None, LastWord::NotAName(_) | LastWord::ObjectName) => (None, typed_text),
        };
        let mut names =
            super::query_cluster(&words, remote, async |client| self.read(client, &words).await).unwrap_or_default();
        names.retain(|name| name.starts_with(name_prefix));
        names.sort();
        let remote_prefix = &typed_text[..typed_text.len() - name_prefix.len()];
        let suffix = if self.is_guest_path { "/" } else { "" };
        let mut candidates: Vec<String> =
            names.into_iter().map(|name| format!("{remote_prefix}{name}{suffix}")).collect();
        if allows_remote && typed_remote.is_none() {
            let default_remote = remotes.default_remote.as_deref().unwrap_or(LOCAL);
            let with_image_servers = is_source_image;
            let other_remotes = remotes
                .names(with_image_servers)
                .into_iter()
                .filter(|name| *name != default_remote && name.starts_with(typed_text));
            candidates.extend(other_remotes.map(|name| format!("{name}:")));
        }
        let files = if self.may_be_local_path { PathCompleter::any().complete(current_word) } else { Vec::new() };
        candidates.into_iter().map(CompletionCandidate::new).chain(files).collect()
    }
}

impl NameCompleter {
    /// Fetches the names in the collection. The words before the last one in `words` replace its `{}` placeholders.
    async fn read(&self, client: &Client, words: &[String]) -> Result<Vec<String>> {
        let mut parts = self.collection.split("/{}/");
        let mut path = Path::of_collection(parts.next().unwrap_or_default());
        let subcollections: Vec<&str> = parts.collect();
        let earlier_words = &words[..words.len().saturating_sub(1)];
        let parents = &earlier_words[earlier_words.len().saturating_sub(subcollections.len())..];
        for (parent, subcollection) in parents.iter().map(String::as_str).zip(subcollections) {
            path = path.segment(target::split_remote(parent).map_or(parent, |(_, name)| name));
            path = subcollection.split('/').fold(path, Path::segment);
        }
        let objects: Vec<Value> = client.get(path.with_query("recursion", "1")).await?;
        let name_of = |object: &Value| {
            let keys = ["name", "server_name", "listen_address"];
            let name = keys.iter().find_map(|key| object.get(key)?.as_str())?;
            // The name of a volume snapshot is `VOLUME/SNAPSHOT`.
            let snapshot_name = if self.collection.ends_with("snapshots") { name.rsplit('/').next() } else { None };
            Some(snapshot_name.unwrap_or(name).to_owned())
        };
        Ok(objects.iter().filter_map(name_of).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_names_a_command() {
        for (path, _) in COMMAND_COLLECTIONS {
            let mut command = &Cli::command();
            for name in path.split(' ') {
                command = command.find_subcommand(name).unwrap_or_else(|| panic!("there is no command {path}"));
            }
        }
    }
}
