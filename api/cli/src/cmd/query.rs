//! `basalt query`: sends a request to the API. A JSON response is an envelope with the fields `type`, `error` and
//! `metadata`, which holds the result. The command prints only `metadata`, or the whole response with `--raw`.

use anyhow::{Context as _, Result, bail};
use basalt_client::{Client, Method};
use basalt_types::operation::Operation;
use clap::Args;
use serde_json::Value;

use crate::context::Context;
use crate::{edit, output};

#[derive(Debug, Args)]
pub(crate) struct Query {
    /// Path, such as /1.0/instances?recursion=1
    path: String,
    #[arg(short = 'X', long, value_name = "METHOD", default_value = "GET")]
    request: String,
    /// Request body as JSON; `-` reads it from standard input
    #[arg(short, long)]
    data: Option<String>,
    /// Print the complete response
    #[arg(long)]
    raw: bool,
    /// Wait for the resulting operation and print it
    #[arg(long)]
    wait: bool,
}

/// Runs the command, and returns its exit code.
pub(crate) async fn query(context: &Context, args: Query) -> Result<u8> {
    if !args.path.starts_with('/') {
        bail!("the path must start with a slash: /1.0/...");
    }
    let method = Method::from_bytes(args.request.to_uppercase().as_bytes()).context("invalid method")?;
    let data = match args.data.as_deref() {
        Some("-") => Some(edit::read_stdin_bytes()?),
        data => data.map(|text| text.as_bytes().to_vec()),
    };
    let client = context.client()?;
    let response = client.send_raw(method, &args.path, data).await?;
    let json_body: Option<Value> = serde_json::from_slice(&response.body).ok();
    let output_text = match json_body {
        Some(envelope) if !args.raw && envelope.get("type").is_some() => {
            format_metadata(&client, envelope, args.wait).await?
        }
        _ => String::from_utf8_lossy(&response.body).into_owned(),
    };
    output::print_line(output_text.trim_end())?;
    Ok(u8::from(!response.status.is_success()))
}

async fn format_metadata(client: &Client, envelope: Value, wait: bool) -> Result<String> {
    if let Some(error) = envelope.get("error").and_then(Value::as_str).filter(|error| !error.is_empty()) {
        bail!("{error}");
    }
    let metadata = envelope.get("metadata").cloned().unwrap_or_default();
    if wait && envelope.get("type").and_then(Value::as_str) == Some("async") {
        let operation: Operation = serde_json::from_value(metadata)?;
        return Ok(serde_json::to_string_pretty(&client.wait(&operation).await?)?);
    }
    Ok(serde_json::to_string_pretty(&metadata)?)
}
