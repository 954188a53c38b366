//! The route that reads the audit logs of all members, merged by time.

use basalt_audit::read::{Cursor, MemberPage, Query, ReaderScope, merge};
use basalt_audit::request::caller;
use basalt_model::member::Member;
use basalt_service::members::parse_response_metadata;
use basalt_types::audit::{Missing, Page};
use futures_util::future::join_all;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    use Parameter::{Cursor, Identity, Limit, Object, OnlyProject, Search, Since, Until};
    vec![
        Route::get("/1.0/audit", Access::Trusted, Need::View, get, "Audit records of all members, newest first.")
            .with_parameters(&[Since, Until, OnlyProject, Identity, Object, Search, Limit, Cursor])
            .returns::<Page>(),
    ]
}

async fn get(call: HttpCall) -> Reply {
    // A caller with the right to read objects that belong to no project is one of the cluster's staff, and sees all
    // records. A tenant sees only the records of its projects.
    let is_staff = call.caller.rights.has_on_server(Need::ViewCluster);
    let reader = if is_staff {
        ReaderScope::Everything
    } else {
        ReaderScope::tenant(&call, caller::method_and_id(&call.caller))
    };
    let query = Query::parse(reader, |name| call.query(name))?;
    let cursor: Cursor = call.query("cursor").unwrap_or_default().parse()?;
    // Another member is collecting pages: return only the local records.
    if call.caller.is_from_member {
        return reply::sync(call.api.audit.read(query, &cursor).await?);
    }
    let url = call.request.take()?.uri().path_and_query().map(ToString::to_string).unwrap_or_default();
    let members: Vec<&Member> = call.view.members.values().filter(|member| !cursor.has_finished(member.id)).collect();
    let results = join_all(members.iter().map(|member| read_member_page(&call, member, &url, &query, &cursor))).await;
    let mut member_pages = Vec::new();
    let mut missing_members = Vec::new();
    for (member, result) in members.into_iter().zip(results) {
        match result {
            Ok(member_page) => member_pages.push((member.id, member_page)),
            Err(error) if is_staff => {
                missing_members.push(Missing { member: member.name.to_string(), reason: error.to_string() })
            }
            Err(_) => {
                missing_members = vec![Missing { member: String::new(), reason: "some records are unavailable".into() }]
            }
        }
    }
    let (records, cursor) = merge(member_pages, cursor, query.limit);
    // Members of release 0.1.0 ignore the search words and add no descriptions to records, so both are done here.
    let records = records.into_iter().filter_map(|record| query.describe_and_search(record)).collect();
    reply::sync(Page {
        records,
        cursor: cursor.map(|cursor| cursor.to_string()).unwrap_or_default(),
        missing: missing_members,
    })
}

async fn read_member_page(
    call: &HttpCall,
    member: &Member,
    url: &str,
    query: &Query,
    cursor: &Cursor,
) -> Result<MemberPage, Error> {
    if member.id == call.local_member_id() {
        call.api.audit.read(query.clone(), cursor).await
    } else if call.view.is_online(member.id) {
        parse_response_metadata(&call.query_member(member.id, url).await?)
    } else {
        Err(Error::Unavailable("it is offline".into()))
    }
}
