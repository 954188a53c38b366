//! Checks of all hosts and of the cluster. Each member checks its own host, and the member that received the request
//! compares the results.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::member::Member;
use basalt_port::clock;
use basalt_port::doctor::NETWORKS_CHECK;
use basalt_service::doctor::{Answer, Answers, bundle};
use basalt_service::members::metadata;
use basalt_types::doctor::{Bundle, Checkup, Examined};
use futures_util::future::{join, join_all};
use http::StatusCode;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

const DOCTOR: &str = "/1.0/doctor";
const BUNDLE: &str = "/1.0/support-bundle";

/// How long another member may take to check its host.
const PEER_DEADLINE: Duration = Duration::from_secs(5);

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(DOCTOR, Access::Admin, Need::Inspect, checkup, "Problems of the hosts and of the cluster.")
            .while_joining()
            .at_member()
            .returns::<Checkup>(),
        // The logs name the objects of all projects, and clients.
        Route::get(BUNDLE, Access::Admin, Need::Cluster, support, "Problems, configuration and logs, without secrets.")
            .while_joining()
            .at_member()
            .returns::<Bundle>(),
    ]
}

async fn checkup(call: HttpCall) -> Reply {
    reply::sync(collect(&call, DOCTOR).await?.checkup)
}

async fn support(call: HttpCall) -> Reply {
    let found = collect(&call, BUNDLE).await?;
    if call.who.from_member {
        return reply::sync(found);
    }
    let view = call.view.clone();
    let standing = call.tasks.cluster.standing();
    reply::sync(blocking(move || bundle::complete(&view, &standing, found.checkup, found.files)).await?)
}

/// Runs work that grows with the number of instances.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Internal(error.to_string()))
}

/// Collects the results of `path` from all members. If the caller is another member, checks only this host.
async fn collect(call: &HttpCall, path: &str) -> Result<Bundle, Error> {
    if call.who.from_member {
        return Ok(own(call, path).await);
    }
    let found = ask_members(call, path).await?;
    if !found.checkup.findings.iter().any(|finding| finding.station == NETWORKS_CHECK) {
        return Ok(found);
    }
    // Shortly after a join or the start of an agent, the other end of a tunnel may not be set up yet.
    call.await_tunnels().await;
    ask_members(call, path).await
}

async fn ask_members(call: &HttpCall, path: &str) -> Result<Bundle, Error> {
    let me = call.me();
    let target = call.target();
    let chosen = call.other_target()?;
    let others = call.view.members.values().filter(|member| member.id != me);
    let others = others.filter(|member| target.is_none() || chosen == Some(member.id));
    let sent = clock::now();
    let others =
        others.map(|member| async move { (member.name.to_string(), ask(call, member, path).await, clock::now()) });
    let here = async { if chosen.is_none() { Some(own(call, path).await) } else { None } };
    let (others, here) = join(join_all(others), here).await;
    let here = here.map(|found| (call.my_name(), Ok(found), clock::now()));
    let mut answers = Answers::new();
    let mut files = BTreeMap::new();
    for (name, answer, received) in others.into_iter().chain(here) {
        let answer = match answer {
            Ok(found) => {
                files.extend(found.files.into_iter().map(|(file, text)| (format!("members/{name}/{file}"), text)));
                Answer::Checked { checkup: found.checkup, sent, received }
            }
            Err(error) => Answer::Missing(error.to_string()),
        };
        answers.insert(name, answer);
    }
    let view = call.view.clone();
    let standing = call.tasks.cluster.standing();
    let target = target.map(str::to_owned);
    let conclude =
        move || basalt_service::doctor::conclude(&view, &standing, &answers, target.as_deref(), clock::now());
    let checkup = blocking(conclude).await?;
    Ok(Bundle { checkup, files })
}

async fn own(call: &HttpCall, path: &str) -> Bundle {
    let me = call.me();
    let doctor = &call.ports.doctor;
    let facts = call.ports.membership.host();
    let began = clock::now();
    let links = call.view.members.values().filter(|member| member.id != me).map(|member| async move {
        let at = &member.announced;
        (member.name.to_string(), doctor.link(&at.cluster_address, &at.api_address).await)
    });
    let (mut checkup, links) = join(doctor.examine(&call.view, &facts), join_all(links)).await;
    let examined = Examined { began: began.0, ended: clock::now().0, links: links.into_iter().collect() };
    checkup.hosts.insert(call.my_name(), examined);
    let files = (path == BUNDLE).then(|| bundle::of_host(me, &facts, &*call.ports.telemetry, doctor.log()));
    Bundle { checkup, files: files.unwrap_or_default() }
}

/// Requests `path` from a member, even an offline one: without a quorum, the recorded health is not updated.
async fn ask(call: &HttpCall, member: &Member, path: &str) -> Result<Bundle, Error> {
    let late = |_| Error::Unavailable(format!("no response within {} s", PEER_DEADLINE.as_secs()));
    let asked = call.get_from_member(member.id, path);
    match tokio::time::timeout(PEER_DEADLINE, asked).await.map_err(late)?? {
        (StatusCode::OK, bytes) if path == BUNDLE => metadata(&bytes),
        (StatusCode::OK, bytes) => Ok(Bundle { checkup: metadata(&bytes)?, ..Bundle::default() }),
        (status, _) => Err(Error::Unavailable(format!("it returned {status}"))),
    }
}
