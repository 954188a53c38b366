//! Copies to and from other clusters and servers: two agents, joined as by a client that relays.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use axum::extract::{self, WebSocketUpgrade};
use basalt_lxd_migration::{NodeMigrations, Rsync};
use basalt_model::command::{ClusterCommand, VolumeCommand};
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{Content, CustomVolume, Origin, Stage, Work};
use basalt_model::{Cluster, Command, PoolName, VolumeId, snapshot, testing};
use basalt_pools::image_cache::ImageCache;
use basalt_port::migration::{Migrations, Payload, PayloadKind, RemoteOperation, Transport};
use basalt_port::remote::ServerPolicy;
use basalt_remote::NodeRemotes;
use basalt_runtime::{CommandRunner, HostRunner, Invocation, Task};
use basalt_storage::Attached;
use basalt_storage::image::ImageStore;
use basalt_types::backup_file::Config;
use basalt_types::volume as wire;
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::Message;

use crate::agent::bed::Node;
use crate::agent::custom::{record, soon};

/// Key of the field in which a header says that the server is Basalt. It is the last one.
const OURS: [u8; 2] = [0xc2, 0x3e];

impl Node {
    fn migrations(&self) -> NodeMigrations {
        let images = ImageCache::new(ImageStore::new(self.dir.path().join("images")), self.fetch.clone());
        let rsync = Rsync::new(Arc::new(HostRunner), self.dir.path().join("rsync"));
        NodeMigrations {
            remotes: Arc::new(NodeRemotes::new(self.cluster.clone(), Arc::new(images), None)),
            sender: self.sender(),
            incoming_volumes: self.incoming_volumes.clone(),
            rsync: rsync.with_program(env!("CARGO_BIN_EXE_basaltd").into()),
        }
    }

    async fn attached(&self, id: VolumeId) -> Attached {
        let store = self.sender().pools.get(&PoolName::new("default").unwrap()).unwrap();
        store.volumes.open(id).await.unwrap().unwrap()
    }
}

