//! Restores a volume from a backup.

use basalt_model::VolumeId;
use basalt_storage::delta::{self, Before, State};
use basalt_storage::{Attached, Built, Error, Guid, NewVolume, Progress, Store, TreeView};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::InspectReader;

use super::manifest::{self, Saved};
use super::save::{CHANGES, DESCRIPTION};
use super::{Repository, chain};
use crate::store::WHAT;

const BUFFER_SIZE: usize = 1 << 20;
/// How error messages name the destination of a restore.
const PLACE: &str = "the storage pool";

impl Repository {
    /// Makes a new volume of a backup. With `check`, the result is compared with the description of the backup, if that is
    /// still there: that of the newest one always is. `progress` counts the bytes of the backup and its bases.
    pub async fn restore(
        &self,
        series: VolumeId,
        guid: Guid,
        store: &Store,
        to: &NewVolume,
        check: bool,
        progress: &Progress,
    ) -> Result<(), Error> {
        self.store.begin_transfer();
        let chain = chain::chain(&self.saved(series).await?, guid)?;
        let mut build = match store.streams.build(to, None).await? {
            Built::Already(_) => return Ok(()),
            Built::New(build) => build,
        };
        let mut manifests = Vec::new();
        for saved in &chain {
            manifests.push(self.manifest(series, saved).await?);
        }
        progress.set_total(manifests.iter().map(|manifest| manifest.changes.bytes).sum());
        for (number, (saved, manifest)) in chain.iter().zip(manifests).enumerate() {
            let attached = build.state(number > 0, manifest.disk).await?;
            // A backup without changes has no parts.
            if manifest.changes.count > 0 {
                let (near, far) = tokio::io::duplex(BUFFER_SIZE);
                let mut far = InspectReader::new(far, |bytes: &[u8]| progress.add(bytes.len() as u64));
                let name = format!("{}/{CHANGES}", manifest::data(series, saved.guid));
                let applied = async move {
                    let unpacked = Progress::new();
                    delta::receive_changes(PLACE, &attached, &mut far, &unpacked).await?;
                    progress.note_flattened(unpacked.flattened());
                    check_end_of_stream(&mut far).await
                };
                let (loaded, applied) = tokio::join!(self.load(&name, manifest.changes, near), applied);
                loaded?;
                applied?;
            }
        }
        if check && let Some(newest) = chain.last() {
            let attached = build.state(true, None).await?;
            self.check(series, newest, &attached).await?;
            // The check has passed, so earlier damage was repaired or temporary.
            if let Err(error) = self.unmark(series, |guid| chain.iter().any(|saved| saved.guid == guid)).await {
                tracing::warn!(%series, error = basalt_runtime::chain(&error), "cannot mark a backup as good");
            }
        }
        build.finish().await?;
        Ok(())
    }

    /// Compares a restored state with the description of its backup.
    async fn check(&self, series: VolumeId, saved: &Saved, attached: &Attached) -> Result<(), Error> {
        let manifest = self.manifest(series, saved).await?;
        if !self.is_described(series, &manifest).await? {
            return Ok(());
        }
        let state = State { view: TreeView::of(attached).into(), live: false };
        let (near, mut far) = tokio::io::duplex(BUFFER_SIZE);
        let name = format!("{}/{DESCRIPTION}", manifest::data(series, saved.guid));
        let (mut out, mut differences) = tokio::io::duplex(BUFFER_SIZE);
        let compared = async move { delta::send_changes(Before::Original(&mut far), &state, &mut out).await };
        let mut nowhere = tokio::io::sink();
        let counted = tokio::io::copy(&mut differences, &mut nowhere);
        let (loaded, compared, counted) = tokio::join!(self.load(&name, manifest.description, near), compared, counted);
        loaded?;
        compared?;
        match counted {
            Ok(0) => Ok(()),
            Ok(_) | Err(_) => {
                self.mark_damaged(series, saved.guid).await;
                Err(Error::invalid(WHAT, "what was restored differs from what was saved"))
            }
        }
    }
}

/// Checks that no data follows: a partly read stream would hide errors in its remainder.
async fn check_end_of_stream(input: &mut (impl AsyncRead + Unpin)) -> Result<(), Error> {
    match input.read(&mut [0]).await {
        Ok(0) => Ok(()),
        Ok(_) | Err(_) => Err(Error::invalid(WHAT, "a backup has trailing data")),
    }
}
