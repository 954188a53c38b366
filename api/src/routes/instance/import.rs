//! `POST /1.0/instances` with a backup file as its body.

mod volumes;

use basalt_model::target::Target;
use basalt_service::instance::import::{ImportOptions, owner, restore};
use basalt_service::instance::new_instance;
use basalt_service::outcome::Outcome;

use crate::call::HttpCall;
use crate::dialect::name_header;
use crate::routes::backup::receive::receive;

/// The member that handles the request owns the instance.
pub(super) async fn post(call: HttpCall) -> Outcome {
    let project = call.project()?;
    let target = new_instance::target(&call, &project)?;
    let with_volumes = match target {
        Target::Any => volumes::member(&call, &project).await?,
        Target::Member(_) | Target::Group(_) => None,
    };
    let owner = owner::choose(&call, &project, &with_volumes.map_or_else(|| target.clone(), Target::Member))?;
    call.on(owner)?;
    let wanted = {
        let text = |name: &str| name_header(&call.headers, name).map(str::to_owned);
        ImportOptions { project, target, name: text("name")?, pool: text("pool")? }
    };
    receive(&call, |file, arrived| restore((*call).clone(), wanted, file, arrived)).await
}
