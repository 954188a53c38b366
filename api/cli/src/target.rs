//! Names of the form `REMOTE:NAME`, as the clients of LXD and Incus take them.
//!
//! ```text
//!   basalt start prod:web1        ──>  basalt --remote prod start web1
//!   basalt network list prod:     ──>  basalt --remote prod network list
//! ```
//!
//! The command line is rewritten in this way before it is parsed, so that every command understands such names. Only
//! copies and moves may have names in different clusters.

use std::collections::BTreeSet;
use std::ffi::OsString;

use anyhow::{Result, bail};
use clap::Command;

use crate::conf::{LOCAL, Remotes};

/// Which arguments of a command are names of objects in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NamePositions {
    /// The first argument. Any later names belong to the same cluster, and have no remote of their own.
    First,
    /// The second argument, which follows an image. With `--empty` there is no image, so it is the first argument.
    AfterImage,
    All,
    /// All but the last one, which is a local file.
    AllButLast,
    /// The last one, after local files.
    Last,
    /// The one before the last: a pool, between local files and a volume.
    LastButOne,
    /// No argument, or the command handles remotes itself.
    None,
}

/// The commands whose names are not in the default position, [`NamePositions::First`].
const NAME_POSITIONS: &[(&str, NamePositions)] = &[
    ("launch", NamePositions::AfterImage),
    ("create", NamePositions::AfterImage),
    ("rebuild", NamePositions::AfterImage),
    ("start", NamePositions::All),
    ("stop", NamePositions::All),
    ("restart", NamePositions::All),
    ("pause", NamePositions::All),
    ("resume", NamePositions::All),
    ("delete", NamePositions::All),
    ("copy", NamePositions::All),
    ("move", NamePositions::All),
    ("file push", NamePositions::Last),
    ("file pull", NamePositions::AllButLast),
    ("file delete", NamePositions::All),
    ("storage volume copy", NamePositions::All),
    ("storage volume move", NamePositions::All),
    ("storage volume file push", NamePositions::LastButOne),
    ("image copy", NamePositions::None),
    ("image delete", NamePositions::All),
    ("image import", NamePositions::None),
    ("image refresh", NamePositions::All),
    ("trust add-certificate", NamePositions::None),
    ("config trust add-certificate", NamePositions::None),
    ("cluster join", NamePositions::None),
    ("init", NamePositions::None),
    ("login", NamePositions::None),
];

/// The kind of the last word of an incomplete command line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LastWord {
    /// The name of an object, which may have a remote before it.
    ObjectName,
    /// Any other word. Holds the remote of the preceding names, if they have one.
    NotAName(Option<String>),
}

/// Splits `remote:rest`. Returns `None` if the text before the colon is not a valid name for a remote: the word is then
/// a URL, an address or a value.
pub(crate) fn split_remote(word: &str) -> Option<(&str, &str)> {
    let is_name = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    word.split_once(':').filter(|(remote, _)| is_name(remote))
}

/// Removes the remote from names on the command line, and returns it.
pub(crate) fn take_remote(
    program: &Command,
    command_line: &mut Vec<OsString>,
    remotes: impl FnOnce() -> Result<Remotes>,
) -> Result<Option<String>> {
    // The lossy conversion is harmless: names are valid UTF-8, and the other words of `command_line` are not replaced.
    let words: Vec<String> = command_line.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let (command_name, names) = find_object_names(program, &words);
    if names.iter().all(|index| split_remote(&words[*index]).is_none()) {
        return Ok(None);
    }
    let remotes = remotes()?;
    // An alias of an image may have a colon too, and so may a file to import.
    let allows_colons =
        command_name.starts_with("image ") && command_name != "image list" || command_name.starts_with("import");
    let is_remote = |(remote, name): &(&str, &str)| !allows_colons || name.is_empty() || remotes.contains(remote);
    let split_name = |word| split_remote(word).filter(is_remote);
    let named_remotes: BTreeSet<&str> = names.iter().filter_map(|index| Some(split_name(&words[*index])?.0)).collect();
    let Some(remote) = named_remotes.first().map(|remote| (*remote).to_owned()) else { return Ok(None) };
    if let Some(unknown_remote) = named_remotes.iter().find(|name| !remotes.contains(name)) {
        bail!("there is no remote {unknown_remote:?}: see `basalt remote list`");
    }
    // A name without a remote is in the default one.
    let default_remote = remotes.default_remote.as_deref().unwrap_or(LOCAL);
    let all_on_remote =
        names.iter().all(|index| split_name(&words[*index]).map_or(default_remote, |(remote, _)| remote) == remote);
    if !all_on_remote {
        match command_name.rsplit(' ').next() {
            // These commands handle names in different clusters themselves.
            Some("copy" | "move") => return Ok(None),
            _ => bail!("the names are in different clusters: run the command once for each of them"),
        }
    }
    for index in names.into_iter().rev() {
        match split_name(&words[index]) {
            Some((_, "")) => drop(command_line.remove(index)),
            Some((_, name)) => command_line[index] = name.into(),
            None => {}
        }
    }
    Ok(Some(remote))
}

