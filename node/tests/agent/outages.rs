//! A shared pool whose storage does not respond.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::command::PoolCommand;
use basalt_model::instance::{Intent, Phase};
use basalt_model::pool::{Pool, PoolKind, PoolStatus};
use basalt_model::{Command, testing};
use basalt_runtime::{
    AttachedCommand, CommandOutput, CommandRunner, ExecError, HostRunner, Invocation, StreamingCommand,
};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::agent::bed::{ME, Node, pool};

/// Far less than the agent's timers, which would get there too.
const PROMPTLY: Duration = Duration::from_secs(8);
const EXPORT: &str = "the-export";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    Responds,
    Hangs,
    TimesOut,
}

/// Runs the commands for the export as its server allows.
#[derive(Debug)]
struct Runner(watch::Receiver<Server>);

#[async_trait::async_trait]
impl CommandRunner for Runner {
    async fn run(&self, invocation: Invocation) -> Result<CommandOutput, ExecError> {
        if format!("{invocation:?}").contains(EXPORT) {
            let mut server = self.0.clone();
            let state = *server.wait_for(|state| *state != Server::Hangs).await.unwrap();
            if state == Server::TimesOut {
                return HostRunner.run(Invocation::new("sleep").arg("9").time_limit(Duration::from_millis(1))).await;
            }
        }
        HostRunner.run(invocation).await
    }

    async fn stream(&self, invocation: Invocation) -> Result<StreamingCommand, ExecError> {
        HostRunner.stream(invocation).await
    }

    async fn attach(&self, invocation: Invocation, stdio: [OwnedFd; 3]) -> Result<AttachedCommand, ExecError> {
        HostRunner.attach(invocation, stdio).await
    }
}

#[tokio::test]
async fn local_pools_do_not_wait_for_a_shared_one_whose_return_is_noticed_at_once() {
    basalt_facility::require!(basalt_facility::missing_exports());
    let (server, state) = watch::channel(Server::Hangs);
    let mut node = Node::without_agent();
    node.runner = Arc::new(Runner(state));
    let source = node.dir.path().join(EXPORT);
    std::fs::create_dir_all(source.join("basalt")).unwrap();
    std::fs::write(source.join("basalt/one-kernel"), "").unwrap();
    let config = testing::map(&[("source", source.to_str().unwrap())]);
    let shared = Pool { kind: PoolKind::Shared, config, ..testing::pool("common") };
    let name = shared.name.clone();
    node.cluster.apply(&Command::Pool(PoolCommand::Add(shared))).unwrap();
    node.start_agent();
    let id = node.create("local");
    node.run(id, Intent::Running);
    assert_eq!(timeout(PROMPTLY, node.settled(id)).await.unwrap(), (Phase::Running, None));

    let reported = async |is_ready: bool| {
        let found = node.until(|view| {
            let status = view.pools.get(&name)?.status.get(&ME)?;
            (matches!(status, PoolStatus::Ready { .. }) == is_ready).then_some(())
        });
        timeout(PROMPTLY, found).await.unwrap();
    };
    server.send_replace(Server::Responds);
    reported(true).await;
    server.send_replace(Server::TimesOut);
    node.sender().pools.get(&name).unwrap().images.list().await.unwrap_err();
    // A new pool makes the agent check all of them.
    node.cluster.apply(&pool("third")).unwrap();
    reported(false).await;
    server.send_replace(Server::Responds);
    reported(true).await;
}
