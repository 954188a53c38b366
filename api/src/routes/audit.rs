//! The audit logs of all members, as one.

use basalt_audit::read::{Cursor, Part, Query, Reader, merge};
use basalt_audit::request::caller;
use basalt_model::member::Member;
use basalt_service::members::metadata;
use basalt_types::audit::{Missing, Page};
use futures_util::future::join_all;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    use Parameter::{Cursor, Identity, Limit, Object, OnlyProject, Search, Since, Until};
    vec![
        Route::get("/1.0/audit", Access::Projects, Need::View, get, "Audit records of all members, newest first.")
            .with(&[Since, Until, OnlyProject, Identity, Object, Search, Limit, Cursor])
            .returns::<Page>(),
    ]
}

async fn get(call: HttpCall) -> Reply {
    let is_staff = call.who.rights.on_server(Need::Inspect);
    let reader = if is_staff { Reader::Everything } else { Reader::tenant(&call, caller::identity(&call.who)) };
    let query = Query::parse(reader, |name| call.query(name))?;
    let cursor: Cursor = call.query("cursor").unwrap_or_default().parse()?;
    if call.who.from_member {
        return reply::sync(call.api.audit.read(query, &cursor).await?);
    }
    let url = call.request.take()?.uri().path_and_query().map(ToString::to_string).unwrap_or_default();
    let members: Vec<&Member> = call.view.members.values().filter(|member| !cursor.has_finished(member.id)).collect();
    let answers = join_all(members.iter().map(|member| part(&call, member, &url, &query, &cursor))).await;
    let mut parts = Vec::new();
    let mut missing = Vec::new();
    for (member, answer) in members.into_iter().zip(answers) {
        match answer {
            Ok(part) => parts.push((member.id, part)),
            Err(error) if is_staff => {
                missing.push(Missing { member: member.name.to_string(), reason: error.to_string() })
            }
            Err(_) => missing = vec![Missing { member: String::new(), reason: "some records are unavailable".into() }],
        }
    }
    let (records, cursor) = merge(parts, cursor, query.limit);
    // Members of release 0.1.0 neither search nor describe their records.
    let records = records.into_iter().filter_map(|record| query.search(record)).collect();
    reply::sync(Page { records, cursor: cursor.map(|cursor| cursor.to_string()).unwrap_or_default(), missing })
}

async fn part(call: &HttpCall, member: &Member, url: &str, query: &Query, cursor: &Cursor) -> Result<Part, Error> {
    if member.id == call.me() {
        call.api.audit.read(query.clone(), cursor).await
    } else if call.view.online(member.id) {
        metadata(&call.ask_member(member.id, url).await?)
    } else {
        Err(Error::Unavailable("it is offline".into()))
    }
}
