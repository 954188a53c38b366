//! Commands that act on the whole cluster. They refuse `--project`, which would seem to limit them.

use clap::ArgMatches;

const USE_GROUP_ADVICE: &str = "an identity has the rights of its groups, so create one with `basalt auth group create GROUP \
                         --role ROLE --project PROJECT`, and name that group";
const OMIT_OPTION_ADVICE: &str = "it affects the whole cluster, so omit the option";

/// The first words of each cluster-wide command, and the advice that its error message gives.
const COMMANDS: &[(&str, &str)] = &[
    ("auth identity create", USE_GROUP_ADVICE),
    ("auth identity group add", USE_GROUP_ADVICE),
    ("auth identity-provider-group create", USE_GROUP_ADVICE),
    ("auth identity-provider-group group add", USE_GROUP_ADVICE),
    ("auth token create", USE_GROUP_ADVICE),
    ("auth user create", USE_GROUP_ADVICE),
    ("web", "its link has all of your rights, so invite a user with `basalt auth user create` instead"),
    ("auth group delete", OMIT_OPTION_ADVICE),
    ("auth group edit", OMIT_OPTION_ADVICE),
    ("auth group rename", OMIT_OPTION_ADVICE),
    ("auth identity", OMIT_OPTION_ADVICE),
    ("auth identity-provider-group", OMIT_OPTION_ADVICE),
    ("auth login", OMIT_OPTION_ADVICE),
    ("auth token", OMIT_OPTION_ADVICE),
    ("auth user", OMIT_OPTION_ADVICE),
    ("backup target", OMIT_OPTION_ADVICE),
    ("cluster", OMIT_OPTION_ADVICE),
    ("config trust edit", OMIT_OPTION_ADVICE),
    ("config trust remove", OMIT_OPTION_ADVICE),
    ("config trust revoke-token", OMIT_OPTION_ADVICE),
    ("init", OMIT_OPTION_ADVICE),
    ("recover", OMIT_OPTION_ADVICE),
    ("storage create", OMIT_OPTION_ADVICE),
    ("storage delete", OMIT_OPTION_ADVICE),
    ("storage edit", OMIT_OPTION_ADVICE),
    ("storage set", OMIT_OPTION_ADVICE),
    ("storage unset", OMIT_OPTION_ADVICE),
    ("trust edit", OMIT_OPTION_ADVICE),
    ("trust remove", OMIT_OPTION_ADVICE),
    ("trust revoke-token", OMIT_OPTION_ADVICE),
];

/// The last words of read-only commands. They accept `--project`, because their result is the same in every project.
const READ_ONLY_VERBS: [&str; 5] = ["get", "info", "list", "list-tokens", "show"];

/// Returns the error message for `--project`, if the command would ignore the option.
pub(crate) fn project_option_error(matches: &ArgMatches) -> Option<String> {
    let commands = std::iter::successors(matches.subcommand(), |(_, submatches)| submatches.subcommand());
    let words: Vec<&str> = commands.map(|(name, _)| name).collect();
    error_for_command(&words)
}

fn error_for_command(words: &[&str]) -> Option<String> {
    if READ_ONLY_VERBS.contains(words.last()?) {
        return None;
    }
    let line = words.join(" ");
    let (_, advice) = COMMANDS.iter().find(|(prefix, _)| begins_with(&line, prefix))?;
    Some(format!("--project does not limit `basalt {line}`: {advice}"))
}

fn begins_with(line: &str, prefix: &str) -> bool {
    format!("{line} ").starts_with(&format!("{prefix} "))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    /// The first words of commands that act in the project, or that check the option themselves.
    const USE_THE_PROJECT: &str = "audit, auth group create, auth group permission, backup delete, backup file, \
        backup restore, backup run, backup verify, config device, config edit, config metadata, config set, \
        config template, config trust add-certificate, config trust token, config unset, console, copy, create, \
        delete, exec, export, file, history, image, import, import-vm, launch, migration, monitor, move, network, \
        pause, profile, publish, query, rebuild, rename, restart, resume, shell, snapshot, start, stop, \
        storage volume, top, trust add-certificate, trust token, watch";
    /// The first words of commands that concern only the client, or that take a project name or an object's id as an
    /// argument.
    const NEED_NO_PROJECT: &str =
        "backup key, completion, doctor, login, logout, manpage, operation, project, remote, version, warning";

    fn command_lines(command: &clap::Command) -> Vec<String> {
        let mut lines = Vec::new();
        for subcommand in command.get_subcommands() {
            let name = subcommand.get_name();
            if subcommand.has_subcommands() {
                lines.extend(command_lines(subcommand).iter().map(|rest| format!("{name} {rest}")));
            } else {
                lines.push(name.to_owned());
            }
        }
        lines
    }

    #[test]
    fn no_command_ignores_the_project_unnoticed() {
        let lines = command_lines(&Cli::command());
        let accepting: Vec<&str> = USE_THE_PROJECT.split(", ").chain(NEED_NO_PROJECT.split(", ")).collect();
        let is_wrong = |line: &&String| {
            let words: Vec<&str> = line.split(' ').collect();
            let reads = words.last().is_some_and(|word| READ_ONLY_VERBS.contains(word));
            let accepts = reads || accepting.iter().any(|start| begins_with(line, start));
            accepts == error_for_command(&words).is_some()
        };
        let wrong: Vec<&String> = lines.iter().filter(is_wrong).collect();
        assert!(wrong.is_empty(), "each must either use --project or refuse it: {wrong:?}");
        let listed = COMMANDS.iter().map(|(start, _)| *start).chain(accepting);
        let unknown: Vec<&str> = listed.filter(|start| !lines.iter().any(|line| begins_with(line, start))).collect();
        assert!(unknown.is_empty(), "these commands do not exist: {unknown:?}");
    }
}
