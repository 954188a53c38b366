//! `basalt trust`: trusted clients, and tokens that add one.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Path, Token};
use basalt_types::certificate::{Certificate, Post, Put};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use serde::{Deserialize, Serialize};

use crate::cmd::token;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a single-use token; redeem it on the client with `basalt remote add NAME TOKEN`
    #[command(visible_alias = "add")]
    Token {
        /// Name of the client
        name: String,
        /// Restrict the client to these projects
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        projects: Vec<String>,
    },
    /// List unused tokens
    ListTokens {
        #[command(flatten)]
        output: Output,
    },
    /// Revoke an unused token
    RevokeToken {
        /// Name of the client
        name: String,
    },
    /// List trusted clients
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Print a trusted client as YAML
    Show {
        /// Name, fingerprint or fingerprint prefix
        client: String,
    },
    /// Edit the name, projects and description of a trusted client as YAML
    Edit {
        /// Name, fingerprint or fingerprint prefix
        client: String,
    },
    /// Trust the client certificate in a PEM file
    AddCertificate {
        file: PathBuf,
        /// Name of the client [default: the file name]
        #[arg(long)]
        name: Option<String>,
        /// Restrict the client to these projects
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        projects: Vec<String>,
        /// client, or metrics for a client that can only read metrics
        #[arg(long = "type", value_name = "TYPE", default_value = "client", value_parser = ["client", "metrics"])]
        kind: String,
    },
    /// Remove a trusted client
    #[command(visible_alias = "rm")]
    Remove {
        /// Name, fingerprint or fingerprint prefix
        client: String,
    },
}

pub(crate) async fn run(context: &Context, command: Command) -> Result<()> {
    let client = context.client()?;
    match command {
        Command::Token { name, projects } => {
            let scope = check_and_describe_scope(context, "client", &projects)?;
            let token = client.create_trust_token(&name, &projects).await?;
            let expiry = match output::format_date_time(&token.expires_at).as_str() {
                "" => "never expires".to_owned(),
                time => format!("expires at {time}"),
            };
            // Printed even with --quiet: the user must know what the token grants before passing it on.
            output::eprint_line(format!("Token for {name}, with {scope}; it is valid once, and {expiry}:"));
            output::print_line(token.encode())
        }
        Command::ListTokens { output } => token::list(&client, token::TokenKind::Client, output).await,
        Command::RevokeToken { name } => {
            token::revoke(&client, token::TokenKind::Client, &name).await?;
            context.report_success(format!("Revoked the token for {name}"))
        }
        Command::List { output } => list(&client, output).await,
        Command::AddCertificate { file, name, projects, kind } => {
            let scope = check_and_describe_scope(context, &kind, &projects)?;
            let pem = crate::edit::read_file(&file)?;
            let stem = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or("client").to_owned();
            let request = Post {
                name: name.unwrap_or(stem),
                kind,
                certificate: der_base64(&pem)?,
                restricted: !projects.is_empty(),
                projects,
                ..Post::default()
            };
            client.add_certificate(&request).await?;
            context.report_success(format!("Added trusted client {}", request.name))?;
            output::eprint_line(format!("{} has {scope}", request.name));
            Ok(())
        }
        Command::Show { client: name_or_prefix } => {
            output::print(&output::to_yaml(&find(&client, &name_or_prefix).await?)?)
        }
        Command::Edit { client: name_or_prefix } => {
            let path = Path::of_collection("certificates").segment(&find(&client, &name_or_prefix).await?.fingerprint);
            // The certificate is read with its ETag, so that the update fails after a concurrent change.
            let tagged_certificate = client.get_tagged::<Certificate>(path.clone()).await?;
            let edited_fields = crate::edit::edit(
                &Editable::from_certificate(tagged_certificate.value.clone()),
                &tagged_certificate.value,
                context.editor.as_deref(),
            )?;
            Ok(client
                .replace(path, &edited_fields.into_put(tagged_certificate.value), tagged_certificate.etag.as_deref())
                .await?)
        }
        Command::Remove { client: name_or_prefix } => {
            let fingerprint = find(&client, &name_or_prefix).await?.fingerprint;
            client.remove_certificate(&fingerprint).await?;
            context.report_success(format!("Removed trusted client {name_or_prefix}"))
        }
    }
}

