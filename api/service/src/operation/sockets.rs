//! Streams of an operation: clients attach sockets by presenting a secret, and the operation's task receives them.

use std::any::Any;
use std::collections::BTreeMap;

use basalt_port::secret;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// Number of sockets per secret that may be queued until the operation's task takes them.
const QUEUE_LENGTH: usize = 16;

/// A [`SocketSender`] for each valid secret. The senders are stored as `Any`, because only the code that creates and
/// attaches streams knows the socket type. Secrets stay valid after the operation has ended, so that a client that
/// attaches too late is still accepted and reads the result from the operation.
#[derive(Debug, Default)]
pub(super) struct Sockets(Mutex<BTreeMap<String, Box<dyn Any + Send>>>);

/// The channel through which a socket attached with a given secret reaches the operation's task.
#[derive(Debug)]
pub enum SocketSender<S> {
    /// The secret works once.
    One(oneshot::Sender<S>),
    /// The secret works any number of times.
    Many(mpsc::Sender<S>),
}

impl<S> SocketSender<S> {
    /// Passes a socket to the operation's task. If the task has ended, the socket is dropped.
    pub async fn send(self, socket: S) {
        match self {
            SocketSender::One(sender) => drop(sender.send(socket)),
            SocketSender::Many(sender) => drop(sender.send(socket).await),
        }
    }
}

impl Sockets {
    fn add<S: Send + 'static>(&self, sender: SocketSender<S>) -> String {
        let secret = secret::random_secret();
        self.0.lock().insert(secret.clone(), Box::new(sender));
        secret
    }

    /// Returns a new single-use secret, and the receiver of the socket that is attached with it.
    pub(super) fn expect_one<S: Send + 'static>(&self) -> (String, oneshot::Receiver<S>) {
        let (sender, receiver) = oneshot::channel();
        (self.add(SocketSender::One(sender)), receiver)
    }

    /// Returns a new reusable secret, and the receiver of all sockets that are attached with it.
    pub(super) fn expect_many<S: Send + 'static>(&self) -> (String, mpsc::Receiver<S>) {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        (self.add(SocketSender::Many(sender)), receiver)
    }

    /// Returns the sender for `secret`, and removes the secret if it is for single use.
    pub(super) fn redeem<S: Send + 'static>(&self, secret: &str) -> Option<SocketSender<S>> {
        let mut senders = self.0.lock();
        if let Some(SocketSender::Many(sender)) = senders.get(secret)?.downcast_ref::<SocketSender<S>>() {
            return Some(SocketSender::Many(sender.clone()));
        }
        senders.remove(secret)?.downcast().ok().map(|boxed_sender| *boxed_sender)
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
        let (single_use_secret, single_receiver) = sockets.expect_one::<u8>();
        let (reusable_secret, mut queue_receiver) = sockets.expect_many::<u8>();
        sockets.redeem(&single_use_secret).unwrap().send(1u8).await;
        assert_eq!(single_receiver.await, Ok(1));
        assert!(sockets.redeem::<u8>(&single_use_secret).is_none() && !sockets.has_secret(&single_use_secret));
        for socket in [2u8, 3] {
            sockets.redeem(&reusable_secret).unwrap().send(socket).await;
            assert_eq!(queue_receiver.recv().await, Some(socket));
        }
        // After the operation's task has dropped its receiver, the secret stays valid, and `send` does not block.
        drop(queue_receiver);
        sockets.redeem(&reusable_secret).unwrap().send(4u8).await;
        assert!(sockets.has_secret(&reusable_secret) && sockets.redeem::<u8>("unknown").is_none());
    }
}
