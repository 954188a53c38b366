//! Routes for the files in an instance. Files are transferred over plain HTTP, with their attributes in headers, or
//! over SFTP. The member that owns the instance serves these requests.

use crate::route::{Access, Need, OCTET_STREAM, Parameter, Route};
use crate::routes::files::{delete, get, get_in_snapshot, post, sftp};
use crate::stream::files;

/// Returns the routes. `works_without_quorum` marks routes that change nothing in the cluster's state. The query
/// parameter `Details` adds attributes to a directory listing, and `Follow` follows a symbolic link.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/{name}/files",
            Access::Trusted,
            Need::GuestData,
            get,
            "A file, the target of a link, or the names in a directory.",
        )
        .with_parameters(&[Parameter::Path, Parameter::Details, Parameter::Follow])
        .returns_raw(OCTET_STREAM)
        .lists::<files::Entry>(),
        Route::post("/{name}/files", Access::Trusted, Need::GuestData, post, "Writes a file, a link or a directory.")
            .works_without_quorum()
            .with_parameters(&[Parameter::Path])
            .takes_raw(OCTET_STREAM)
            .returns_nothing(),
        Route::delete(
            "/{name}/files",
            Access::Trusted,
            Need::GuestData,
            delete,
            "Removes a file or an empty directory.",
        )
        .works_without_quorum()
        .with_parameters(&[Parameter::Path])
        .returns_nothing(),
        Route::get(
            "/{name}/snapshots/{snapshot}/files",
            Access::Trusted,
            Need::GuestData,
            get_in_snapshot,
            "A file, link or directory in a snapshot.",
        )
        .with_parameters(&[Parameter::Path, Parameter::Details, Parameter::Follow])
        .returns_raw(OCTET_STREAM)
        .lists::<files::Entry>(),
        Route::get("/{name}/sftp", Access::Trusted, Need::GuestData, sftp, "The guest's files by SFTP.")
            .upgrades_to_protocol("SFTP"),
    ]
}
