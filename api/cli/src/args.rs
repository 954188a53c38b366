//! The command line: global options and a command.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser};

use crate::cmd::Command;
use crate::context::GlobalOptions;
use crate::output;

/// Command-line client for Basalt, a clustered hypervisor
#[derive(Debug, Parser)]
#[command(name = "basalt", version, max_term_width = 100, after_help = manual_hint())]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) selection: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

fn manual_hint() -> String {
    format!("Manual:\n  {}\n  https://MEMBER:8443/ui/manual/", basalt_types::manual::path("README.md"))
}

/// Hint for `--restricted`, an option of the LXD and Incus clients.
const RESTRICTED_HINT: &str = "`--projects NAME` restricts the client to these projects, and needs no other option";

/// Hints for commands of the LXD and Incus clients whose name, meaning or options differ in `basalt`. Each pair has the
/// first words of the command, and the hint.
const COMMAND_HINTS: &[(&str, &str)] = &[
    ("init", "`basalt create IMAGE [NAME]` creates an instance; `basalt init` creates a cluster"),
    ("snapshot", "`basalt snapshot create INSTANCE [NAME]` takes a snapshot"),
    ("restore", "`basalt snapshot restore INSTANCE NAME` restores an instance from a snapshot"),
    (
        "storage volume restore",
        "`basalt storage volume snapshot restore POOL VOLUME NAME` restores a volume from a snapshot",
    ),
    ("admin recover", "`basalt recover` finds volumes that the cluster does not know"),
    ("admin", "`basalt init` creates a cluster on this host, or joins one"),
    ("cluster enable", "`basalt init` creates a cluster; a single host is a cluster with one member"),
    ("trust add", RESTRICTED_HINT),
    ("trust add-certificate", RESTRICTED_HINT),
    ("config trust add", RESTRICTED_HINT),
    ("config trust add-certificate", RESTRICTED_HINT),
];

impl Cli {
    /// Parses the command line. If help was requested or parsing fails, prints the message and returns the exit code.
    pub(crate) fn read(program: &mut clap::Command, words: &[OsString]) -> Result<Self, ExitCode> {
        let parse_result = program.try_get_matches_from_mut(words).and_then(|matches| {
            let mut cli = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut Self::command()))?;
            // `selection` holds the global options, such as `--remote` and `--project`. `names_project` records whether
            // the project was given on the command line, as opposed to the environment.
            cli.selection.names_project = matches.value_source("project") == Some(ValueSource::CommandLine);
            if cli.selection.names_project
                && let Some(refusal) = crate::cluster_wide::project_option_error(&matches)
            {
                return Err(clap::Error::raw(ErrorKind::ArgumentConflict, refusal + "\n"));
            }
            Ok(cli)
        });
        parse_result.map_err(|mut error| {
            let is_unknown = [ErrorKind::InvalidSubcommand, ErrorKind::UnknownArgument].contains(&error.kind());
            let hint = if is_unknown { command_hint(words) } else { None };
            if hint.is_some() {
                // The hint replaces clap's suggestion, which is only a command with a similar name.
                error.remove(ContextKind::SuggestedSubcommand);
            }
            // Fails only when standard error is closed.
            let _ = error.print();
            if let Some(hint) = hint {
                output::eprint_line(format!("\nHint: {hint}"));
            }
            ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(u8::MAX))
        })
    }
}

fn command_hint(words: &[OsString]) -> Option<&'static str> {
    let names = words.iter().skip(1).map(|word| word.to_string_lossy()).filter(|word| !word.starts_with('-'));
    let line = names.collect::<Vec<_>>().join(" ") + " ";
    COMMAND_HINTS.iter().find(|(name, _)| line.starts_with(&format!("{name} "))).map(|(_, hint)| *hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn commands_of_lxd_and_incus_get_a_hint() {
        let hint = |line: &str| command_hint(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(hint("basalt -q snapshot c1 s1").is_some_and(|hint| hint.contains("snapshot create")));
        assert!(hint("basalt restore c1 s1").is_some_and(|hint| hint.contains("snapshot restore")));
        assert!(hint("basalt storage volume restore p v s").is_some_and(|hint| hint.contains("snapshot restore")));
        assert!(hint("basalt cluster enable node1").is_some_and(|hint| hint.contains("basalt init")));
        let restricted = hint("basalt config trust add-certificate c.pem --restricted --projects lab");
        assert!(restricted.is_some_and(|hint| hint.contains("--projects")));
        assert_eq!([hint("basalt list"), hint("basalt cluster"), hint("basalt cluster list")], [None; 3]);
    }

    #[test]
    fn options_of_the_executed_program_are_left_alone() {
        let cli =
            Cli::try_parse_from(["basalt", "exec", "c1", "--env", "A=b", "--", "ls", "-l", "--project", "x"]).unwrap();
        let Command::Exec(exec) = cli.command else { panic!("not exec") };
        assert_eq!(exec.command, ["ls", "-l", "--project", "x"]);
        assert_eq!(cli.selection.project, None);
        // The program's options are also passed on without the separator `--`.
        let cli = Cli::try_parse_from(["basalt", "exec", "c1", "ls", "-l"]).unwrap();
        let Command::Exec(exec) = cli.command else { panic!("not exec") };
        assert_eq!(exec.command, ["ls", "-l"]);
    }

    #[test]
    fn launch_parses_its_image_name_and_options() {
        let line = "basalt launch debian c1 -c limits.cpu=2 -d root,size=1GiB -p default -p web --target node2 --empty";
        assert!(Cli::try_parse_from(line.split(' ')).is_err(), "an empty instance has no image");
        let line = "basalt launch debian c1 -c limits.cpu=2 -d root,size=1GiB -p default -p web --target node2";
        let Command::Launch(create) = Cli::try_parse_from(line.split(' ')).unwrap().command else {
            panic!("not launch")
        };
        assert_eq!((create.image.as_deref(), create.name.as_deref()), (Some("debian"), Some("c1")));
        assert_eq!(create.profiles, ["default", "web"]);
    }

    #[test]
    fn wrong_usage_is_exit_code_2() {
        let error = Cli::try_parse_from(["basalt", "start"]).unwrap_err();
        assert_eq!(error.exit_code(), 2);
    }
}
