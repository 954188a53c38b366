//! The driver `ceph` against a real Ceph.

mod conformance;
mod fencing;
mod pools;

use std::path::Path;

use basalt_facility::ceph::{Ceph, RBD_USER};
use basalt_model::pool::PoolKind;

use crate::bed::{Host, Hosts};

struct Bed {
    hosts: Hosts,
    ceph: Ceph,
    _directory: tempfile::TempDir,
}

impl Bed {
    /// Starts Ceph with the OSD pool `p`.
    fn start() -> Self {
        Self::of(|directory, monitor| Ceph::start(directory, None, monitor))
    }

    /// Returns once the manager reports the capacity.
    fn with_manager() -> Self {
        let bed = Self::of(Ceph::start_with_manager);
        let begun = std::time::Instant::now();
        while !bed.ceph.run("ceph df --format=json").contains("\"name\":\"p\"") {
            assert!(begun.elapsed().as_secs() < 120, "the manager reports nothing");
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        bed
    }

    fn of(start: impl FnOnce(&Path, std::net::SocketAddr) -> Ceph) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let ceph = start(&directory.path().join("ceph"), free);
        ceph.run("ceph osd pool create p 4");
        ceph.run("rbd pool init p");
        let conf = Some(ceph.conf().display().to_string());
        let hosts = Hosts::new(PoolKind::Ceph, &[("source", "p"), ("ceph.user.name", RBD_USER)], conf);
        Bed { hosts, ceph, _directory: directory }
    }

    fn host(&self, node: u64) -> Host {
        self.hosts.host(node)
    }

    fn images(&self) -> usize {
        self.ceph.run("rbd ls p").lines().count() + self.ceph.run("rbd trash ls --all p").lines().count()
    }
}
