//! Routes for the files in file system volumes, over HTTP and SFTP. The member that owns the volume serves them.
//! `VOLUME_EDITORS` admits the clients that may change the volume.

use super::VOLUME_EDITORS;
use crate::route::{Need, OCTET_STREAM, Parameter, Route};
use crate::routes::files::{delete, get, get_in_snapshot, post, sftp};

pub(super) fn routes() -> Vec<Route> {
    const FILES_PATH: &str = "/{kind}/{volume}/files";
    vec![
        Route::get(
            FILES_PATH,
            VOLUME_EDITORS,
            Need::GuestData,
            get,
            "A file, the target of a link, or the names in a directory.",
        )
        .with_parameters(&[Parameter::Path, Parameter::Follow])
        .returns_raw(OCTET_STREAM)
        .returns::<Vec<String>>(),
        Route::post(FILES_PATH, VOLUME_EDITORS, Need::GuestData, post, "Writes a file, a link or a directory.")
            .works_without_quorum()
            .with_parameters(&[Parameter::Path])
            .takes_raw(OCTET_STREAM)
            .returns_nothing(),
        Route::delete(FILES_PATH, VOLUME_EDITORS, Need::GuestData, delete, "Removes a file or an empty directory.")
            .works_without_quorum()
            .with_parameters(&[Parameter::Path])
            .returns_nothing(),
        Route::get(
            "/{kind}/{volume}/snapshots/{snapshot}/files",
            VOLUME_EDITORS,
            Need::GuestData,
            get_in_snapshot,
            "A file, link or directory in a snapshot.",
        )
        .with_parameters(&[Parameter::Path, Parameter::Follow])
        .returns_raw(OCTET_STREAM)
        .returns::<Vec<String>>(),
        Route::get("/{kind}/{volume}/sftp", VOLUME_EDITORS, Need::GuestData, sftp, "The volume's files by SFTP.")
            .upgrades_to_protocol("SFTP"),
    ]
}