/// Classifies the last word of an incomplete command line, for shell completion.
pub(crate) fn classify_last_word(program: &Command, words: &[String]) -> LastWord {
    let (command_name, positionals) = find_positionals(program, words);
    let positions = match name_positions(&command_name) {
        // More words may follow, so it is unknown which argument will be the last. Any argument may thus be a name.
        NamePositions::AllButLast | NamePositions::Last | NamePositions::LastButOne => NamePositions::All,
        other_positions @ (NamePositions::First
        | NamePositions::AfterImage
        | NamePositions::All
        | NamePositions::None) => other_positions,
    };
    let indexes = select_names(positions, &positionals, words);
    if indexes.last().is_some_and(|index| index + 1 == words.len()) {
        return LastWord::ObjectName;
    }
    LastWord::NotAName(indexes.iter().find_map(|index| Some(split_remote(&words[*index])?.0.to_owned())))
}

/// Returns the canonical name of the command, and the indexes of the words that are object names.
fn find_object_names(program: &Command, words: &[String]) -> (String, Vec<usize>) {
    let (command_name, positionals) = find_positionals(program, words);
    let names = select_names(name_positions(&command_name), &positionals, words);
    (command_name, names)
}

fn name_positions(command_name: &str) -> NamePositions {
    NAME_POSITIONS
        .iter()
        .find(|(command, _)| *command == command_name)
        .map_or(NamePositions::First, |(_, names)| *names)
}

/// Selects the object names among `positionals`, the indexes of the positional arguments.
fn select_names(positions: NamePositions, positionals: &[usize], words: &[String]) -> Vec<usize> {
    let name_indexes = match positions {
        NamePositions::First => positionals.get(..1),
        NamePositions::AfterImage if words.iter().any(|word| word == "--empty") => positionals.get(..1),
        NamePositions::AfterImage => positionals.get(1..2),
        NamePositions::All => Some(positionals),
        NamePositions::AllButLast => positionals.split_last().map(|(_, all_but_last)| all_but_last),
        NamePositions::Last => positionals.last_chunk::<1>().map(|last| &last[..]),
        NamePositions::LastButOne => {
            positionals.last_chunk::<2>().map(|[last_but_one, _]| std::slice::from_ref(last_but_one))
        }
        NamePositions::None => None,
    };
    name_indexes.unwrap_or_default().to_vec()
}

/// Returns the canonical name of the command, and the indexes of its positional arguments.
fn find_positionals(program: &Command, words: &[String]) -> (String, Vec<usize>) {
    let mut command = program;
    let mut subcommand_names = Vec::new();
    let mut arguments = Vec::new();
    let mut index = 1;
    while let Some(word) = words.get(index) {
        if word == "--" {
            arguments.extend(index + 1..words.len());
            break;
        }
        if word.starts_with('-') && word.len() > 1 {
            index += usize::from(takes_next_word(program, command, word));
        } else if arguments.is_empty()
            && let Some(subcommand) = command.find_subcommand(word)
        {
            command = subcommand;
            subcommand_names.push(subcommand.get_name());
        } else {
            arguments.push(index);
            // The rest is the program to run in a guest.
            if arguments.len() > 1 && command.get_arguments().any(clap::Arg::is_trailing_var_arg_set) {
                break;
            }
        }
        index += 1;
    }
    (subcommand_names.join(" "), arguments)
}

