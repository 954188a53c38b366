//! `basalt auth user`: manages local users, their passwords and their second factor (TOTP).

use anyhow::{Context as _, Result, ensure};
use basalt_client::{Method, Path};
use basalt_types::login::{Link, PasswordPut, TotpPost, TotpResult, UserPost, UserReset};
use clap::Subcommand;

use crate::cmd::login::{enrol_totp, print_recovery_codes};
use crate::cmd::web::print_link;
use crate::context::Context;
use crate::terminal::read_secret;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a local user, and print the link with which the user chooses a password
    Create {
        name: String,
        /// Add the user to this group; without any, the user has no rights
        #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
        groups: Vec<String>,
    },
    /// Remove a user's password, logins and API tokens, and print a link for choosing a new password
    Reset {
        name: String,
        /// Also remove the second factor
        #[arg(long)]
        totp: bool,
    },
    /// Change your own password
    Password,
    /// Add a second factor to your own account
    EnableTotp,
    /// Remove the second factor from your own account
    DisableTotp,
}

pub(super) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    let users_path = Path::of_collection("auth/identities/local");
    match command {
        Command::Create { name, groups } => {
            let link: Link = client.post(users_path, &UserPost { name: name.clone(), groups }).await?;
            print_link(context, &client, &link, &format!("Send this invitation to {name}"))
        }
        Command::Reset { name, totp } => {
            let link: Link = client.post(users_path.segment(&name).segment("reset"), &UserReset { totp }).await?;
            print_link(context, &client, &link, &format!("Send this link to {name}"))
        }
        Command::Password => {
            let request =
                PasswordPut { password: read_secret("Current password")?, new_password: read_secret("New password")? };
            ensure!(read_secret("Repeat the new password")? == request.new_password, "the new passwords differ");
            client.submit_and_wait(Method::PUT, Path::of_collection("auth/account/password"), Some(&request)).await?;
            context.report_success("Changed your password, and ended your other logins")
        }
        Command::EnableTotp => {
            let mut request = TotpPost { password: read_secret("Password")?, ..TotpPost::default() };
            let secret_response: TotpResult = client.post(Path::of_collection("auth/account/totp"), &request).await?;
            (request.totp_secret, request.code) =
                enrol_totp(secret_response.totp.context("the server has offered no secret")?)?;
            let enrolment_response: TotpResult =
                client.post(Path::of_collection("auth/account/totp"), &request).await?;
            print_recovery_codes(&enrolment_response.recovery_codes)
        }
        Command::DisableTotp => {
            let password = read_secret("Password")?;
            let code = read_secret("Code, or a recovery code")?;
            let request = TotpPost { password, code, ..TotpPost::default() };
            client
                .submit_and_wait(Method::POST, Path::of_collection("auth/account/totp/disable"), Some(&request))
                .await?;
            context.report_success("Removed your second factor")
        }
    }
}
