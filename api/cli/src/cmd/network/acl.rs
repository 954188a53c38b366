//! `basalt network acl`: manages access control lists and their rules.

use anyhow::{Result, bail};
use basalt_client::Path;
use basalt_types::Map;
use basalt_types::acl::{Acl, Rule};
use clap::{Subcommand, ValueEnum};

use super::resource;
use crate::cmd::object;
use crate::context::Context;
use crate::output;
use crate::pairs;
use crate::table::Table;

#[derive(Debug, Subcommand)]
#[command(mut_subcommands(object::set_help_texts("an access control list", "Delete an unused access control list")))]
pub(crate) enum Command {
    /// List access control lists
    List(object::ListArgs),
    /// Create an access control list, from YAML on standard input or without rules
    Create {
        name: String,
        #[arg(value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[arg(long, default_value = "")]
        description: String,
    },
    #[command(flatten)]
    // The subcommands that most kinds of objects share, such as `show`, `edit` and `delete`.
    Object(object::Command<object::Name>),
    /// Rename an unused access control list
    Rename(object::RenameArgs),
    /// Print the log of packets that matched rules with state=logged
    #[command(visible_alias = "show-log")]
    Log { name: String },
    /// Manage the rules of an access control list
    #[command(subcommand)]
    Rule(RuleCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum RuleCommand {
    /// Add a rule: action=allow source=10.0.0.0/8 protocol=tcp destination_port=80
    Add {
        name: String,
        direction: Direction,
        #[arg(required = true, value_name = "FIELD=VALUE")]
        fields: Vec<String>,
    },
    /// Remove the rule that matches all given fields
    Remove {
        name: String,
        direction: Direction,
        #[arg(value_name = "FIELD=VALUE")]
        fields: Vec<String>,
        /// Remove all matching rules if there are several
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    fn rules_mut(self, acl: &mut Acl) -> &mut Vec<Rule> {
        match self {
            Direction::Ingress => &mut acl.ingress,
            Direction::Egress => &mut acl.egress,
        }
    }
}

fn path(name: &str) -> Path {
    Path::of_collection("network-acls").segment(name)
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::List(list) => list.run(&client, Path::of_collection("network-acls"), table).await,
        Command::Create { name, pairs, description } => {
            let acl = Acl { name: name.clone(), ..resource::read_new_object(&pairs, description)? };
            resource::create(&client, Path::of_collection("network-acls"), &acl).await?;
            context.report_success(format!("Created network ACL {name}"))
        }
        Command::Object(command) => {
            command.run::<Acl>(context, |id| path(&id.name), |id| format!("network ACL {}", id.name)).await
        }
        Command::Rename(rename) => rename.run(&client, path).await,
        Command::Log { name } => {
            let log = client.get_bytes(path(&name).segment("log")).await?;
            output::print(&String::from_utf8_lossy(&log))
        }
        Command::Rule(RuleCommand::Add { name, direction, fields }) => {
            let rule = parse_rule(&pairs::parse_verbatim(&fields)?)?;
            object::change::<Acl>(&client, path(&name), |acl| {
                direction.rules_mut(acl).push(rule);
                Ok(())
            })
            .await
        }
        Command::Rule(RuleCommand::Remove { name, direction, fields, force }) => {
            let fields = pairs::parse_verbatim(&fields)?;
            object::change::<Acl>(&client, path(&name), |acl| remove_rules(direction.rules_mut(acl), &fields, force))
                .await
        }
    }
}

fn table(acls: &[Acl]) -> Table {
    let mut table = Table::new(["NAME", "DESCRIPTION", "USED BY"]);
    for acl in acls {
        table.add_row([&acl.name, &acl.description, &acl.used_by.len().to_string()]);
    }
    table
}

/// The fields of a rule by name.
fn fields_by_name(rule: &mut Rule) -> [(&'static str, &mut String); 10] {
    [
        ("action", &mut rule.action),
        ("source", &mut rule.source),
        ("destination", &mut rule.destination),
        ("protocol", &mut rule.protocol),
        ("source_port", &mut rule.source_port),
        ("destination_port", &mut rule.destination_port),
        ("icmp_type", &mut rule.icmp_type),
        ("icmp_code", &mut rule.icmp_code),
        ("description", &mut rule.description),
        ("state", &mut rule.state),
    ]
}

fn parse_rule(values: &Map) -> Result<Rule> {
    let mut rule = Rule { state: "enabled".into(), ..Rule::default() };
    for (key, value) in values {
        match fields_by_name(&mut rule).into_iter().find(|(name, _)| name == key) {
            Some((_, field)) => *field = value.clone(),
            None => bail!("rules have no field {key:?}"),
        }
    }
    Ok(rule)
}

fn remove_rules(rules: &mut Vec<Rule>, criteria: &Map, force: bool) -> Result<()> {
    // Refuses unknown field names.
    parse_rule(criteria)?;
    let matches = |rule: &Rule| {
        let mut rule = rule.clone();
        let fields = fields_by_name(&mut rule);
        criteria.iter().all(|(key, value)| fields.iter().any(|(name, field)| name == key && *field == value))
    };
    match rules.iter().filter(|rule| matches(rule)).count() {
        0 => bail!("no rule matches"),
        1 => {}
        _ if force => {}
        match_count => bail!("{match_count} rules match: specify more fields, or use --force to remove all of them"),
    }
    rules.retain(|rule| !matches(rule));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Map {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn several_rules_are_only_removed_by_force() {
        let web = parse_rule(&map(&[("action", "allow"), ("protocol", "tcp"), ("destination_port", "80")])).unwrap();
        let dns = parse_rule(&map(&[("action", "allow"), ("protocol", "udp")])).unwrap();
        let mut rules = vec![web.clone(), dns.clone()];
        assert!(remove_rules(&mut rules, &map(&[("action", "allow")]), false).is_err());
        assert!(remove_rules(&mut rules, &map(&[("action", "drop")]), true).is_err());
        assert!(remove_rules(&mut rules, &map(&[("colour", "red")]), true).is_err());
        remove_rules(&mut rules, &map(&[("protocol", "udp")]), false).unwrap();
        assert_eq!(rules, [web]);
    }
}
