//! `POST /1.0/instances` with a backup file as its body, or with all files of an export with volumes.

mod volumes;

use basalt_model::target::Target;
use basalt_service::instance::import::{ImportOptions, owner, restore};
use basalt_service::instance::new_instance;
use basalt_service::outcome::Outcome;

use crate::call::HttpCall;
use crate::dialect::name_header;
use crate::routes::backup::receive::receive;
use crate::routes::backup::several;

/// The member that handles the request owns the instance.
pub(super) async fn post(call: HttpCall) -> Outcome {
    let project = call.project()?;
    let target = new_instance::target(&call, &project)?;
    let files = call.query("files").map(several::lengths).transpose()?;
    let with_volumes = match target {
        Target::Any => volumes::member(&call, &project, files.is_some()).await?,
        Target::Member(_) | Target::Group(_) => None,
    };
    let owner = owner::choose(&call, &project, &with_volumes.map_or_else(|| target.clone(), Target::Member))?;
    call.on(owner)?;
    let wanted = {
        let text = |name: &str| name_header(&call.headers, name).map(str::to_owned);
        ImportOptions { project, target, name: text("name")?, pool: text("pool")? }
    };
    match files {
        Some(lengths) => several::receive(&call, &lengths, |files| restore((*call).clone(), wanted, files, None)).await,
        None => {
            receive(&call, |file, arrived| restore((*call).clone(), wanted, (file, Vec::new()), Some(arrived))).await
        }
    }
}
