//! Per-member authentication state: the password hasher, login delays, and logins that are kept only in memory.

pub(crate) mod delay;
pub(crate) mod password;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use basalt_model::access::login::{LoginCommand, LoginId, Logins};
use basalt_model::access::{Access, AccessCommand};
use basalt_model::{Command, StateView};
use basalt_port::clock;
use basalt_service::{Call, Error, Service};
use parking_lot::Mutex;
use tokio::sync::watch;

use delay::Delays;
use password::Hasher;

#[derive(Debug, Default)]
pub struct Authenticator {
    pub(crate) hasher: Hasher,
    pub(crate) delays: Delays,
    /// Login links that were created on the unix socket while the cluster had no quorum, and the logins started with
    /// them.
    memory: Mutex<Memory>,
}

#[derive(Debug, Default)]
struct Memory {
    access: Access,
    /// Dropping an entry ends the open streams of its login.
    watched: BTreeMap<LoginId, watch::Sender<()>>,
}

/// Where a login or a link is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Cluster,
    Memory,
}

impl Authenticator {
    /// Returns the logins and links of both stores.
    pub(crate) fn stores(&self, view: &StateView) -> [(Store, Logins); 2] {
        [(Store::Cluster, view.access.logins.clone()), (Store::Memory, self.memory.lock().access.logins.clone())]
    }

    pub(crate) fn find<T>(&self, view: &StateView, get: impl Fn(&Logins) -> Option<T>) -> Option<(Store, T)> {
        self.stores(view).into_iter().find_map(|(store, logins)| Some((store, get(&logins)?)))
    }

    pub(crate) async fn apply(&self, service: &Service, store: Store, command: LoginCommand) -> Result<(), Error> {
        if store == Store::Cluster {
            return propose(service, command).await;
        }
        let view = service.latest();
        let mut memory = self.memory.lock();
        for command in [LoginCommand::DropExpired { at: clock::now() }, command] {
            AccessCommand::Login(command).apply(&mut memory.access, &*view)?;
        }
        let Memory { access, watched } = &mut *memory;
        watched.retain(|id, _| access.logins.open.get(id).is_some());
        Ok(())
    }

    /// Returns a channel that is closed when a login in memory is ended; `None` if that has happened already.
    pub(crate) fn watch(&self, id: LoginId) -> Option<watch::Receiver<()>> {
        let mut memory = self.memory.lock();
        memory.access.logins.open.get(&id)?;
        Some(memory.watched.entry(id).or_insert_with(|| watch::Sender::new(())).subscribe())
    }
}

pub(crate) async fn propose(service: &Service, command: LoginCommand) -> Result<(), Error> {
    service.tasks.propose(Command::Access(AccessCommand::Login(command))).await.map(drop)
}

/// Looks a credential up in this member's state, and if it is missing, in the state that a quorum confirms: another member
/// may have issued it a moment ago.
///
/// # Errors
/// The credential is missing, and there is no quorum.
pub(crate) async fn look_up<T>(service: &Service, find: impl Fn(&StateView) -> Option<T>) -> Result<Option<T>, Error> {
    let view = service.latest();
    match find(&view) {
        None if view.initialised() => Ok(find(&service.confirmed().await?)),
        found => Ok(found),
    }
}

/// Returns the IP address of the caller; `None` on the unix socket.
pub(crate) fn source(call: &Call) -> Option<IpAddr> {
    call.who.seen.address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical())
}
