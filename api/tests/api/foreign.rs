//! Copies between clusters that only exist as records: their port, with a protocol of its own on real websockets.
//!
//! ```text
//!  control  offer -->, <-- names of the wanted snapshots, <-- how it went
//!  files    configuration -->, name of each state -->
//! ```

use std::sync::Arc;

use async_trait::async_trait;
use axum::extract::ws::{self, WebSocket};
use basalt_model::{SnapshotId, Timestamp, VolumeId};
use basalt_port::migration::{
    IncomingCopy, Migrations, OfferedSnapshot, OmissionSink, Payload, PayloadKind, ProgressSink, RemoteOperation,
    Transport,
};
use basalt_port::remote::ProgressCallback;
use basalt_port::volumes::IncomingVolume;
use basalt_port::{PortError, clock};
use basalt_types::backup_file::Config;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio_tungstenite::tungstenite;

use crate::archives::arrived;
use crate::client::{Client, Socket};
use crate::world::LocalCluster;

/// Copies to and from the members of other worlds. Operations are `PATH OF A SOCKET,PATH OF THE OPERATION` there.
#[derive(Debug)]
pub(crate) struct FakeMigrations(pub(crate) LocalCluster);

/// One websocket.
enum Link {
    Served(Box<WebSocket>),
    Dialled(Box<Socket>),
}

fn gone<T>(_: T) -> PortError {
    PortError::Unavailable("the other side has gone".into())
}

impl Link {
    async fn send(&mut self, value: Value) -> Result<(), PortError> {
        let text = value.to_string();
        match self {
            Link::Served(socket) => socket.send(ws::Message::Text(text.into())).await.map_err(gone),
            Link::Dialled(socket) => socket.send(tungstenite::Message::Text(text.into())).await.map_err(gone),
        }
    }

    async fn receive(&mut self) -> Result<Value, PortError> {
        let text = match self {
            Link::Served(socket) => match socket.recv().await {
                Some(Ok(ws::Message::Text(text))) => text.to_string(),
                _ => return Err(gone(())),
            },
            Link::Dialled(socket) => match socket.next().await {
                Some(Ok(tungstenite::Message::Text(text))) => text.to_string(),
                _ => return Err(gone(())),
            },
        };
        serde_json::from_str(&text).map_err(gone)
    }
}

async fn connect(way: Transport) -> Result<(Link, Link), PortError> {
    match way {
        Transport::Incoming { control, files } => {
            let control = control.await.map_err(gone)?;
            let files = files.await.map_err(gone)?;
            Ok((Link::Served(Box::new(control)), Link::Served(Box::new(files))))
        }
        Transport::Outgoing(peer) => {
            let (socket, operation) =
                peer.url.split_once(',').ok_or_else(|| PortError::Invalid("is allowed, but is no socket".into()))?;
            let client = Client::new(socket.as_ref());
            Ok((
                dial(&client, operation, &peer.control_secret).await?,
                dial(&client, operation, &peer.files_secret).await?,
            ))
        }
    }
}

async fn dial(client: &Client, operation: &str, secret: &str) -> Result<Link, PortError> {
    let dialled = client.websocket(&format!("{operation}/websocket?secret={secret}")).await;
    dialled.map(|socket| Link::Dialled(Box::new(socket))).map_err(PortError::Unavailable)
}

/// Names and times of the snapshots in a configuration.
fn snapshots(config: &Config) -> Vec<(String, u64)> {
    let of_instance = config.snapshots.iter().map(|one| (&one.name, &one.created_at));
    let of_volume = config.volume_snapshots.iter().map(|one| (&one.name, &one.created_at));
    let is_instance = config.container.is_some();
    let all: Vec<_> = if is_instance { of_instance.collect() } else { of_volume.collect() };
    // Other servers say those of instances to the second.
    let unit = if is_instance { 1_000_000 } else { 1 };
    all.into_iter().map(|(name, at)| (name.clone(), clock::parse(at).unwrap().0 / unit * unit)).collect()
}

