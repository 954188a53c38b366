//! Shell completion of object names and configuration keys. Both are fetched from a member; the key tables list the
//! configuration keys of each kind of object.
//!
//! ```text
//!   Tab ──> shell function ──> BASALT_COMPLETE=bash basalt -- WORDS ──> candidates
//!                                                 │
//!                                                 └── GET /1.0/instances, /1.0/metadata/configuration, ...
//! ```
//!
//! If no member can be reached, no names or keys are offered, and no error is printed: the user is typing a command.

mod names;

use std::ffi::OsStr;
use std::time::Duration;

use basalt_client::{Client, Result};
use basalt_types::metadata::{Configuration, Key};
use clap::{Arg, Command, CommandFactory};
use clap_complete::engine::ValueCompleter;
use clap_complete::{ArgValueCompleter, CompletionCandidate};

use crate::args::Cli;
use crate::conf::{Conf, Environment};
use crate::reference::{self, INSTANCE_KEYS, ObjectKinds, keys};
use crate::target::{self, LastWord};

/// Longest wait for a member.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

const SERVER_KEYS: ObjectKinds = &["server"];
const DEVICE_KEYS: ObjectKinds = &[
    "device-disk",
    "device-gpu",
    "device-nic",
    "device-pci",
    "device-proxy",
    "device-tpm",
    "device-unix-char-block",
    "device-usb",
];

/// Commands that take configuration keys, directly or in their subcommands, and the kinds of objects that have those
/// keys. For other groups of commands, the kind follows from the name: `network address-set` takes the keys of
/// `network_address_set`.
const COMMANDS: &[(&str, ObjectKinds)] = &[
    ("config", SERVER_KEYS),
    ("config device", DEVICE_KEYS),
    ("copy", INSTANCE_KEYS),
    ("create", INSTANCE_KEYS),
    ("launch", INSTANCE_KEYS),
    ("move", INSTANCE_KEYS),
    ("network", &["network_bridge", "network_ovn", "network_physical"]),
    ("network peer", &[]),
    ("profile", INSTANCE_KEYS),
    ("profile device", DEVICE_KEYS),
];

/// The clap IDs of the arguments that take configuration keys.
const KEY_ARGUMENTS: [&str; 4] = ["config", "key", "pairs", "words"];

/// The command line with completion of names and configuration keys.
pub(crate) fn command() -> Command {
    let root_command_path = "";
    names::add_name_completion(Cli::command(), root_command_path).mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        add_key_completion(command, &name, None)
    })
}

/// Adds key completion to the command with the full name `path`, and to its subcommands. `parent_kinds` are the object
/// kinds of its parent command.
fn add_key_completion(command: Command, path: &str, parent_kinds: Option<&[String]>) -> Command {
    let listed_kinds =
        COMMANDS.iter().find(|(name, _)| *name == path).map(|(_, object_kinds)| to_strings(object_kinds));
    if command.has_subcommands() {
        let object_kinds = listed_kinds.unwrap_or_else(|| vec![path.replace([' ', '-'], "_")]);
        return command.mut_subcommands(|command| {
            let path = format!("{path} {}", command.get_name());
            add_key_completion(command, &path, Some(&object_kinds))
        });
    }
    let Some(object_kinds) =
        listed_kinds.or_else(|| parent_kinds.map(<[String]>::to_vec)).filter(|object_kinds| !object_kinds.is_empty())
    else {
        return command;
    };
    let name = command.get_name().to_owned();
    command.mut_args(|argument| {
        if KEY_ARGUMENTS.contains(&argument.get_id().as_str()) {
            let suffix = if takes_key_value_pairs(&argument) { "=" } else { "" };
            argument.add(ArgValueCompleter::new(KeyCompleter {
                object_kinds: object_kinds.clone(),
                command: name.clone(),
                suffix,
            }))
        } else {
            argument
        }
    })
}

fn to_strings(object_kinds: ObjectKinds) -> Vec<String> {
    object_kinds.iter().map(|kind| (*kind).to_owned()).collect()
}

fn takes_key_value_pairs(argument: &Arg) -> bool {
    argument.get_value_names().is_some_and(|names| names.iter().any(|name| name.ends_with("KEY=VALUE")))
}

/// Completes the configuration keys of some kinds of objects.
struct KeyCompleter {
    /// The kinds of objects whose keys are offered, such as `server` or `device-disk`.
    object_kinds: Vec<String>,
    /// Name of the command that takes the keys.
    command: String,
    /// `=` where a value follows.
    suffix: &'static str,
}

impl ValueCompleter for KeyCompleter {
    fn complete(&self, current_word: &OsStr) -> Vec<CompletionCandidate> {
        let words = typed_words();
        let earlier_words = &words[..words.len().saturating_sub(1)];
        // If an earlier word is a name of the form `REMOTE:NAME`, ask that remote for the keys.
        let remote = match target::classify_last_word(&Cli::command(), &words) {
            LastWord::NotAName(remote) => remote,
            LastWord::ObjectName => None,
        };
        match (query_cluster(earlier_words, remote.as_deref(), reference::read_key_tables), current_word.to_str()) {
            (Some(key_tables), Some(current_word)) => {
                let mut candidates = self.candidates(&key_tables, earlier_words, current_word);
                if self.object_kinds == SERVER_KEYS && self.is_first_argument(earlier_words) {
                    candidates.extend(names::complete_instances(current_word.as_ref()));
                }
                candidates
            }
            _ => Vec::new(),
        }
    }
}

