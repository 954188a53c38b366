//! `basalt login` and `basalt logout`: use a remote with an API token or a password instead of a certificate.

use anyhow::{Context as _, Result, bail, ensure};
use basalt_client::{Client, Credential, Method, Path};
use basalt_types::auth::Identity;
use basalt_types::login::{LoginPost, TotpSecret};
use clap::Args;

use crate::conf::{LOCAL, Remote};
use crate::context::Context;
use crate::{output, terminal};

#[derive(Debug, Args)]
#[allow(rustdoc::broken_intra_doc_links, reason = "the comments are help texts, where brackets mark optional parts")]
pub(crate) struct Login {
    /// Name of a remote, or the address of a cluster to add: HOST:PORT or https://HOST[:PORT]
    #[arg(value_name = "REMOTE|URL")]
    target: String,
    /// Log in as this local user; without it, with an API token
    #[arg(long, short, value_name = "NAME")]
    user: Option<String>,
    /// Name of the new remote; by default its host
    #[arg(long)]
    name: Option<String>,
    /// Accept the certificate of a new remote without prompting
    #[arg(long)]
    accept_certificate: bool,
    /// Make it the default remote
    #[arg(long)]
    switch: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Logout {
    /// Name of the remote; by default the current one
    #[arg(value_name = "REMOTE")]
    target: Option<String>,
}

pub(crate) async fn login(context: &Context, args: Login) -> Result<()> {
    let mut remotes = context.conf.remotes()?;
    ensure!(args.target != LOCAL, "the unix socket needs no login: name a remote or an address");
    let (name, mut remote) = match remotes.remotes.get(&args.target) {
        Some(remote) => (args.target.clone(), remote.clone()),
        None => Box::pin(find_or_make_remote(context, &args)).await?,
    };
    // Only image servers have a protocol.
    ensure!(remote.protocol.is_none(), "{name} is an image server, not a cluster");
    let credential = match (&args.user, &context.conf.token) {
        (Some(user), _) => log_in_with_password(&context.conf.client_with_credential(&remote, None)?, user).await?,
        (None, Some(token)) => token.clone(),
        (None, None) => {
            let token = terminal::read_secret("API token (or use --user for a password)")?;
            Credential::Token { token: token.trim().to_owned() }
        }
    };
    let client = context.conf.client_with_credential(&remote, Some(&credential))?;
    let identity: Identity = client.get(Path::of_collection("auth/identities/current")).await?;
    if !remotes.remotes.contains_key(&name) {
        remote.project = super::remote::initial_project(context, &client).await;
    }
    if args.switch {
        remotes.default_remote = Some(name.clone());
    }
    let hint = (remotes.default_remote.as_ref() != Some(&name)).then(|| format!("; use it with --remote {name}"));
    remotes.remotes.insert(name.clone(), remote);
    context.conf.save_remotes(&remotes)?;
    context.conf.set_credential(&name, Some(credential))?;
    let method = identity.authentication_method;
    let hint = hint.unwrap_or_default();
    context.report_success(format!("Logged in to {name} as {method}/{}{hint}", identity.name))
}

/// Returns the remote with this address, or a new one.
async fn find_or_make_remote(context: &Context, args: &Login) -> Result<(String, Remote)> {
    let target = &args.target;
    let remotes = context.conf.remotes()?;
    ensure!(target.contains([':', '.']), "there is no remote {target:?}: see `basalt remote list`, or give a URL");
    let fingerprint = basalt_client::pem_fingerprint(&basalt_client::server_certificate(target).await?)?;
    let address = Client::https(target, &fingerprint, None)?.endpoint();
    let is_same_remote = |(name, remote): &(&String, &Remote)| {
        remote.address == address && args.name.as_ref().is_none_or(|requested_name| requested_name == *name)
    };
    // An existing remote keeps its pinned certificate, even if the server has just presented another one.
    if let Some((name, remote)) = remotes.remotes.iter().find(is_same_remote) {
        return Ok((name.clone(), remote.clone()));
    }
    let host = address.trim_start_matches("https://").rsplit_once(':').map(|(host, _)| host).unwrap_or_default();
    let name = args.name.clone().unwrap_or_else(|| host.trim_matches(['[', ']']).replace(':', "-"));
    ensure!(!remotes.contains(&name), "remote {name:?} already exists: choose another name with --name");
    if !args.accept_certificate {
        super::remote::confirm_certificate(target, &fingerprint)?;
    }
    Ok((name, Remote { address, fingerprint, protocol: None, project: None }))
}

async fn log_in_with_password(client: &Client, user: &str) -> Result<Credential> {
    let mut request =
        LoginPost { name: user.into(), password: terminal::read_secret("Password")?, ..LoginPost::default() };
    let (mut result, mut credential) = client.log_in(&request).await?;
    // Without a credential in the response, the server requires a second factor. It sends a new TOTP secret if the user
    // must enrol first.
    if credential.is_none() {
        (request.totp_secret, request.code) = match result.totp {
            Some(totp) => enrol_totp(totp)?,
            None => (String::new(), terminal::read_secret("Code from your authenticator app, or a recovery code")?),
        };
        (result, credential) = client.log_in(&request).await?;
    }
    print_recovery_codes(&result.recovery_codes)?;
    credential.context("the server has started no login")
}

/// Shows a new TOTP secret, and returns it with the code that the user enters.
pub(super) fn enrol_totp(totp: TotpSecret) -> Result<(String, String)> {
    output::eprint_line(format!("Add this secret to your authenticator app: {}\n{}", totp.secret, totp.uri));
    Ok((totp.secret, terminal::read_secret("Code from the app")?))
}

pub(super) fn print_recovery_codes(codes: &[String]) -> Result<()> {
    if !codes.is_empty() {
        output::eprint_line("Store these recovery codes. Each replaces a code once, and they are not shown again:");
    }
    codes.iter().try_for_each(output::print_line)
}

pub(crate) async fn logout(context: &Context, args: Logout) -> Result<()> {
    let remotes = context.conf.remotes()?;
    let name = args.target.unwrap_or_else(|| context.remote_name(&remotes));
    let (Some(remote), Some(credential)) = (remotes.remotes.get(&name), context.conf.credential(&name)?) else {
        bail!("you are not logged in to {name}");
    };
    context.conf.set_credential(&name, None)?;
    // A password login has a session on the server, which is deleted too. Status 401 means that it has already ended.
    if let Credential::Login { .. } = credential {
        let client = context.conf.client_with_credential(remote, Some(&credential))?;
        let delete_result =
            client.submit_and_wait(Method::DELETE, Path::of_collection("auth/logins/current"), None::<&()>).await;
        if let Some(error) = delete_result.err().filter(|error| error.code() != Some(401)) {
            context.queue_warning(&format!("the server keeps the login until it expires: {error}"));
        }
    }
    context.report_success(format!("Logged out of {name}"))
}
