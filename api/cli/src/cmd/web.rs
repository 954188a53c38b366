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
    let link: Link = client.post(Path::of("auth/links"), &serde_json::json!({})).await?;
    print_link(context, &client, &link, "Open this link in a browser")
}

/// Prints a login link, and its expiry and certificate fingerprint on standard error.
pub(super) fn print_link(context: &Context, client: &Client, link: &Link, purpose: &str) -> Result<()> {
    let endpoint = client.endpoint();
    let public = link.fingerprint.is_empty();
    if !context.is_quiet() {
        output::note(format!("{purpose}. It works once, until {}.", output::time(&link.expires_at)));
        if !public {
            output::note(format!("The server's certificate has the SHA-256 fingerprint {}.", link.fingerprint));
        }
    }
    // The member's own address may be unreachable from here.
    let reached = !public && endpoint.starts_with("https://");
    output::line(if reached { format!("{endpoint}/ui/login#{}", link.secret) } else { link.url.clone() })
}

async fn tunnel(context: &Context, client: &Client, port: u16) -> Result<()> {
    let server = client.server().await?.value.environment.context("not authorized: see `basalt login`")?;
    // Never the unix socket, which would make every local user an administrator.
    let address = Some(client.endpoint()).filter(|endpoint| endpoint.starts_with("https://"));
    let address = address.or(server.addresses.into_iter().next()).context("this member has no address")?;
    let tunnel = Tunnel::open(&address, &server.certificate_fingerprint).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.with_context(|| format!("cannot listen on port {port}: choose another with --port"))?;
    let port = listener.local_addr()?.port();
    // Browsers try ::1 first, where another program could otherwise receive the link.
    let second = match TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            return Err(error).with_context(|| format!("cannot listen on [::1]:{port}: choose another with --port"));
        }
        bound => bound.ok(),
    };
    let link: Link = client.post(Path::of("auth/links"), &serde_json::json!({})).await?;
    if !context.is_quiet() {
        let expiry = output::time(&link.expires_at);
        output::note(format!("Open this link in a browser. It works once, until {expiry}. Ctrl-C closes the tunnel."));
    }
    output::line(format!("http://localhost:{port}/ui/login#{}", link.secret))?;
    let second = async {
        match second {
            Some(listener) => tunnel.serve(listener).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        served = tunnel.serve(listener) => Ok(served?),
        served = second => Ok(served?),
        ended = terminal::termination_signal() => ended,
    }
}