/// An operation's websockets, at the address of a server that has nothing else.
async fn operation() -> (Transport, String, Task<()>) {
    let (control_to, control) = oneshot::channel();
    let (files_to, files) = oneshot::channel();
    let waiting = BTreeMap::from([("control".to_owned(), control_to), ("fs".to_owned(), files_to)]);
    let waiting = Arc::new(Mutex::new(waiting));
    let attach = move |extract::Path(name): extract::Path<String>, upgrade: WebSocketUpgrade| {
        let to = waiting.lock().remove(&name).unwrap();
        async move { upgrade.on_upgrade(|socket| async move { drop(to.send(socket)) }) }
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("ws://{}", listener.local_addr().unwrap());
    let router = Router::new().route("/{name}", axum::routing::get(attach));
    let task = basalt_runtime::spawn("test server", async { axum::serve(listener, router).await.unwrap() });
    (Transport::Incoming { control, files }, address, task)
}

/// Joins a source and a target. Without `ours`, neither learns that the other one is Basalt.
async fn joined(ours: bool) -> (Transport, Transport, Vec<Task<()>>) {
    let (source, from, first) = operation().await;
    let (target, to, second) = operation().await;
    let mut tasks = vec![first, second];
    for name in ["control", "fs"] {
        let (near, _) = connect_async(format!("{from}/{name}")).await.unwrap();
        let (far, _) = connect_async(format!("{to}/{name}")).await.unwrap();
        let (to_near, from_near) = near.split();
        let (to_far, from_far) = far.split();
        let hides = !ours && name == "control";
        let from_near = from_near.map_ok(move |message| if hides { without_ours(message) } else { message });
        tasks.push(basalt_runtime::spawn("test relay", async { drop(from_near.forward(to_far).await) }));
        tasks.push(basalt_runtime::spawn("test relay", async { drop(from_far.forward(to_near).await) }));
    }
    (source, target, tasks)
}

fn without_ours(message: Message) -> Message {
    let Message::Binary(bytes) = message else { return message };
    let at = bytes.windows(OURS.len()).rposition(|found| found == OURS);
    Message::Binary(bytes.slice(..at.unwrap_or(bytes.len())))
}

/// Copies a volume with some of its snapshots to `to`, which is proposed by `begin` once the offer has come.
async fn copy(
    (near, far): (&Node, &Node),
    ours: bool,
    (volume, snapshots): (&CustomVolume, &[&Snapshot<VolumeSpec>]),
    (to, wanted, refresh): (VolumeId, Vec<Snapshot<VolumeSpec>>, bool),
    begin: VolumeCommand,
) {
    let payload_kind = if volume.content == Content::Files { PayloadKind::Files } else { PayloadKind::Disk };
    let described = |one: &&Snapshot<VolumeSpec>| wire::Snapshot {
        name: one.name.to_string(),
        created_at: "2026-01-01T00:00:00Z".into(),
        ..wire::Snapshot::default()
    };
    let config = Config {
        volume: Some(wire::Volume { name: volume.name.to_string(), ..wire::Volume::default() }),
        volume_snapshots: snapshots.iter().map(described).collect(),
        ..Config::default()
    };
    let payload = Payload {
        payload_kind,
        volume: volume.id,
        pool: volume.pool.clone(),
        source_snapshot: None,
        snapshots: snapshots.iter().map(|one| one.id).collect(),
        config,
        is_running: false,
    };
    let (source, target, _tasks) = joined(ours).await;
    let sender = near.migrations();
    let receiver = far.migrations();
    let is_done = |volume: &&CustomVolume| volume.stage == Stage::Ready && volume.job.work.is_none();
    let receiving = async {
        let mut incoming = receiver.open(target, payload_kind).await.unwrap();
        assert_eq!(incoming.snapshots().len(), snapshots.len());
        let names: Vec<String> = wanted.iter().map(|one| one.name.to_string()).collect();
        let config = incoming.request_snapshots(&names, refresh).await.unwrap();
        assert_eq!(config.volume.unwrap().name, volume.name.as_str());
        far.manage(begin);
        let ids = wanted.iter().map(|one| one.id).collect();
        incoming.receive_as(to, ids, Box::new(|_| ())).deliver().await.unwrap();
        far.until(|view| view.volumes.get(&to).filter(is_done).map(|_| ())).await;
        incoming.report_result(None).await;
    };
    let sending = async {
        sender.send(source, payload, &|_| (), &|_| Box::pin(async { Ok(()) })).await.unwrap();
        assert!(far.cluster.view().volumes.get(&to).filter(is_done).is_some(), "success before the commit");
    };
    tokio::join!(sending, receiving);
}

fn read(root: &Path) -> (String, u32, bool) {
    let diary = root.join("home/diary");
    let links = std::fs::read_link(root.join("latest")).is_ok_and(|to| to == Path::new("home/diary"));
    (std::fs::read_to_string(&diary).unwrap(), diary.metadata().unwrap().uid(), links)
}

/// Why such a copy cannot be tested here.
fn missing() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("owners can only be set by root".into());
    }
    (!Path::new("/usr/bin/rsync").exists()).then(|| "rsync is not installed".into())
}

/// They would take the place of the connection.
#[tokio::test]
async fn files_that_the_agent_was_started_with_do_not_matter() {
    basalt_facility::require!(missing());
    let scratch = tempfile::tempdir().unwrap();
    let volume = tempfile::tempdir().unwrap();
    let job = serde_json::json!({ "parts": [["", volume.path()]], "sends": true, "arguments": ["--version"] });
    let agent = Invocation::new("sh")
        .args([
            "-c",
            r#"exec 3</dev/null 5</; exec "$0" "$@""#,
            env!("CARGO_BIN_EXE_basaltd"),
            basalt_lxd_migration::COMMAND,
        ])
        .args([scratch.path().to_string_lossy().into_owned(), job.to_string()]);
    HostRunner.run(agent).await.unwrap();
}

