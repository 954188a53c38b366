//! Copies instances and volumes between two clusters, which may also be LXD or Incus servers. Each side runs an
//! operation. One side connects to the other, or this client relays the data between them.

use std::future::ready;

use basalt_types::Map;
use basalt_types::operation::Operation;
use basalt_types::volume::Target;
use futures_util::StreamExt;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::path::Path;
use crate::transport::WebSocket;

/// Names of the websockets of a migration operation.
const SOCKET_NAMES: [&str; 2] = ["control", "fs"];

impl Client {
    /// Returns the details that another cluster needs to connect to `operation`: one entry for each address.
    pub async fn migration_targets(&self, operation: &Operation) -> Result<Vec<Target>> {
        let secrets = socket_secrets(operation)?;
        // Ask the server that this client is connected to, and not the member that `target=` would select.
        let environment = self.with_target(None).server().await?.value.environment.unwrap_or_default();
        let endpoint = self.endpoint();
        let addresses = match endpoint.starts_with("https://") {
            true => vec![endpoint],
            false => environment.addresses.iter().map(|address| format!("https://{address}")).collect(),
        };
        if addresses.is_empty() {
            return Err(Error::Invalid("this cluster has no address for other clusters: use --mode=relay".to_owned()));
        }
        let path = Path::of_collection("operations").segment(&operation.id);
        let target_at = |address| Target {
            operation: format!("{address}{path}"),
            certificate: environment.certificate.clone(),
            secrets: secrets.clone(),
        };
        Ok(addresses.into_iter().map(target_at).collect())
    }

    /// Connects an operation of this cluster with one of another cluster, until both have closed their websockets.
    pub async fn relay(&self, operation: &Operation, other_client: &Client, other_operation: &Operation) -> Result<()> {
        let mut socket_pairs = Vec::new();
        for name in SOCKET_NAMES {
            let first_socket = self.transport.open_websocket(&socket_path(operation, name)?).await?;
            socket_pairs.push((
                first_socket,
                other_client.transport.open_websocket(&socket_path(other_operation, name)?).await?,
            ));
        }
        futures_util::future::join_all(
            socket_pairs.into_iter().map(|(first_socket, second_socket)| relay_sockets(first_socket, second_socket)),
        )
        .await;
        Ok(())
    }
}

/// Forwards messages in both directions, and closes each socket when the other one closes, which Incus waits for.
/// Errors are ignored, because the operations report the outcome.
async fn relay_sockets(first_socket: WebSocket, second_socket: WebSocket) {
    let (first_sink, first_stream) = first_socket.split();
    let (second_sink, second_stream) = second_socket.split();
    // End each stream at its first error, because `forward` closes its sink only if the stream ends without an error.
    let first_stream = first_stream.take_while(|message| ready(message.is_ok()));
    let second_stream = second_stream.take_while(|message| ready(message.is_ok()));
    let _ = tokio::join!(first_stream.forward(second_sink), second_stream.forward(first_sink));
}

fn socket_secrets(operation: &Operation) -> Result<Map> {
    let secret_entry = |name: &str| {
        let secret_text = operation.metadata.as_ref()?.get(name)?.as_str()?;
        Some((name.to_owned(), secret_text.to_owned()))
    };
    let missing_error = || Error::protocol("copy", "the operation has no websockets for another cluster");
    SOCKET_NAMES.into_iter().map(secret_entry).collect::<Option<Map>>().ok_or_else(missing_error)
}

fn socket_path(operation: &Operation, name: &str) -> Result<String> {
    let secrets = socket_secrets(operation)?;
    Ok(Path::of_collection("operations")
        .segment(&operation.id)
        .segment("websocket")
        .with_query("secret", &secrets[name])
        .to_string())
}