#[async_trait]
impl Migrations for FakeMigrations {
    fn check_address(&self, peer: &RemoteOperation) -> Result<(), PortError> {
        if peer.url.starts_with("http:") {
            Err(PortError::Invalid("only https is allowed".into()))
        } else if peer.policy.requires_public_addresses {
            Err(PortError::Invalid("has a private address".into()))
        } else {
            Ok(())
        }
    }

    async fn send(
        &self,
        way: Transport,
        payload: Payload,
        notify: ProgressCallback<'_>,
        omits: OmissionSink<'_>,
    ) -> Result<(), PortError> {
        let (mut control, mut files) = connect(way).await?;
        let offered = snapshots(&payload.config);
        assert_eq!(offered.len(), payload.snapshots.len());
        control.send(json!({"cargo": format!("{:?}", payload.payload_kind), "snapshots": offered})).await?;
        let answer = control.receive().await?;
        if let Some(why) = answer["why"].as_str() {
            return Err(PortError::Invalid(format!("the other server refuses it: {why}")));
        }
        // A snapshot of this name makes the target an Incus server.
        if offered.iter().any(|(name, _)| name == "linked") {
            omits("hard links".into()).await?;
        }
        files.send(serde_json::to_value(&payload.config).unwrap()).await?;
        for name in answer["names"].as_array().unwrap() {
            files.send(name.clone()).await?;
        }
        files.send(json!("")).await?;
        notify("rootfs: all of it".into());
        match control.receive().await?["why"].as_str() {
            Some(why) => Err(PortError::Unavailable(why.into())),
            None => Ok(()),
        }
    }

    async fn open(&self, way: Transport, payload_kind: PayloadKind) -> Result<Box<dyn IncomingCopy>, PortError> {
        let (mut control, files) = connect(way).await?;
        let offer = control.receive().await?;
        if offer["cargo"] != format!("{payload_kind:?}") {
            return Err(PortError::Invalid("the other server sends something else".into()));
        }
        let snapshots: Vec<(String, u64)> = serde_json::from_value(offer["snapshots"].clone()).unwrap();
        let offered =
            snapshots.into_iter().map(|(name, at)| OfferedSnapshot { name, created_at: Timestamp(at) }).collect();
        let files = Arc::new(Mutex::new(files));
        Ok(Box::new(Transfer { control, files, offered, names: Vec::new(), cluster: self.0.clone() }))
    }
}

/// An incoming transfer.
struct Transfer {
    control: Link,
    files: Arc<Mutex<Link>>,
    offered: Vec<OfferedSnapshot>,
    names: Vec<String>,
    cluster: LocalCluster,
}

#[async_trait]
impl IncomingCopy for Transfer {
    fn snapshots(&self) -> &[OfferedSnapshot] {
        &self.offered
    }

    fn keeps_hard_links(&self) -> bool {
        // A snapshot of this name makes the source an Incus server.
        !self.offered.iter().any(|offered| offered.name == "incus")
    }

    fn mark_as_move(&mut self) {}

    async fn request_snapshots(&mut self, names: &[String], _: bool) -> Result<Config, PortError> {
        self.names = names.to_vec();
        self.control.send(json!({"names": names})).await?;
        serde_json::from_value(self.files.lock().await.receive().await?).map_err(gone)
    }

    fn receive_as(
        &self,
        id: VolumeId,
        snapshots: Vec<SnapshotId>,
        notify: Box<ProgressSink>,
    ) -> Box<dyn IncomingVolume> {
        assert_eq!(snapshots.len(), self.names.len(), "each needs an id");
        notify("rootfs: none of it".into());
        Box::new(Content(id, self.files.clone(), self.names.clone(), self.cluster.clone()))
    }

    async fn report_result(mut self: Box<Self>, why: Option<String>) {
        let _ = self.control.send(json!({"why": why})).await;
    }
}

struct Content(VolumeId, Arc<Mutex<Link>>, Vec<String>, LocalCluster);

#[async_trait]
impl IncomingVolume for Content {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let Content(id, files, names, cluster) = *self;
        for name in names.iter().map(String::as_str).chain([""]) {
            assert_eq!(files.lock().await.receive().await?, name);
        }
        arrived(&cluster, id).await
    }
}