impl KeyCompleter {
    /// Whether the word that follows `earlier_words` is the command's first positional argument.
    fn is_first_argument(&self, earlier_words: &[String]) -> bool {
        let mut words = earlier_words.iter().map(String::as_str).skip_while(|word| *word != self.command).skip(1);
        while let Some(word) = words.next() {
            match word {
                "--project" | "--remote" => {
                    words.next();
                }
                option if option.starts_with('-') => {}
                remote if remote.ends_with(':') => {}
                _ => return false,
            }
        }
        true
    }

    /// Returns the candidates for a word that begins with `prefix` and follows `earlier_words`.
    fn candidates(
        &self,
        key_tables: &Configuration,
        earlier_words: &[String],
        prefix: &str,
    ) -> Vec<CompletionCandidate> {
        // `config` takes keys of the server, or the name of an instance and its keys.
        let instance_kinds = to_strings(INSTANCE_KEYS);
        let offered_kinds = if self.object_kinds == SERVER_KEYS && !self.is_first_argument(earlier_words) {
            &instance_kinds
        } else {
            &self.object_kinds
        };
        // After a key, as in `KEY VALUE`, the current word is a value.
        if keys(key_tables, offered_kinds)
            .chain(keys(key_tables, &self.object_kinds))
            .any(|(name, _)| earlier_words.last() == Some(name))
        {
            return Vec::new();
        }
        let mut matching_keys: Vec<(&String, &Key)> = keys(key_tables, offered_kinds)
            .filter(|(name, _)| name.starts_with(prefix) && !name.contains('*'))
            .collect();
        matching_keys.sort_by_key(|(name, _)| *name);
        matching_keys.dedup_by_key(|(name, _)| *name);
        let to_candidate = |(name, key): (&String, &Key)| {
            let help = match key.condition.as_str() {
                "" => key.shortdesc.clone(),
                instance_type => format!("{} ({instance_type})", key.shortdesc),
            };
            CompletionCandidate::new(format!("{name}{}", self.suffix)).help(Some(help.into()))
        };
        matching_keys.into_iter().map(to_candidate).collect()
    }
}

/// Returns the words that the user has typed so far. The shell passes them after `--`.
fn typed_words() -> Vec<String> {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    words.skip_while(|word| word != "--").skip(1).collect()
}

/// The value of an option among the words: `--project lab` or `--project=lab`.
fn option_value<'a>(words: &'a [String], name: &str) -> Option<&'a str> {
    let index = words.iter().position(|word| word.split('=').next() == Some(name))?;
    words[index].split_once('=').map(|(_, value)| value).or_else(|| words.get(index + 1).map(String::as_str))
}

/// Runs `request` on `remote` and the project that the words name, or on the default ones. `None` on any failure.
fn query_cluster<T>(
    words: &[String],
    remote: Option<&str>,
    request: impl AsyncFnOnce(&Client) -> Result<T>,
) -> Option<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let read_variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let remote = remote.or_else(|| option_value(words, "--remote"));
    let remote = remote.map(str::to_owned).or_else(|| read_variable("BASALT_REMOTE"));
    let client = Conf::new(&Environment::read()).connect(remote.as_deref()).ok()?;
    let project = option_value(words, "--project").map(str::to_owned).or_else(|| read_variable("BASALT_PROJECT"));
    let client = if project.is_some() { client.in_project(project.as_deref()) } else { client };
    runtime.block_on(async { tokio::time::timeout(QUERY_TIMEOUT, request(&client)).await }).ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_names_a_command() {
        for (path, _) in COMMANDS {
            let mut command = &command();
            for name in path.split(' ') {
                command = command.find_subcommand(name).unwrap_or_else(|| panic!("there is no command {path}"));
            }
        }
    }

    #[test]
    fn keys_of_the_server_come_first_and_then_those_of_an_instance() {
        let all: Configuration = serde_json::from_value(serde_json::json!({"configs": {
            "server": {"common": {"keys": [{"cluster.max_voters": {}}]}},
            "instance": {"common": {"keys": [{"limits.cpu": {}}, {"limits.memory": {}}, {"user.*": {}}]}},
        }}))
        .unwrap();
        let keys = KeyCompleter { object_kinds: to_strings(SERVER_KEYS), command: "set".into(), suffix: "=" };
        let found = |before: &str, current: &str| {
            let before: Vec<String> = before.split(' ').map(str::to_owned).collect();
            let all = keys.candidates(&all, &before, current);
            all.iter().map(|c| c.get_value().to_string_lossy().into_owned()).collect::<Vec<_>>()
        };
        assert_eq!(found("config set", ""), ["cluster.max_voters="]);
        assert_eq!(found("config set --project lab", ""), ["cluster.max_voters="]);
        assert_eq!(found("--remote=r2 config set --project=lab prod:", ""), ["cluster.max_voters="]);
        assert_eq!(found("config set c1", "limits."), ["limits.cpu=", "limits.memory="]);
        assert_eq!(found("config set c1 -e", ""), ["limits.cpu=", "limits.memory="]);
        assert!(found("config set cluster.max_voters", "").is_empty());
        assert!(found("config set c1 limits.cpu", "").is_empty());
    }
}
