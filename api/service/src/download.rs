//! Image downloads, shared by all requests for the same image of the same server. A download is cancelled when its last
//! waiting request is dropped.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use basalt_model::Fingerprint;
use basalt_model::image::Protocol;
use basalt_port::image::ImageFacts;
use basalt_port::remote::{Offer, RemoteImage, Remotes, ServerPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::spawner::Spawner;

/// Running downloads of this member.
#[derive(Debug, Default)]
pub(crate) struct Downloads(Mutex<BTreeMap<DownloadKey, Weak<Download>>>);

/// Identity of a download. It includes the server, because a server can falsely claim the fingerprint of another
/// server's image.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DownloadKey {
    server: String,
    protocol: Protocol,
    certificate: String,
    fingerprint: Option<Fingerprint>,
    /// The rule for which servers may be contacted. Requests with different policies cannot share a download, because
    /// the policy also limits the redirects that the download follows.
    policy: ServerPolicy,
}

/// A download shared by all its waiters.
#[derive(Debug)]
pub(crate) struct Download {
    stage: watch::Receiver<Stage>,
    cancel: CancellationToken,
}

impl Drop for Download {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

#[derive(Debug, Clone)]
enum Stage {
    /// In progress, with a progress text.
    Running(String),
    Done(Result<ImageFacts, Error>),
}

impl Downloads {
    /// Returns the running download of `offer`, the image that the server offers under the requested name, or starts
    /// one.
    pub(crate) fn join_or_start(
        &self,
        remotes: &Arc<dyn Remotes>,
        spawner: &Spawner,
        remote_image: &RemoteImage,
        offer: &Offer,
    ) -> Arc<Download> {
        let key = DownloadKey {
            server: remote_image.source.server.clone(),
            protocol: remote_image.source.protocol,
            certificate: remote_image.source.certificate.clone(),
            fingerprint: offer.fingerprint.clone(),
            policy: remote_image.policy.clone(),
        };
        let mut downloads = self.0.lock();
        downloads.retain(|_, download| download.strong_count() > 0);
        if let Some(download) = downloads.get(&key).and_then(Weak::upgrade) {
            return download;
        }
        let (sender, stage) = watch::channel(Stage::Running(String::new()));
        let download = Arc::new(Download { stage, cancel: CancellationToken::new() });
        downloads.insert(key, Arc::downgrade(&download));
        let cancel = download.cancel.clone();
        let remotes = remotes.clone();
        let remote_image = remote_image.clone();
        let offer = offer.clone();
        spawner.spawn("image download", async move {
            let notify = |text: String| drop(sender.send_replace(Stage::Running(text)));
            let result = tokio::select! {
                () = cancel.cancelled() => return,
                result = remotes.pull(&remote_image, &offer, &notify) => result,
            };
            sender.send_replace(Stage::Done(result.map_err(Error::from)));
        });
        download
    }
}

impl Download {
    /// Waits for the result and reports progress. Dropping the future cancels the download only if nothing else waits
    /// for it.
    pub(crate) async fn wait_for_result(&self, report_progress: impl Fn(String)) -> Result<ImageFacts, Error> {
        let mut stage = self.stage.clone();
        loop {
            let current_stage = stage.borrow_and_update().clone();
            match current_stage {
                Stage::Done(result) => return result,
                Stage::Running(text) if text.is_empty() => {}
                Stage::Running(text) => report_progress(text),
            }
            if stage.changed().await.is_err() {
                return Err(Error::Unavailable("the download was aborted: this member is shutting down".into()));
            }
        }
    }
}
