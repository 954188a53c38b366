//! Commands that act on the whole cluster. They refuse `--project`, which would seem to limit them.

use clap::ArgMatches;

const USE_GROUP: &str = "an identity has the rights of its groups, so create one with `basalt auth group create GROUP \
                         --role ROLE --project PROJECT`, and name that group";
const OMIT: &str = "it affects the whole cluster, so omit the option";

/// The first words of such commands, and the next step.
const COMMANDS: &[(&str, &str)] = &[
    ("auth identity create", USE_GROUP),
    ("auth identity group add", USE_GROUP),
    ("auth identity-provider-group create", USE_GROUP),
    ("auth identity-provider-group group add", USE_GROUP),
    ("auth token create", USE_GROUP),
    ("auth user create", USE_GROUP),
    ("web", "its link has all of your rights, so invite a user with `basalt auth user create` instead"),
    ("auth identity", OMIT),
    ("auth identity-provider-group", OMIT),
    ("auth user reset", OMIT),
    ("backup target", OMIT),
    ("cluster", OMIT),
    ("config trust remove", OMIT),
    ("init", OMIT),
    ("recover", OMIT),
    ("storage create", OMIT),
    ("storage delete", OMIT),
    ("storage edit", OMIT),
    ("storage set", OMIT),
    ("storage unset", OMIT),
    ("trust remove", OMIT),
];

/// The last words of commands that only read. Their result is true in every project.
const READING: [&str; 5] = ["get", "info", "list", "list-tokens", "show"];

/// Returns the refusal of `--project`, if the command would ignore it.
pub(crate) fn refusal(matches: &ArgMatches) -> Option<String> {
    let commands = std::iter::successors(matches.subcommand(), |(_, below)| below.subcommand());
    let words: Vec<&str> = commands.map(|(name, _)| name).collect();
    if READING.contains(words.last()?) {
        return None;
    }
    let line = words.join(" ");
    let (_, next_step) = COMMANDS.iter().find(|(start, _)| format!("{line} ").starts_with(&format!("{start} ")))?;
    Some(format!("--project does not limit `basalt {line}`: {next_step}"))
}
