//! Selects records of the audit log, and removes what their reader may not see.
//!
//! The reader is the client that requests the log. Each record has the role of the client whose request it describes:
//! `Provider` for the staff of the hosting provider that runs the cluster, `Tenant`, or `Outsider` for a client without
//! access to the record's project.

use std::collections::BTreeMap;

use basalt_model::Timestamp;
use basalt_port::clock;
use basalt_service::{Call, Error};
use basalt_types::audit::{Kind, MAX_LIMIT, PROVIDER, Record, Role};

use super::words;

const DEFAULT_LIMIT: usize = 100;
const MAX_SEARCH_WORDS: usize = 16;

/// What a reader may see.
#[derive(Debug, Clone)]
pub enum ReaderScope {
    Everything,
    Tenant {
        identity: String,
        /// Project names with their creation times: an earlier project of the same name belonged to another tenant.
        projects: BTreeMap<String, String>,
    },
}

impl ReaderScope {
    /// Returns the scope of a tenant, which covers the caller's projects. `identity` is how records name the caller.
    pub fn tenant(call: &Call, identity: String) -> Self {
        let visible_projects = call.view.projects.values().filter(|project| call.caller.is_allowed_in(&project.name));
        let projects =
            visible_projects.map(|project| (project.name.to_string(), clock::to_rfc3339(project.created_at))).collect();
        ReaderScope::Tenant { identity, projects }
    }

    /// Returns the record without the fields that the reader may not see; `None` if it may not see the record at all.
    /// If the recorded request used an API token, `record.owner` is the identity that the token belongs to.
    fn redact(&self, mut record: Record) -> Option<Record> {
        let ReaderScope::Tenant { identity, projects } = self else { return Some(record) };
        if projects.get(&record.project) != Some(&record.project_created_at) || record.role == Some(Role::Outsider) {
            return None;
        }
        record.member.clear();
        record.detail.clear();
        if record.identity == *identity || record.owner == *identity && !identity.is_empty() {
            return Some(record);
        }
        // Hide the user who created the API token, because that may be a member of the hosting provider's staff.
        record.owner.clear();
        record.owner_name.clear();
        record.address.clear();
        if record.role == Some(Role::Provider) {
            record.identity = PROVIDER.into();
            record.name.clear();
            record.method.clear();
            // Errors of staff requests can name hosts and other projects. Operation errors are kept, because tenants
            // see them in events anyway.
            if record.kind != Kind::Operation {
                record.error.clear();
            }
        }
        Some(record)
    }
}

/// The records that a caller asks for.
#[derive(Debug, Clone)]
pub struct Query {
    pub reader_scope: ReaderScope,
    pub limit: usize,
    pub(super) since: Timestamp,
    until: Timestamp,
    project: Option<String>,
    identity: Option<String>,
    object: Option<String>,
    /// The words that a record must all contain, in lower case.
    search_words: Vec<String>,
}

impl Query {
    /// Parses the query parameters of a request.
    pub fn parse<'a>(reader: ReaderScope, get_parameter: impl Fn(&str) -> Option<&'a str>) -> Result<Self, Error> {
        let parse_time =
            |name| get_parameter(name).map(clock::parse).transpose().map_err(|why| Error::invalid(name, why));
        let limit = get_parameter("limit").map_or(Some(DEFAULT_LIMIT), |text| text.parse().ok());
        let limit = limit.filter(|limit| (1..=MAX_LIMIT).contains(limit)).ok_or_else(|| {
            Error::invalid("limit", format!("must be a whole number from 1 to {MAX_LIMIT}: use cursor for more"))
        })?;
        let object = get_parameter("object").map(|path| basalt_types::percent_decode(path.trim_end_matches('/')));
        if object.as_ref().is_some_and(|path| !path.starts_with('/') || path.contains('?')) {
            return Err(Error::invalid("object", "must be a path without a query, such as /1.0/instances/c1"));
        }
        let search = get_parameter("search").unwrap_or_default();
        let search_words: Vec<String> = search.split_whitespace().map(str::to_lowercase).collect();
        if search_words.len() > MAX_SEARCH_WORDS {
            return Err(Error::invalid("search", format!("must have at most {MAX_SEARCH_WORDS} words")));
        }
        Ok(Query {
            search_words,
            reader_scope: reader,
            limit,
            since: parse_time("since")?.unwrap_or(Timestamp(0)),
            until: parse_time("until")?.unwrap_or(Timestamp(u64::MAX)),
            project: get_parameter("project").map(str::to_owned),
            identity: get_parameter("identity").map(str::to_owned),
            object,
        })
    }

    /// Returns substrings that the JSON line of every matching record contains. Searching a line for them is
    /// faster than parsing it.
    pub(super) fn required_substrings(&self) -> Vec<String> {
        let only_project = match &self.reader_scope {
            ReaderScope::Tenant { projects, .. } if projects.len() == 1 => projects.keys().next(),
            ReaderScope::Tenant { .. } | ReaderScope::Everything => None,
        };
        let identity = self.identity.as_ref().filter(|identity| *identity != PROVIDER);
        let texts = [self.object.as_ref(), identity, self.project.as_ref(), only_project].into_iter().flatten();
        // The closing quote is omitted, because an object filter also matches the paths below that object.
        let to_json_prefix = |text: &String| Some(serde_json::to_string(text).ok()?.strip_suffix('"')?.to_owned());
        texts.filter_map(to_json_prefix).collect()
    }

    /// Returns the record as the reader sees it, if it matches. The filters are applied to the redacted record,
    /// so that their results reveal nothing about hidden fields.
    pub(super) fn select(&self, record: Record) -> Option<(Timestamp, Record)> {
        let record = self.reader_scope.redact(record)?;
        let time = clock::parse(&record.time).ok()?;
        let is_at_or_below = |object: &String| {
            record.object.strip_prefix(object).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let names = [&record.identity, &record.name, &record.owner, &record.owner_name];
        let is_selected = (self.since..self.until).contains(&time)
            && self.project.as_ref().is_none_or(|project| *project == record.project)
            && self.identity.as_ref().is_none_or(|identity| names.contains(&identity))
            && self.object.as_ref().is_none_or(is_at_or_below);
        if is_selected { Some((time, self.describe_and_search(record)?)) } else { None }
    }

    /// Adds the description to a record that the reader may see, and returns it if it contains all search words.
    pub fn describe_and_search(&self, mut record: Record) -> Option<Record> {
        words::add_description_and_credential(&mut record);
        if self.search_words.is_empty() {
            return Some(record);
        }
        let status = record.status.to_string();
        let fields = [
            &record.description,
            &record.action,
            &record.verb,
            &record.object,
            &record.project,
            &record.identity,
            &record.name,
            &record.credential,
            &record.address,
            &record.member,
            &record.error,
            &record.operation,
            &status,
        ];
        let text = fields.map(String::as_str).join("\n").to_lowercase();
        self.search_words.iter().all(|word| text.contains(word)).then_some(record)
    }
}
