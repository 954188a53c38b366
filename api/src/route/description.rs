//! Parts of a route that the OpenAPI document shows: query parameters, request and response types.
//!
//! Only a test generates schemas (see `crate::openapi`), so the program contains neither the schemas nor the library
//! `schemars`.

use http::HeaderMap;
use http::header::CONTENT_TYPE;

use super::{Route, Verb};

/// Media type of files and other binary data.
pub(crate) const OCTET_STREAM: &str = "application/octet-stream";

/// Whether the body is a file, for routes that take JSON as well.
pub(crate) fn has_file_body(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    content_type.to_ascii_lowercase().starts_with(OCTET_STREAM)
}

/// The type of a request or response body, from `basalt_types`. In test builds, it must have a JSON schema.
#[cfg(test)]
pub(crate) trait WireType: schemars::JsonSchema {}
#[cfg(test)]
impl<T: schemars::JsonSchema> WireType for T {}
#[cfg(not(test))]
pub(crate) trait WireType {}
#[cfg(not(test))]
impl<T> WireType for T {}

/// Generator function for the schema of a type.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SchemaSource {
    #[cfg(test)]
    pub(crate) schema: fn(&mut schemars::SchemaGenerator) -> schemars::Schema,
}

impl SchemaSource {
    fn of<T: WireType>() -> Self {
        SchemaSource {
            #[cfg(test)]
            schema: schemars::SchemaGenerator::subschema_for::<T>,
        }
    }
}

/// A query parameter. `openapi/document.rs` has the name and the description of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parameter {
    Address,
    /// Includes the objects of the identities that the caller manages.
    All,
    AllProjects,
    /// The type of console.
    ConsoleType,
    Cursor,
    /// Lists a directory with the attributes of its entries.
    Details,
    Device,
    /// The sizes of the backup files in the body, when an instance is imported together with its volumes.
    Files,
    /// Follows a symbolic link.
    Follow,
    EntityType,
    Filter,
    Force,
    Format,
    Identity,
    Instance,
    Limit,
    /// Marks the import of a backup file whose original will be deleted.
    Move,
    Object,
    /// `project` as a filter: without it, all visible projects are included.
    OnlyProject,
    /// `path` as the name of a template, on a route that lists the templates without it.
    OptionalPath,
    Path,
    Port,
    Project,
    /// Adds the protection verdicts to a list of instances.
    Protection,
    Protocol,
    Range,
    Recursion,
    Search,
    Secret,
    Server,
    /// An imported instance keeps its host paths and storage volumes, even if other instances use them.
    ShareDisks,
    Since,
    Target,
    Timeout,
    Type,
    WithoutVolumes,
    Until,
}

