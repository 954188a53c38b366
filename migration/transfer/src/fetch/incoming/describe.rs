//! Descriptions of the receiver's existing content, against which the sender computes changes.

use std::io::SeekFrom;
use std::sync::Arc;

use basalt_storage::delta::{self, State};
use basalt_storage::{Attached, TreeView};
use tokio::fs::File;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use crate::error::Error;
use crate::export::keep_checksums;
use crate::pipe::Output;
use crate::scratch::Scratch;

/// Content that the sender needs a description of.
pub(super) enum Described {
    Nothing,
    /// A state that does not change during the transfer.
    State(State),
    /// The description of content that is about to change.
    File(File),
}

impl Described {
    pub(super) async fn before_it_changes(content: &Attached, scratch: &Scratch) -> Result<Self, Error> {
        let mut file = scratch.file().await?;
        let state = State { view: Arc::new(TreeView::of(content)), live: true };
        // Cache the checksums: if the next session is lost, too, everything would have to be read again.
        keep_checksums(state.clone()).await;
        delta::describe(state, &mut file).await?;
        file.seek(SeekFrom::Start(0)).await?;
        Ok(Described::File(file))
    }
}

pub(super) async fn describe(described: Described, output: &mut Output) -> Result<(), Error> {
    match described {
        Described::Nothing => {}
        Described::State(state) => delta::describe(state, output).await?,
        Described::File(mut file) => {
            tokio::io::copy(&mut file, output).await?;
            output.flush().await?;
        }
    }
    Ok(())
}