/// Whether the value of an option is the next word.
fn takes_next_word(program: &Command, command: &Command, word: &str) -> bool {
    let option_takes_value = |is_match: &dyn Fn(&clap::Arg) -> bool| {
        let mut arguments = command.get_arguments().chain(program.get_arguments());
        arguments.find(|argument| is_match(argument)).is_some_and(|argument| argument.get_action().takes_values())
    };
    if let Some(long_name) = word.strip_prefix("--") {
        return !long_name.contains('=') && option_takes_value(&|argument| argument.get_long() == Some(long_name));
    }
    // In `-qc KEY=VALUE` the first option with a value takes the rest of the word, or the next one.
    let mut letters = word.chars().skip(1);
    let letter_with_value =
        letters.find(|letter| option_takes_value(&|argument| argument.get_short() == Some(*letter)));
    letter_with_value.is_some() && letters.next().is_none()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;
    use crate::conf::Remote;

    /// Runs `take_remote` on a command line. Returns the remote and the rewritten line.
    fn rewrite(line: &str) -> Result<(Option<String>, String)> {
        let remote = Remote { address: "https://a".into(), fingerprint: String::new(), protocol: None, project: None };
        let known = ["prod", "lab"].map(|name| (name.to_owned(), remote.clone()));
        let remotes = Remotes { remotes: known.into(), ..Remotes::default() };
        let mut words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let remote = take_remote(&Cli::command(), &mut words, || Ok(remotes))?;
        Ok((remote, words.join(OsStr::new(" ")).into_string().unwrap()))
    }

    #[test]
    fn names_of_every_command_may_have_a_remote() {
        let cases = [
            ("basalt list prod:", "basalt list"),
            ("basalt -q ls prod:web -c n", "basalt -q ls web -c n"),
            ("basalt --project lab start prod:a prod:b", "basalt --project lab start a b"),
            ("basalt exec prod:c1 -- echo lab:x", "basalt exec c1 -- echo lab:x"),
            ("basalt exec prod:c1 echo lab:x", "basalt exec c1 echo lab:x"),
            ("basalt launch images:debian/12 prod:c1", "basalt launch images:debian/12 c1"),
            ("basalt create prod:c1 --empty", "basalt create c1 --empty"),
            ("basalt config set prod: cluster.max_voters=5", "basalt config set cluster.max_voters=5"),
            ("basalt config set prod:c1 user.a lab:b", "basalt config set c1 user.a lab:b"),
            ("basalt config device add prod:c1 eth1 nic", "basalt config device add c1 eth1 nic"),
            ("basalt network forward list -f csv prod:lan", "basalt network forward list -f csv lan"),
            ("basalt storage list prod:", "basalt storage list"),
            ("basalt storage volume show prod:fast data", "basalt storage volume show fast data"),
            ("basalt storage volume copy prod:fast/a prod:slow/b", "basalt storage volume copy fast/a slow/b"),
            ("basalt storage volume file push a:b prod:fast data", "basalt storage volume file push a:b fast data"),
            ("basalt file push a:b prod:c1/root/", "basalt file push a:b c1/root/"),
            ("basalt file pull prod:c1/etc/hosts a:b", "basalt file pull c1/etc/hosts a:b"),
            ("basalt copy prod:c1 prod:c2", "basalt copy c1 c2"),
            ("basalt info prod:", "basalt info"),
            ("basalt import prod: web-01:02.tar.gz", "basalt import web-01:02.tar.gz"),
            ("basalt import-vm prod: web:1.ova --plan", "basalt import-vm web:1.ova --plan"),
            ("basalt query prod:/1.0", "basalt query /1.0"),
            ("basalt image info prod:app:v1", "basalt image info app:v1"),
        ];
        for (line, expected) in cases {
            assert_eq!(rewrite(line).unwrap(), (Some("prod".into()), expected.to_owned()), "{line}");
        }
    }

    #[test]
    fn other_colons_are_left_alone() {
        let lines = [
            "basalt launch images:debian c1",
            "basalt config set user.a=prod:b",
            "basalt config set c1 user.a=prod:b",
            "basalt query /1.0/instances/prod:x",
            "basalt image copy images:debian prod:",
            "basalt image import https://example.org/x",
            "basalt image info app:v1",
            "basalt import web-01:02.tar.gz",
            "basalt import-vm web:1.ova",
            "basalt image delete prod app:v1",
            "basalt list -c n,user.a:A status=running",
            "basalt copy prod:c1 c2",
            "basalt storage volume copy prod:fast/a lab:fast/a",
            "basalt move prod:c1 lab:",
            "basalt network trace c1 fd00::1",
            "basalt list",
            "basalt",
        ];
        for line in lines {
            assert_eq!(rewrite(line).unwrap(), (None, line.to_owned()), "{line}");
        }
    }

    #[test]
    fn unknown_and_different_remotes_are_refused() {
        for (line, expected_text) in [
            ("basalt list nowhere:", "\"nowhere\""),
            ("basalt image list nowhere:", "\"nowhere\""),
            ("basalt image info nowhere:", "\"nowhere\""),
            ("basalt start prod:a lab:b", "different clusters"),
            ("basalt start prod:a b", "different clusters"),
            ("basalt start images:a prod:b", "different clusters"),
        ] {
            let error = rewrite(line).unwrap_err().to_string();
            assert!(error.contains(expected_text), "{line}: {error}");
        }
    }

    #[test]
    fn the_last_word_is_a_name_or_gets_the_remote_of_an_earlier_name() {
        let last =
            |line: &str| classify_last_word(&Cli::command(), &line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let names =
            ["basalt start ", "basalt -q stop prod:a w", "basalt launch images:debian pr", "basalt file pull c"];
        for line in names {
            assert_eq!(last(line), LastWord::ObjectName, "{line}");
        }
        assert_eq!(last("basalt network attach prod:lan c"), LastWord::NotAName(Some("prod".into())));
        assert_eq!(last("basalt config set prod: clu"), LastWord::NotAName(Some("prod".into())));
        for line in ["basalt launch ima", "basalt start --project l", "basalt network attach lan c"] {
            assert_eq!(last(line), LastWord::NotAName(None), "{line}");
        }
    }

    #[test]
    fn every_rule_names_a_command() {
        for (path, _) in NAME_POSITIONS {
            let mut command = &Cli::command();
            for name in path.split(' ') {
                command = command.find_subcommand(name).unwrap_or_else(|| panic!("there is no command {path}"));
            }
        }
    }
}
