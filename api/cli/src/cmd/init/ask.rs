//! The questions of an interactive init, with default answers.

use std::io::{self, BufRead, Write};

use anyhow::{Result, bail};
use basalt_client::{Client, Token};
use basalt_types::cluster::JoinToken;

use super::address;
use super::plan::{self, DEFAULT_BRIDGE_NAME, DEFAULT_POOL_NAME, Membership, Plan, Resources};

/// Asks the questions, and returns what `basalt init` must do: join a cluster, or create one with a pool, a profile and
/// optionally a network. The second argument of each `ask` function is the default answer.
pub(crate) async fn plan(client: &Client) -> Result<Plan> {
    if ask_yes_or_no("Join an existing cluster?", false)? {
        let token =
            ask_until_valid("Join token (run `basalt cluster token NAME` on a member)", None, JoinToken::decode)?;
        let default_address = address::local_address_towards(&token.addresses);
        let address = address::with_default_port(&ask("Address of this member's API", Some(&default_address))?);
        return Ok(Plan { membership: Membership::Join { token, address }, resources: Resources::default() });
    }
    let name = ask("Name of this member", Some(&plan::host_name()?))?;
    let default_address = address::of_this_host(client).await?;
    let address = address::with_default_port(&ask("Address of this member's API", Some(&default_address))?);
    let mut resources = Resources::default();
    let driver = plan::best_driver(client).await?;
    let question = format!("Storage driver ({})", plan::DRIVERS.join(", "));
    let driver = ask_until_valid(&question, Some(&driver), |answer| {
        if plan::DRIVERS.contains(&answer) {
            Ok(answer.to_owned())
        } else {
            Err(format!("there is no driver {answer:?}"))
        }
    })?;
    let mut pool = plan::default_pool(&driver);
    pool.name = ask("Name of the storage pool", Some(DEFAULT_POOL_NAME))?;
    if driver == "ceph" {
        pool.config.insert(plan::CEPH_USER_KEY.to_owned(), ask("Ceph user, without \"client.\"", Some("basalt"))?);
    } else if driver != "dir" {
        let size = ask("Size of the pool's loop file (empty: a fifth of the free space)", Some(""))?;
        if !size.is_empty() {
            pool.config.insert("size".to_owned(), size);
        }
    }
    let mut bridge = None;
    if ask_yes_or_no("Create a bridge network with DHCP and NAT?", true)? {
        let mut network = plan::default_network();
        network.name = ask("Name of the network", Some(DEFAULT_BRIDGE_NAME))?;
        let subnet = ask("IPv4 address and prefix of the network (auto: a free subnet)", Some("auto"))?;
        if subnet != "auto" {
            network.config.insert("ipv4.address".to_owned(), subnet);
            network.config.insert("ipv4.nat".to_owned(), "true".to_owned());
        }
        bridge = Some(network.name.clone());
        resources.networks.push(network.into());
    }
    resources.profiles.push(plan::default_profile(&pool.name, bridge.as_deref()));
    resources.pools.push(pool);
    Ok(Plan { membership: Membership::Bootstrap { name, address }, resources })
}

pub(in crate::cmd) fn ask_yes_or_no(question: &str, default: bool) -> Result<bool> {
    let default_answer = if default { "yes" } else { "no" };
    ask_until_valid(&format!("{question} (yes/no)"), Some(default_answer), |answer| {
        match answer.to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(true),
            "n" | "no" => Ok(false),
            _ => Err("answer yes or no".to_owned()),
        }
    })
}

pub(in crate::cmd) fn ask(question: &str, default: Option<&str>) -> Result<String> {
    ask_until_valid(question, default, |answer| Ok::<_, String>(answer.to_owned()))
}

/// Repeats the question until `check` accepts the answer.
pub(in crate::cmd) fn ask_until_valid<T, E: std::fmt::Display>(
    question: &str,
    default: Option<&str>,
    check: impl Fn(&str) -> Result<T, E>,
) -> Result<T> {
    let mut stdout = io::stdout().lock();
    loop {
        match default {
            Some(default) if !default.is_empty() => write!(stdout, "{question} [{default}]: ")?,
            _ => write!(stdout, "{question}: ")?,
        }
        stdout.flush()?;
        let mut line = String::new();
        if io::stdin().lock().read_line(&mut line)? == 0 {
            bail!("standard input ended before all questions were answered");
        }
        let answer = match (line.trim(), default) {
            ("", Some(default)) => default,
            ("", None) => continue,
            (answer, _) => answer,
        };
        match check(answer) {
            Ok(value) => return Ok(value),
            Err(error) => writeln!(stdout, "{error}")?,
        }
    }
}