/// Kind of response. Error responses are described once for all routes.
#[derive(Debug)]
#[cfg_attr(not(test), expect(dead_code, reason = "only the document's test reads it"))]
pub(crate) enum ResponseKind {
    /// 200 with an object of this schema in the `metadata` field of the envelope (the JSON wrapper of all results), and
    /// an ETag if the object can be edited.
    Object { schema: SchemaSource, editable: bool },
    /// 200 with URLs, or with objects of these types, depending on `recursion`.
    List(Vec<SchemaSource>),
    /// 200 without a result.
    Done,
    /// 201 with `Location`.
    Created,
    /// 202 with an operation.
    Operation,
    /// 200 with a body of this media type, without an envelope.
    Raw(&'static str),
    /// 303 with `Location`.
    Redirect,
    /// 101: a websocket, or another protocol.
    Upgrade(&'static str),
}

/// Description of a route in the document.
#[derive(Debug)]
#[cfg_attr(not(test), expect(dead_code, reason = "only the document's test reads it"))]
pub(crate) struct Description {
    pub(crate) verb: Verb,
    pub(crate) summary: &'static str,
    pub(crate) parameters: Vec<Parameter>,
    /// The media type of each accepted body, with its schema if it is JSON.
    pub(crate) request_bodies: Vec<(&'static str, Option<SchemaSource>)>,
    pub(crate) responses: Vec<ResponseKind>,
    pub(crate) is_deprecated: bool,
    /// Accepts `If-Match`.
    pub(crate) accepts_if_match: bool,
}

impl Description {
    pub(super) fn new(verb: Verb, summary: &'static str) -> Self {
        Description {
            verb,
            summary,
            parameters: Vec::new(),
            request_bodies: Vec::new(),
            responses: Vec::new(),
            is_deprecated: false,
            accepts_if_match: false,
        }
    }
}

impl Route {
    /// Declares additional query parameters.
    pub(crate) fn with_parameters(mut self, parameters: &[Parameter]) -> Self {
        self.description.parameters.extend(parameters);
        self
    }

    /// Declares the query parameter `project`, for a route that handles objects of a project.
    pub(crate) fn in_project(self) -> Self {
        self.with_parameters(&[Parameter::Project])
    }

    /// Declares the query parameter `target`, which names the member that serves the request.
    pub(crate) fn with_target_member_parameter(self) -> Self {
        self.with_parameters(&[Parameter::Target])
    }

    /// Accepts this type as JSON.
    pub(crate) fn takes_json<T: WireType>(mut self) -> Self {
        self.description.request_bodies.push(("application/json", Some(SchemaSource::of::<T>())));
        self
    }

    /// Accepts any body of this media type.
    pub(crate) fn takes_raw(mut self, media_type: &'static str) -> Self {
        self.description.request_bodies.push((media_type, None));
        self
    }

    /// Whether the handler reads the body itself, because it may be a large file.
    pub(crate) fn takes_files(&self) -> bool {
        self.description.request_bodies.iter().any(|(media_type, _)| *media_type == OCTET_STREAM)
    }

    fn with_response(mut self, response_kind: ResponseKind) -> Self {
        self.description.responses.push(response_kind);
        self
    }

    pub(crate) fn returns<T: WireType>(self) -> Self {
        self.with_response(ResponseKind::Object { schema: SchemaSource::of::<T>(), editable: false })
    }

    /// Returns an object with an ETag.
    pub(crate) fn returns_with_etag<T: WireType>(self) -> Self {
        self.with_response(ResponseKind::Object { schema: SchemaSource::of::<T>(), editable: true })
    }

    /// Returns URLs, or objects when `recursion` is 1.
    pub(crate) fn lists<T: WireType>(self) -> Self {
        self.with_parameters(&[Parameter::Recursion]).with_response(ResponseKind::List(vec![SchemaSource::of::<T>()]))
    }

    /// Returns URLs, the first type when `recursion` is 1, the second when it is 2.
    pub(crate) fn lists_by_recursion<T: WireType, U: WireType>(self) -> Self {
        self.with_parameters(&[Parameter::Recursion])
            .with_response(ResponseKind::List(vec![SchemaSource::of::<T>(), SchemaSource::of::<U>()]))
    }

    /// Finishes before responding, and returns nothing.
    pub(crate) fn returns_nothing(self) -> Self {
        self.with_response(ResponseKind::Done)
    }

    /// Changes an object before responding, if it still matches `If-Match`.
    pub(crate) fn edits_with_if_match(mut self) -> Self {
        self.description.accepts_if_match = true;
        self.with_response(ResponseKind::Done)
    }

    /// Responds with 201 and the URL of the object that the request has created or renamed.
    pub(crate) fn returns_created(self) -> Self {
        self.with_response(ResponseKind::Created)
    }

    pub(crate) fn starts_operation(self) -> Self {
        self.with_response(ResponseKind::Operation)
    }

    /// Changes an object in an operation, if it still matches `If-Match`.
    pub(crate) fn edits_in_operation(mut self) -> Self {
        self.description.accepts_if_match = true;
        self.with_response(ResponseKind::Operation)
    }

    /// Returns a body of this media type, without an envelope.
    pub(crate) fn returns_raw(self, media_type: &'static str) -> Self {
        self.with_response(ResponseKind::Raw(media_type))
    }

    /// Sends a browser to another page.
    pub(crate) fn redirects(self) -> Self {
        self.with_response(ResponseKind::Redirect)
    }

    /// Switches to another protocol.
    pub(crate) fn upgrades_to_protocol(self, protocol: &'static str) -> Self {
        self.with_response(ResponseKind::Upgrade(protocol))
    }

    /// Sets whether a newer route replaces this one.
    pub(crate) fn deprecated(mut self, is_deprecated: bool) -> Self {
        self.description.is_deprecated = is_deprecated;
        self
    }
}
