//! `basalt auth token`: manages API tokens.

use anyhow::Result;
use basalt_client::Path;
use basalt_types::auth::Identity;
use basalt_types::login::{ApiToken, ApiTokenPost};
use clap::Subcommand;

use crate::cmd::object;
use crate::context::Context;
use crate::output;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create an API token and print it; it never has more rights than you
    Create {
        name: String,
        /// Give it the rights of this group; by default those of your own groups
        #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
        groups: Vec<String>,
        /// Lifetime, such as 12H or 30d; an administrator can also choose `never` [default: 90d]
        #[arg(long, value_name = "TIME")]
        expiry: Option<String>,
        /// Accept it only from this subnet
        #[arg(long = "subnet", value_name = "CIDR", value_delimiter = ',')]
        subnets: Vec<String>,
    },
    /// List the API tokens that you made or manage
    List(object::ListArgs),
    /// Delete an API token
    #[command(visible_alias = "rm")]
    Delete { name: String },
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    let tokens_path = Path::of_collection("auth/identities/bearer");
    match command {
        Command::Create { name, groups, expiry, subnets } => {
            let request = ApiTokenPost { name, groups, expiry: expiry.unwrap_or_default(), subnets };
            let ApiToken { name, token, groups, expires_at, .. } = client.post(tokens_path, &request).await?;
            let groups = groups.join(", ");
            let expiry = expiry_text(&expires_at);
            output::eprint_line(format!("Token {name} (groups: {groups}; expires: {expiry}). It is not shown again:"));
            output::print_line(token)
        }
        Command::List(list) => list.run(&client, tokens_path, table).await,
        Command::Delete { name } => object::delete(context, tokens_path.segment(&name), &format!("token {name}")).await,
    }
}

fn expiry_text(time: &str) -> String {
    Some(output::format_date_time(time)).filter(|time| !time.is_empty()).unwrap_or_else(|| "never".to_owned())
}

fn table(tokens: &[Identity]) -> Table {
    let mut table = Table::new(["NAME", "GROUPS", "SUBNETS", "EXPIRES AT", "MADE BY", "STATE"]);
    for token in tokens {
        let state = super::identity::state_text(token).to_owned();
        let Identity { name, groups, subnets, expires_at, maker: creator, .. } = token.clone();
        let subnets = subnets.unwrap_or_default().join("\n");
        let expiry = expiry_text(&expires_at.unwrap_or_default());
        table.add_row([name, groups.join("\n"), subnets, expiry, creator.unwrap_or_default(), state]);
    }
    table
}
