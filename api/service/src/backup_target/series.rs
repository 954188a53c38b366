//! Shows a series (the backups of one instance or volume) under the current name of the instance or volume, rather than
//! its name at the last backup. The index of a series is the stored description of its instance or volume.

use basalt_model::volume::Record;
use basalt_port::backup_targets::StoredSeries;
use basalt_types::backup_file::Index;

use crate::call::Call;

/// Gives the index of a series the current name, pool and project of its instance or volume, if that still exists and
/// the caller may see it.
pub(super) fn apply_current_names(call: &Call, series: &mut StoredSeries) {
    let view = &call.view;
    // A series has the id of the volume for which it was begun. A move may have given that volume a new id, so look for
    // the volume that continues the series. The key of `backup_series` is a volume's id and a backup target.
    let series_record = view.backup_series.iter().find(|(_, series_record)| series_record.id == series.id);
    let id = series_record.map_or(series.id, |((volume, _), _)| *volume);
    let Some(volume) = view.volume(id).filter(|volume| call.caller.is_allowed_in(volume.project())) else { return };
    let index = &mut series.index;
    match volume.record {
        Record::Root(instance) => set_name_in_index(index, instance.name.as_str()),
        Record::Custom(custom) => {
            set_name_in_index(index, custom.name.as_str());
            index.pool = custom.pool.to_string();
        }
    }
    // `container` is the instance, even if it is a VM.
    if let Some(saved_instance) = &mut index.config.container {
        saved_instance.project = volume.project().to_string();
    }
    if let Some(saved_volume) = &mut index.config.volume {
        saved_volume.project = volume.project().to_string();
    }
}

/// Sets the name of the instance or volume that an index describes.
pub(super) fn set_name_in_index(index: &mut Index, name: &str) {
    name.clone_into(&mut index.name);
    if let Some(saved_instance) = &mut index.config.container {
        name.clone_into(&mut saved_instance.name);
    }
    if let Some(saved_volume) = &mut index.config.volume {
        name.clone_into(&mut saved_volume.name);
    }
}
