//! Routes of `basalt doctor` and of support bundles, which check all hosts and the cluster. Each member checks its own
//! host, and the member that received the request compares the results.
//!
//! A `Checkup` holds the findings of the checks. A support `Bundle` is a checkup together with files, such as logs. The
//! functions here use `Bundle` for both routes; for `basalt doctor`, it has no files.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::member::Member;
use basalt_port::clock;
use basalt_port::doctor::NETWORKS_CHECK;
use basalt_service::doctor::{HostCheckResponse, HostCheckResponses, bundle};
use basalt_service::members::parse_response_metadata;
use basalt_types::doctor::{Bundle, Checkup, HostMeasurements};
use futures_util::future::{join, join_all};
use http::StatusCode;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

const DOCTOR_PATH: &str = "/1.0/doctor";
const BUNDLE_PATH: &str = "/1.0/support-bundle";

/// How long another member may take to check its host.
const PEER_DEADLINE: Duration = Duration::from_secs(5);

/// Returns the routes. The query parameter `target` limits the host checks to the member that it names.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            DOCTOR_PATH,
            Access::Unrestricted,
            Need::ViewCluster,
            get_checkup,
            "Problems of the hosts and of the cluster.",
        )
        .served_on_unix_socket_without_cluster()
        .with_target_member_parameter()
        .returns::<Checkup>(),
        // `Need::ViewCluster` is not enough, because the logs name clients and the objects of all projects.
        Route::get(
            BUNDLE_PATH,
            Access::Unrestricted,
            Need::EditCluster,
            get_support_bundle,
            "Problems, configuration and logs, without secrets.",
        )
        .served_on_unix_socket_without_cluster()
        .with_target_member_parameter()
        .returns::<Bundle>(),
    ]
}

async fn get_checkup(call: HttpCall) -> Reply {
    reply::sync(collect_results(&call, DOCTOR_PATH).await?.checkup)
}

async fn get_support_bundle(call: HttpCall) -> Reply {
    let result = collect_results(&call, BUNDLE_PATH).await?;
    if call.caller.is_from_member {
        return reply::sync(result);
    }
    let view = call.view.clone();
    let raft_status = call.tasks.cluster.raft_status();
    reply::sync(run_blocking(move || bundle::build_bundle(&view, &raft_status, result.checkup, result.files)).await?)
}

/// Runs work whose duration grows with the number of instances on a blocking thread.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Internal(error.to_string()))
}

/// Collects the results of `path` from all members. If the caller is another member, checks only this host.
async fn collect_results(call: &HttpCall, path: &str) -> Result<Bundle, Error> {
    if call.caller.is_from_member {
        return Ok(check_this_host(call, path).await);
    }
    let result = check_members(call, path).await?;
    // `station` is the name of the check that produced the finding.
    if !result.checkup.findings.iter().any(|finding| finding.station == NETWORKS_CHECK) {
        return Ok(result);
    }
    // The check of the networks tests the tunnels between members. Shortly after a member has joined or its agent has
    // started, the other end of a tunnel may not be set up yet, so wait for the tunnels and check again.
    call.await_tunnels().await;
    check_members(call, path).await
}

async fn check_members(call: &HttpCall, path: &str) -> Result<Bundle, Error> {
    let local_member = call.local_member_id();
    let target = call.target();
    let remote_target = call.remote_target_member()?;
    let other_members = call.view.members.values().filter(|member| member.id != local_member);
    let other_members = other_members.filter(|member| target.is_none() || remote_target == Some(member.id));
    let sent_at = clock::now();
    let remote_checks = other_members
        .map(|member| async move { (member.name.to_string(), request_check(call, member, path).await, clock::now()) });
    let local_check = async { if remote_target.is_none() { Some(check_this_host(call, path).await) } else { None } };
    let (remote_results, local_result) = join(join_all(remote_checks), local_check).await;
    let local_result = local_result.map(|result| (call.local_member_name(), Ok(result), clock::now()));
    let mut responses = HostCheckResponses::new();
    let mut files = BTreeMap::new();
    for (name, check_result, received_at) in remote_results.into_iter().chain(local_result) {
        let response = match check_result {
            Ok(result) => {
                files.extend(result.files.into_iter().map(|(file, text)| (format!("members/{name}/{file}"), text)));
                HostCheckResponse::Checked { checkup: result.checkup, sent_at, received_at }
            }
            Err(error) => HostCheckResponse::Unanswered(error.to_string()),
        };
        responses.insert(name, response);
    }
    let view = call.view.clone();
    let raft_status = call.tasks.cluster.raft_status();
    let target = target.map(str::to_owned);
    let build_report =
        move || basalt_service::doctor::build_checkup(&view, &raft_status, &responses, target.as_deref(), clock::now());
    let checkup = run_blocking(build_report).await?;
    Ok(Bundle { checkup, files })
}

async fn check_this_host(call: &HttpCall, path: &str) -> Bundle {
    let local_member = call.local_member_id();
    let doctor = &call.ports.doctor;
    let facts = call.ports.membership.host_facts();
    let started_at = clock::now();
    let links = call.view.members.values().filter(|member| member.id != local_member).map(|member| async move {
        let addresses = &member.announced;
        (member.name.to_string(), doctor.probe_link(&addresses.cluster_address, &addresses.api_address).await)
    });
    let (mut checkup, links) = join(doctor.examine(&call.view, &facts), join_all(links)).await;
    let host_record =
        HostMeasurements { began: started_at.0, ended: clock::now().0, links: links.into_iter().collect() };
    checkup.hosts.insert(call.local_member_name(), host_record);
    let files = (path == BUNDLE_PATH)
        .then(|| bundle::host_files(local_member, &facts, &*call.ports.telemetry, doctor.recent_log()));
    Bundle { checkup, files: files.unwrap_or_default() }
}

/// Requests `path` from a member, even an offline one: without a quorum, the recorded health is not updated. The result
/// is in the `metadata` field of the response.
async fn request_check(call: &HttpCall, member: &Member, path: &str) -> Result<Bundle, Error> {
    let timeout_error = |_| Error::Unavailable(format!("no response within {} s", PEER_DEADLINE.as_secs()));
    let request = call.get_from_member(member.id, path);
    match tokio::time::timeout(PEER_DEADLINE, request).await.map_err(timeout_error)?? {
        (StatusCode::OK, bytes) if path == BUNDLE_PATH => parse_response_metadata(&bytes),
        (StatusCode::OK, bytes) => Ok(Bundle { checkup: parse_response_metadata(&bytes)?, ..Bundle::default() }),
        (status, _) => Err(Error::Unavailable(format!("it returned {status}"))),
    }
}
