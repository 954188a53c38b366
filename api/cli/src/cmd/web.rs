//! `basalt web`: a link to the web console.

use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use basalt_client::{Client, Path, Tunnel};
use basalt_types::login::Link;
use clap::Args;
use tokio::net::TcpListener;

use crate::context::Context;
use crate::{output, terminal};

#[derive(Debug, Args)]
pub(crate) struct Web {
    /// Serve the console on a port of this computer until Ctrl-C, so that the browser needs to trust no certificate
    #[arg(long)]
    tunnel: bool,
    /// Port of the tunnel; by default any free one
    #[arg(long, requires = "tunnel")]
    port: Option<u16>,
}

pub(crate) async fn web(context: &Context, args: Web) -> Result<()> {
    let client = context.client()?;
    if args.tunnel {
        return tunnel(context, &client, args.port.unwrap_or(0)).await;
    }
    let link: Link = client.post(Path::of_collection("auth/links"), &serde_json::json!({})).await?;
    print_link(context, &client, &link, "Open this link in a browser")
}

/// Prints a login link, and its expiry and certificate fingerprint on standard error.
pub(super) fn print_link(context: &Context, client: &Client, link: &Link, purpose: &str) -> Result<()> {
    let endpoint = client.endpoint();
    // The server omits the fingerprint if the link uses the cluster's public URL (`core.web_url`).
    let has_public_certificate = link.fingerprint.is_empty();
    if !context.is_quiet() {
        output::eprint_line(format!("{purpose}. It works once, until {}.", output::format_date_time(&link.expires_at)));
        if !has_public_certificate {
            output::eprint_line(format!("The server's certificate has the SHA-256 fingerprint {}.", link.fingerprint));
        }
    }
    // Prefer the address that this client uses: the member's own address may be unreachable from here.
    let uses_client_endpoint = !has_public_certificate && endpoint.starts_with("https://");
    output::print_line(if uses_client_endpoint {
        format!("{endpoint}/ui/login#{}", link.secret)
    } else {
        link.url.clone()
    })
}

async fn tunnel(context: &Context, client: &Client, port: u16) -> Result<()> {
    let server = client.server().await?.value.environment.context("not authorized: see `basalt login`")?;
    // Always tunnel to an HTTPS address. Requests on the unix socket have full rights, so a tunnel to that socket would
    // make every local user an administrator.
    let address = Some(client.endpoint()).filter(|endpoint| endpoint.starts_with("https://"));
    let address = address.or(server.addresses.into_iter().next()).context("this member has no address")?;
    let tunnel = Tunnel::open(&address, &server.certificate_fingerprint).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.with_context(|| format!("cannot listen on port {port}: choose another with --port"))?;
    let port = listener.local_addr()?.port();
    // Also listen on ::1, which browsers try first for `localhost`. Otherwise another program could listen there, and
    // obtain the secret in the link.
    let ipv6_listener = match TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            return Err(error).with_context(|| format!("cannot listen on [::1]:{port}: choose another with --port"));
        }
        bind_result => bind_result.ok(),
    };
    let link: Link = client.post(Path::of_collection("auth/links"), &serde_json::json!({})).await?;
    if !context.is_quiet() {
        let expiry = output::format_date_time(&link.expires_at);
        output::eprint_line(format!(
            "Open this link in a browser. It works once, until {expiry}. Ctrl-C closes the tunnel."
        ));
    }
    output::print_line(format!("http://localhost:{port}/ui/login#{}", link.secret))?;
    let serve_ipv6 = async {
        match ipv6_listener {
            Some(listener) => tunnel.serve(listener).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        serve_result = tunnel.serve(listener) => Ok(serve_result?),
        serve_result = serve_ipv6 => Ok(serve_result?),
        signal_result = terminal::termination_signal() => signal_result,
    }
}