#[tokio::test]
async fn files_are_transferred_with_their_snapshots_and_refreshes() {
    basalt_facility::require!(missing());
    for ours in [true, false] {
        let near = Node::begin().await;
        let far = Node::begin().await;
        let volume = testing::volume("default", "data");
        let id = near.made(volume.clone(), Vec::new()).await;
        let root = near.files("default", id);
        std::fs::create_dir(root.join("home")).unwrap();
        std::fs::write(root.join("home/diary"), "then").unwrap();
        chown(root.join("home/diary"), Some(1234), Some(5)).unwrap();
        symlink("home/diary", root.join("latest")).unwrap();
        let taken = near.snapshot_of(id).await;
        std::fs::write(root.join("home/diary"), "now").unwrap();
        std::fs::write(root.join("passing"), "").unwrap();
        let taken = near.cluster.view().volume_snapshots.get(&(id, taken)).unwrap().clone();

        let copied = CustomVolume { origin: Origin::External, ..testing::volume("default", "copy") };
        let arriving = record(copied.id, snapshot::Stage::Receiving);
        let to = copied.id;
        let snapshots = vec![arriving.clone()];
        let create = VolumeCommand::Create { volume: Box::new(copied), snapshots: snapshots.clone() };
        copy((&near, &far), ours, (&volume, &[&taken]), (to, snapshots, false), create).await;
        let there = far.files("default", to);
        assert_eq!(read(&there), ("now".into(), 1234, true), "{ours}");
        assert!(there.join("passing").exists());

        std::fs::write(root.join("home/diary"), "later").unwrap();
        std::fs::remove_file(root.join("passing")).unwrap();
        let begin = VolumeCommand::BeginJob {
            id: to,
            work: Work::Receive,
            snapshots: Vec::new(),
            obsolete_snapshots: Vec::new(),
        };
        copy((&near, &far), ours, (&volume, &[&taken]), (to, Vec::new(), true), begin).await;
        assert_eq!(read(&far.files("default", to)), ("later".into(), 1234, true), "{ours}");
        assert!(!far.files("default", to).join("passing").exists());
        assert_eq!(far.job(to, Work::Restore(arriving.id)).await, None);
        assert_eq!(read(&far.files("default", to)), ("then".into(), 1234, true), "{ours}");
    }
}

#[tokio::test]
async fn disks_are_transferred_byte_by_byte() {
    basalt_facility::require!(missing());
    for ours in [true, false] {
        let near = Node::begin().await;
        let far = Node::begin().await;
        let config = testing::map(&[("size", "3MiB")]);
        let disk =
            |name| CustomVolume { content: Content::Block, config: config.clone(), ..testing::volume("default", name) };
        let volume = disk("disk");
        let id = near.made(volume.clone(), Vec::new()).await;
        let Attached::Device { disk: here, .. } = near.attached(id).await else { panic!("it is a disk") };
        let content: Vec<u8> =
            (0..3u32 << 20).map(|byte| if byte < 1 << 20 { 0 } else { (byte % 251) as u8 }).collect();
        std::fs::write(&here, &content).unwrap();
        let copied = CustomVolume { origin: Origin::External, ..disk("copy") };
        let to = copied.id;
        let create = VolumeCommand::Create { volume: Box::new(copied), snapshots: Vec::new() };
        copy((&near, &far), ours, (&volume, &[]), (to, Vec::new(), false), create).await;
        let Attached::Device { disk: there, .. } = far.attached(to).await else { panic!("it is a disk") };
        assert!(std::fs::read(there).unwrap() == content, "{ours}");
    }
}

#[tokio::test]
async fn an_aborted_copy_releases_its_source() {
    let near = Node::begin().await;
    let far = Node::begin().await;
    let volume = testing::volume("default", "data");
    let id = near.made(volume.clone(), Vec::new()).await;
    // Larger than the session's window, so that the source cannot finish without the target.
    std::fs::write(near.files("default", id).join("large"), vec![1; 48 << 20]).unwrap();
    let copied = CustomVolume { origin: Origin::External, ..testing::volume("default", "copy") };
    let to = copied.id;
    let create = VolumeCommand::Create { volume: Box::new(copied), snapshots: Vec::new() };
    let is_locked = || near.sender().pools.volume_lock(id).try_write().is_none();
    soon(|| !is_locked()).await;
    let started = async {
        // The volume is locked for the offer, and then again by the session.
        for locked in [true, false, true] {
            while is_locked() != locked {
                tokio::task::yield_now().await;
            }
        }
    };
    tokio::select! {
        () = copy((&near, &far), true, (&volume, &[]), (to, Vec::new(), false), create) => panic!("not aborted"),
        () = started => {}
    }
    soon(|| !is_locked()).await;
}

#[tokio::test]
async fn a_tenant_copies_from_no_private_server() {
    let node = Node::begin().await;
    let set = [("images.remote_allowed_addresses".to_owned(), Some("127.0.0.1/32".to_owned()))].into_iter().collect();
    node.cluster
        .propose(Command::Cluster(ClusterCommand::SetConfig { changes: set, expected_generation: None }))
        .await
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = RemoteOperation {
        url: format!("https://{}/1.0/operations/1", listener.local_addr().unwrap()),
        certificate: rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap().cert.pem(),
        control_secret: "a".into(),
        files_secret: "b".into(),
        policy: ServerPolicy { allowed_servers: None, requires_public_addresses: true },
    };
    let error = node.migrations().open(Transport::Outgoing(peer), PayloadKind::Files).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("has a private address"), "{error}");
    assert!(listener.into_std().unwrap().accept().is_err(), "it was never connected to");
}
