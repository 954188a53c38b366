//! What a refresh changes about a copy besides its content: it gets exactly the snapshots of its source, and grows with it.

use basalt_model::command::VolumeCommand;
use basalt_model::instance::Config;
use basalt_model::keys::volume::SIZE;
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{ClusterState, Command};

use super::edit;
use crate::call::Call;
use crate::error::Error;

/// Proposes a refresh of `copy`, and returns the number of its job. If the source, which has the keys `source_config`, is
/// larger, the copy gets that size first, and keeps it if the refresh fails.
pub(crate) async fn begin(
    call: &Call,
    copy: &CustomVolume,
    source_config: &Config,
    begin: VolumeCommand,
) -> Result<u64, Error> {
    if let Some(grow) = grow_command(copy, source_config) {
        let mut grown = ClusterState::clone(&call.view);
        match grown.apply(&grow) {
            Ok(()) => {
                // A refresh that is refused must not change the size.
                grown.apply(&Command::Volume(begin.clone()))?;
                call.propose(grow).await?;
            }
            // The files may fit nevertheless, as where a quota keeps the copy smaller than its source.
            Err(_) if copy.content == Content::Files => {}
            Err(refusal) => return Err(refusal.into()),
        }
    }
    edit::begin_job(call, copy, begin).await
}

/// Returns the command that gives a copy the size of its source, if that is larger.
fn grow_command(copy: &CustomVolume, source_config: &Config) -> Option<Command> {
    let mut grown = copy.clone();
    // Another server can send any text.
    match SIZE.of(source_config).and(SIZE.text(source_config)) {
        Some(size) => grown.config.insert(SIZE.to_string(), size.to_owned()),
        None => grown.config.remove(SIZE.name()),
    };
    let limit = |volume: &CustomVolume| volume.size().unwrap_or(u64::MAX);
    if copy.content == Content::Iso || limit(&grown) <= limit(copy) {
        return None;
    }
    let CustomVolume { id, generation, description, config, .. } = grown;
    Some(Command::Volume(VolumeCommand::Update { id, expect: Some(generation), description, config }))
}
