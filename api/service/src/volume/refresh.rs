//! Starts the refresh of a volume's copy, and first enlarges the copy if its source has grown.

use basalt_model::command::VolumeCommand;
use basalt_model::instance::Config;
use basalt_model::keys::volume::SIZE;
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{ClusterState, Command};

use super::edit;
use crate::call::Call;
use crate::error::Error;

/// Proposes a refresh of `copy`, and returns the number of its job. `source_config` is the configuration of the source
/// volume. If the source is larger, the copy gets the source's size first, and keeps that size if the refresh fails.
pub(crate) async fn begin(
    call: &Call,
    copy: &CustomVolume,
    source_config: &Config,
    refresh_command: VolumeCommand,
) -> Result<u64, Error> {
    if let Some(resize_command) = grow_command(copy, source_config) {
        let mut trial_state = ClusterState::clone(&call.view);
        match trial_state.apply(&resize_command) {
            Ok(()) => {
                // Try the refresh on the trial state first, because a refresh that is refused must not change the size.
                trial_state.apply(&Command::Volume(refresh_command.clone()))?;
                call.propose(resize_command).await?;
            }
            // The copy cannot grow, for example because of a project quota. Refresh a file system volume anyway,
            // because the source's files may fit into the smaller size.
            Err(_) if copy.content == Content::Files => {}
            Err(refusal) => return Err(refusal.into()),
        }
    }
    edit::begin_job(call, copy, refresh_command).await
}

/// Returns the command that gives a copy the size of its source, if that is larger.
fn grow_command(copy: &CustomVolume, source_config: &Config) -> Option<Command> {
    let mut resized_copy = copy.clone();
    // The source may be on another server, which can send any text as the size. Use the text only if `SIZE.of` parses
    // it.
    match SIZE.of(source_config).and(SIZE.text(source_config)) {
        Some(size) => resized_copy.config.insert(SIZE.to_string(), size.to_owned()),
        None => resized_copy.config.remove(SIZE.name()),
    };
    let size_limit_of = |volume: &CustomVolume| volume.size().unwrap_or(u64::MAX);
    if copy.content == Content::Iso || size_limit_of(&resized_copy) <= size_limit_of(copy) {
        return None;
    }
    let CustomVolume { id, generation, description, config, .. } = resized_copy;
    Some(Command::Volume(VolumeCommand::Update { id, expected_generation: Some(generation), description, config }))
}
