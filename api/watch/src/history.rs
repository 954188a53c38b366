//! The history of the resource usage of instances, members and pools. Each member keeps the history of itself and of
//! its own instances and pools, outside the Raft log.
//!
//! ```text
//!   recorder --every 10 s--> store: one hour in memory --every 5 min--> archive: 2 days, 35 days, 400 days
//! ```
//! The archive is on disk. Its three periods have one sample per 5 minutes, per hour and per day, respectively.

mod archive;
mod recorder;
mod ring;
mod store;

use std::str::FromStr;
use std::sync::Arc;

use basalt_model::MemberName;
use basalt_port::clock;
use basalt_service::{Call, Error};
use basalt_types::history::History;

pub use recorder::{PreviousOwners, Recorder};
use store::Object;
pub use store::Store;

/// The period that a request for history covers. The period ends at the current time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Range {
    #[default]
    Hour,
    Day,
    Month,
    Year,
}

impl FromStr for Range {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "hour" => Ok(Range::Hour),
            "day" => Ok(Range::Day),
            "month" => Ok(Range::Month),
            "year" => Ok(Range::Year),
            other => Err(Error::invalid("range", format!("{other:?} is not hour, day, month or year"))),
        }
    }
}

pub async fn of_instance(call: &mut Call, store: &Arc<Store>, name: &str, range: Range) -> Result<History, Error> {
    let instance = call.find_instance_or_forward(name).await?;
    read(store, Object::Instance(instance.id), range).await
}

pub async fn of_member(call: &Call, store: &Arc<Store>, name: &str, range: Range) -> Result<History, Error> {
    let member = MemberName::new(name).ok().and_then(|name| call.view.member_named(&name));
    call.forward_unless_local(member.ok_or_else(|| Error::NotFound(format!("Cluster member {name:?}")))?.id)?;
    read(store, Object::Member, range).await
}

/// Returns the history of a pool on the member that the request's `target` parameter names, or else on this member.
pub async fn of_pool(call: &Call, store: &Arc<Store>, name: &str, range: Range) -> Result<History, Error> {
    let pool = call.find_pool(name)?;
    call.forward_to_target()?;
    read(store, Object::Pool(pool.name), range).await
}

async fn read(store: &Arc<Store>, object: Object, range: Range) -> Result<History, Error> {
    let history = run_blocking(store, move |store| store.read(&object, range, now_secs())).await;
    history.map_err(|error| Error::Internal(error.to_string()))
}

fn now_secs() -> u64 {
    const MICROS_PER_SECOND: u64 = 1_000_000;
    clock::now().0 / MICROS_PER_SECOND
}

/// Runs `work` on a blocking thread, because the store does disk I/O.
async fn run_blocking<T: Send + 'static>(
    store: &Arc<Store>,
    work: impl FnOnce(&Store) -> T + Send + 'static,
) -> std::io::Result<T> {
    let store = store.clone();
    Ok(tokio::task::spawn_blocking(move || work(&store)).await?)
}
