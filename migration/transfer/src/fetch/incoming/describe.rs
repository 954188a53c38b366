//! Sends a description of the receiver's existing content: a list of its files with checksums, against which the sender
//! computes the changes.

use std::io::SeekFrom;
use std::sync::Arc;

use basalt_storage::delta::{self, State};
use basalt_storage::{Attached, TreeView};
use tokio::fs::File;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use crate::error::Error;
use crate::export::store_checksums;
use crate::pipe::Output;
use crate::scratch::TemporarySnapshots;

/// Content that the sender needs a description of.
pub(super) enum ContentToDescribe {
    Nothing,
    /// The files of a snapshot or volume (a `State`) that do not change during the transfer.
    State(State),
    /// A temporary file with the description of content that the transfer will change.
    File(File),
}

impl ContentToDescribe {
    /// Writes the description of the open volume `content` to a temporary file. `scratch` only provides the directory
    /// for that file.
    pub(super) async fn describe_to_file(content: &Attached, scratch: &TemporarySnapshots) -> Result<Self, Error> {
        let mut file = scratch.temporary_file().await?;
        // `is_live` means that the files may change while they are read.
        let state = State { view: Arc::new(TreeView::of(content)), is_live: true };
        // Cache the checksums. Otherwise all files would have to be read again if the transfer is interrupted later.
        store_checksums(state.clone()).await;
        delta::describe(state, &mut file).await?;
        file.seek(SeekFrom::Start(0)).await?;
        Ok(ContentToDescribe::File(file))
    }
}

pub(super) async fn describe(content: ContentToDescribe, output: &mut Output) -> Result<(), Error> {
    match content {
        ContentToDescribe::Nothing => {}
        ContentToDescribe::State(state) => delta::describe(state, output).await?,
        ContentToDescribe::File(mut file) => {
            tokio::io::copy(&mut file, output).await?;
            output.flush().await?;
        }
    }
    Ok(())
}
