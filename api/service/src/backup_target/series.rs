//! Names a series of backups after what its instance or volume is called now, rather than at its last backup.

use basalt_model::volume::Record;
use basalt_port::backup_targets::StoredSeries;
use basalt_types::backup_file::Index;

use crate::call::Call;

/// Gives the index of a series the current name, pool and project of its instance or volume, if that still exists and
/// the caller may see it.
pub(super) fn apply_current_names(call: &Call, series: &mut StoredSeries) {
    let view = &call.view;
    // A volume that was moved has another id than its series.
    let recorded = view.series.iter().find(|(_, recorded)| recorded.id == series.id);
    let id = recorded.map_or(series.id, |((volume, _), _)| *volume);
    let Some(volume) = view.volume(id).filter(|volume| call.caller.is_allowed_in(volume.project())) else { return };
    let index = &mut series.index;
    match volume.record {
        Record::Root(instance) => set_name_in_index(index, instance.name.as_str()),
        Record::Custom(custom) => {
            set_name_in_index(index, custom.name.as_str());
            index.pool = custom.pool.to_string();
        }
    }
    if let Some(saved) = &mut index.config.container {
        saved.project = volume.project().to_string();
    }
    if let Some(saved) = &mut index.config.volume {
        saved.project = volume.project().to_string();
    }
}

/// Changes the name of what an index describes.
pub(super) fn set_name_in_index(index: &mut Index, name: &str) {
    name.clone_into(&mut index.name);
    if let Some(saved) = &mut index.config.container {
        name.clone_into(&mut saved.name);
    }
    if let Some(saved) = &mut index.config.volume {
        name.clone_into(&mut saved.name);
    }
}
