//! Streams of an operation: clients attach sockets by secret, and the operation's work receives them.

use std::any::Any;
use std::collections::BTreeMap;

use basalt_port::secret;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// Sockets of one secret that may wait until the work takes them.
const QUEUE_LENGTH: usize = 16;

/// A [`SocketSender`] for each secret that can be redeemed. Only the code that creates and attaches streams knows the
/// type of their sockets. They are kept after the end: a client whose streams attach too late has the right secrets,
/// and reads the result from the operation.
#[derive(Debug, Default)]
pub(super) struct Sockets(Mutex<BTreeMap<String, Box<dyn Any + Send>>>);

/// Where the next socket of a secret goes.
#[derive(Debug)]
pub enum SocketSender<S> {
    /// The secret works once.
    One(oneshot::Sender<S>),
    /// The secret works any number of times.
    Many(mpsc::Sender<S>),
}

impl<S> SocketSender<S> {
    /// Passes a socket to the work. If that has ended meanwhile, the socket is dropped.
    pub async fn send(self, socket: S) {
        match self {
            SocketSender::One(work) => drop(work.send(socket)),
            SocketSender::Many(work) => drop(work.send(socket).await),
        }
    }
}

impl Sockets {
    fn add<S: Send + 'static>(&self, sender: SocketSender<S>) -> String {
        let secret = secret::random_secret();
        self.0.lock().insert(secret.clone(), Box::new(sender));
        secret
    }

    pub(super) fn expect_one<S: Send + 'static>(&self) -> (String, oneshot::Receiver<S>) {
        let (sender, receiver) = oneshot::channel();
        (self.add(SocketSender::One(sender)), receiver)
    }

    pub(super) fn expect_many<S: Send + 'static>(&self) -> (String, mpsc::Receiver<S>) {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        (self.add(SocketSender::Many(sender)), receiver)
    }

    pub(super) fn redeem<S: Send + 'static>(&self, secret: &str) -> Option<SocketSender<S>> {
        let mut all = self.0.lock();
        if let Some(SocketSender::Many(sender)) = all.get(secret)?.downcast_ref::<SocketSender<S>>() {
            return Some(SocketSender::Many(sender.clone()));
        }
        all.remove(secret)?.downcast().ok().map(|waiting| *waiting)
    }

    pub(super) fn has_secret(&self, secret: &str) -> bool {
        self.0.lock().contains_key(secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_secret_works_once_or_any_number_of_times() {
        let sockets = Sockets::default();
        let (once, one) = sockets.expect_one::<u8>();
        let (often, mut many) = sockets.expect_many::<u8>();
        sockets.redeem(&once).unwrap().send(1u8).await;
        assert_eq!(one.await, Ok(1));
        assert!(sockets.redeem::<u8>(&once).is_none() && !sockets.has_secret(&once));
        for socket in [2u8, 3] {
            sockets.redeem(&often).unwrap().send(socket).await;
            assert_eq!(many.recv().await, Some(socket));
        }
        // The work has ended: who comes late is not kept waiting.
        drop(many);
        sockets.redeem(&often).unwrap().send(4u8).await;
        assert!(sockets.has_secret(&often) && sockets.redeem::<u8>("unknown").is_none());
    }
}