/// Describes the access of a new client, whose `kind` is `client` or `metrics`. Fails if the user has written
/// `--project` in place of `--projects`, because `--project` would not restrict the client.
fn check_and_describe_scope(context: &Context, kind: &str, projects: &[String]) -> Result<String> {
    if let Some(project) = context.explicit_project()
        && projects.is_empty()
    {
        bail!(
            "--project does not restrict a client: use `--projects {project}`, or omit it to grant access to all \
             projects"
        );
    }
    let projects = match projects {
        [] if kind == "client" => return Ok("full access to the cluster".to_owned()),
        [] => "all projects".to_owned(),
        [project_name] => format!("project {project_name}"),
        project_names => format!("projects {}", project_names.join(", ")),
    };
    Ok(format!("access only to {}{projects}", if kind == "client" { "" } else { "the metrics of " }))
}

async fn list(client: &Client, output: Output) -> Result<()> {
    let certificates = client.certificates().await?;
    output.print_list(&certificates, || {
        let mut table = Table::new(["NAME", "TYPE", "FINGERPRINT", "DESCRIPTION", "PROJECTS"]);
        for certificate in &certificates {
            let projects = token::projects_cell(certificate.restricted, &certificate.projects);
            let short_fingerprint = certificate.fingerprint.get(..12).unwrap_or(&certificate.fingerprint);
            table.add_row([
                &certificate.name,
                &certificate.kind,
                short_fingerprint,
                &certificate.description,
                &projects,
            ]);
        }
        table
    })
}

/// The editable fields of a trusted client. A field that the user deletes in the editor keeps its value. Otherwise,
/// deleting the project restriction by accident would give the client full access.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Editable {
    name: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    restricted: Option<bool>,
    projects: Option<Vec<String>>,
    description: Option<String>,
}

impl Editable {
    fn from_certificate(certificate: Certificate) -> Self {
        Self {
            name: Some(certificate.name),
            kind: Some(certificate.kind),
            restricted: Some(certificate.restricted),
            projects: Some(certificate.projects),
            description: Some(certificate.description),
        }
    }

    fn into_put(self, certificate: Certificate) -> Put {
        let old_fields = Self::from_certificate(certificate);
        Put {
            name: self.name.or(old_fields.name),
            kind: self.kind.or(old_fields.kind),
            restricted: self.restricted.or(old_fields.restricted),
            projects: self.projects.or(old_fields.projects),
            certificate: None,
            description: self.description.or(old_fields.description),
        }
    }
}

async fn find(client: &Client, name_or_prefix: &str) -> Result<Certificate> {
    let certificates = client.certificates().await?;
    let mut matching_certificates =
        certificates.iter().filter(|c| c.name == name_or_prefix || c.fingerprint.starts_with(name_or_prefix));
    match (matching_certificates.next(), matching_certificates.next()) {
        (Some(certificate), None) => Ok(certificate.clone()),
        (None, _) => bail!("there is no trusted client {name_or_prefix:?}: see `basalt trust list`"),
        (Some(_), Some(_)) => bail!("{name_or_prefix:?} matches several clients: specify the full fingerprint"),
    }
}

/// The DER form of the first certificate in a PEM text, as base64.
pub(super) fn der_base64(pem: &str) -> Result<String> {
    let mut lines = pem.lines().map(str::trim).skip_while(|line| *line != "-----BEGIN CERTIFICATE-----").skip(1);
    let body: String = lines.by_ref().take_while(|line| *line != "-----END CERTIFICATE-----").collect();
    STANDARD.decode(&body).ok().filter(|der| !der.is_empty()).context("the file contains no PEM certificate")?;
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_client_keeps_its_restriction() {
        let current = Certificate { restricted: true, projects: vec!["lab".into()], ..Certificate::default() };
        let edited = Editable { description: Some("new".into()), ..Editable::default() }.into_put(current);
        assert_eq!((edited.restricted, edited.projects), (Some(true), Some(vec!["lab".to_owned()])));
        assert_eq!(edited.description.as_deref(), Some("new"));
    }

    #[test]
    fn a_pem_file_gives_its_der() {
        let pem = "garbage\n-----BEGIN CERTIFICATE-----\nAQID\nBAUG\n-----END CERTIFICATE-----\n";
        assert_eq!(der_base64(pem).unwrap(), "AQIDBAUG");
        assert!(der_base64("-----BEGIN PRIVATE KEY-----\nAQID\n").is_err());
    }
}
