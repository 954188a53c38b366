use std::path::Path;
use std::time::Duration;

use basalt_driver::host::find_program;
use basalt_layers::Format;
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use serde_json::json;

use super::*;
use crate::driver::CONNECT_TIMEOUT;
use crate::qmp::{BlockExportAdd, NbdServerStart};

const SIZE: u64 = 64 << 20;

async fn run(program: &str, arguments: impl IntoIterator<Item = impl Into<String>>) {
    HostRunner.run(Invocation::new(program).args(arguments)).await.unwrap();
}

/// Lists a new top layer, as the pool does.
async fn push(chain: &mut Chain) {
    chain.lower_layers.push(std::mem::replace(&mut chain.top, Layer::new(Format::Qcow2, SIZE)));
    run("qemu-img", ["create", "-f", "qcow2", chain.path(&chain.top).to_str().unwrap(), "64M"]).await;
    chain.write().unwrap();
}

/// Reads or writes as the guest.
async fn guest(directory: &Path, commands: &[&str]) {
    let disk = format!("nbd+unix:///root?socket={}", directory.join("nbd").display());
    run("qemu-io", commands.iter().flat_map(|command| ["-c", command]).chain(["-f", "raw", &disk])).await;
}

async fn switch(directory: &Path, drive: &Drive, mut chain: Chain) {
    let mut qmp = loop {
        match Qmp::connect(&directory.join("qmp"), CONNECT_TIMEOUT).await {
            Ok(qmp) => break qmp,
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    let addr = json!({ "type": "unix", "data": { "path": directory.join("nbd") } });
    qmp.run(&NbdServerStart { addr }).await.unwrap();
    let export = json!({ "type": "nbd", "id": "root", "node-name": drive.id(), "name": "root", "writable": true });
    qmp.run(&BlockExportAdd { export }).await.unwrap();
    let cache = drive.cache();
    // The number of steps that a killed agent has completed.
    for done in 0..5 {
        guest(directory, &[&format!("write -P {} {done}M 4k", done + 1)]).await;
        let below = chain.top;
        push(&mut chain).await;
        if done > 0 {
            let file = open_layer(&chain, &chain.top, true, cache).unwrap();
            qmp.add_block_node(&file, |filename| chain.top.file_node(filename, cache)).await.unwrap();
        }
        if done > 1 {
            qmp.run(&BlockdevAdd { node: chain.top.top_node(None, cache) }).await.unwrap();
        }
        if done > 2 {
            qmp.run(&BlockdevSnapshot { node: below.top_node_name(), overlay: chain.top.top_node_name() })
                .await
                .unwrap();
        }
        if done > 3 {
            push(&mut chain).await;
        }
        for _ in 0..2 {
            assert_eq!(switch_to_chain(&mut qmp, drive, &chain).await.unwrap(), LayerSwitch::Current);
        }
        let frozen =
            || chain.lower_layers.iter().map(|layer| std::fs::read(chain.path(layer)).unwrap()).collect::<Vec<_>>();
        let before = frozen();
        guest(directory, &["write -P 9 32M 4k", &format!("read -P {} {done}M 4k", done + 1)]).await;
        assert!(frozen() == before, "a frozen layer has changed after {done} steps");
        assert!(
            !remove_unused_layer_nodes(&mut qmp).await.unwrap().contains(&below.top_node_name()),
            "it is still open for writing"
        );
    }
    // A merge replaces the lowest layer. Its other content shows that QEMU reads the new file.
    chain.lower_layers[0] = Layer::new(Format::Raw, SIZE);
    std::fs::write(chain.path(&chain.lower_layers[0]), [7; 4096]).unwrap();
    switch_to_chain(&mut qmp, drive, &chain).await.unwrap();
    guest(directory, &["read -P 7 0 4k", "read -P 2 1M 4k", "read -P 5 4M 4k", "read -P 9 32M 4k"]).await;
    assert_eq!(
        remove_unused_layer_nodes(&mut qmp).await.unwrap().len(),
        chain.lower_layers.len() + 2,
        "the old nodes are closed"
    );
}

#[tokio::test]
async fn qemu_follows_its_list_after_any_interrupted_switch() {
    let missing = ["qemu-system-x86_64", "qemu-io", "qemu-img"].into_iter().find(|name| find_program(name).is_none());
    basalt_facility::require!(missing.map(|name| format!("{name} is not installed")));
    let directory = tempfile::tempdir().unwrap();
    let chain = Chain::from_layers(directory.path(), &[Layer::new(Format::Raw, SIZE)]).unwrap();
    File::create(chain.path(&chain.top)).unwrap().set_len(SIZE).unwrap();
    chain.write().unwrap();
    let drive = Drive::inspect_root(directory.path()).unwrap();
    assert_eq!(drive.size, SIZE);
    let (nodes, top) = chain.nodes(true, drive.cache());
    let nodes = nodes.into_iter().chain([drive.raw_node_over(top.into())]);
    let control = format!("unix:{},server=on,wait=off", directory.path().join("qmp").display());
    let arguments = ["-M", "none", "-nodefaults", "-display", "none", "-qmp", &control].map(str::to_owned);
    let arguments = arguments.into_iter().chain(nodes.flat_map(|node| ["-blockdev".to_owned(), node.to_string()]));
    tokio::select! {
        () = switch(directory.path(), &drive, chain) => {}
        () = run("qemu-system-x86_64", arguments) => panic!("QEMU has ended"),
    }
}
