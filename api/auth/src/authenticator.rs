//! Per-member authentication state: the password hasher, the delays after failed logins, and logins that are kept only
//! in memory. A login is a user's session, and a link is a one-time URL that starts a login.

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

use delay::LoginDelays;
use password::Hasher;

#[derive(Debug, Default)]
pub struct Authenticator {
    pub(crate) hasher: Hasher,
    pub(crate) login_delays: LoginDelays,
    /// One-time login links that were created on the unix socket while the cluster had no quorum, and the logins
    /// started with them.
    memory_store: Mutex<MemoryStore>,
}

#[derive(Debug, Default)]
struct MemoryStore {
    /// The logins and links, in the same structure as in the replicated state, so that the same commands apply.
    access: Access,
    /// The senders of the channels that `watch_memory_login` returns. Dropping a sender closes its channel, which ends
    /// the streaming responses that were opened with that login.
    login_watchers: BTreeMap<LoginId, watch::Sender<()>>,
}

/// Where a login or a link is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoginStore {
    Cluster,
    Memory,
}

impl Authenticator {
    /// Returns the logins and links of both stores.
    pub(crate) fn logins_by_store(&self, view: &StateView) -> [(LoginStore, Logins); 2] {
        [
            (LoginStore::Cluster, view.access.logins.clone()),
            (LoginStore::Memory, self.memory_store.lock().access.logins.clone()),
        ]
    }

    /// Returns the first result of `lookup` in the two stores, with the store that it came from.
    pub(crate) fn find<T>(&self, view: &StateView, lookup: impl Fn(&Logins) -> Option<T>) -> Option<(LoginStore, T)> {
        self.logins_by_store(view).into_iter().find_map(|(store, logins)| Some((store, lookup(&logins)?)))
    }

    /// Carries out a command in `store`: proposes it to the cluster, or applies it to the logins in memory.
    pub(crate) async fn apply(&self, service: &Service, store: LoginStore, command: LoginCommand) -> Result<(), Error> {
        if store == LoginStore::Cluster {
            return propose_login_command(service, command).await;
        }
        let view = service.latest_view();
        let mut memory = self.memory_store.lock();
        for command in [LoginCommand::DropExpired { at: clock::now() }, command] {
            AccessCommand::Login(command).apply(&mut memory.access, &*view)?;
        }
        let MemoryStore { access, login_watchers } = &mut *memory;
        login_watchers.retain(|id, _| access.logins.active.get(id).is_some());
        Ok(())
    }

    /// Returns a channel that is closed when a login in memory is ended; `None` if that has happened already.
    pub(crate) fn watch_memory_login(&self, id: LoginId) -> Option<watch::Receiver<()>> {
        let mut memory = self.memory_store.lock();
        memory.access.logins.active.get(&id)?;
        Some(memory.login_watchers.entry(id).or_insert_with(|| watch::Sender::new(())).subscribe())
    }
}

pub(crate) async fn propose_login_command(service: &Service, command: LoginCommand) -> Result<(), Error> {
    service.tasks.propose(Command::Access(AccessCommand::Login(command))).await.map(drop)
}

/// Looks a credential up in this member's state and, if it is missing, in the state that a quorum confirms, because
/// another member may have issued it a moment ago.
///
/// # Errors
/// The credential is missing, and there is no quorum.
pub(crate) async fn find_or_ask_quorum<T>(
    service: &Service,
    lookup: impl Fn(&StateView) -> Option<T>,
) -> Result<Option<T>, Error> {
    let view = service.latest_view();
    match lookup(&view) {
        None if view.is_initialised() => Ok(lookup(&service.confirmed_view().await?)),
        credential => Ok(credential),
    }
}

/// Returns the IP address of the caller; `None` on the unix socket.
pub(crate) fn caller_address(call: &Call) -> Option<IpAddr> {
    call.caller.principal.address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical())
}
