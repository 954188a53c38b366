//! Parts of a route that the OpenAPI document shows: query parameters, request and response types.
//!
//! Only a test generates schemas (see `crate::openapi`), so the program contains neither them nor their library.

use http::HeaderMap;
use http::header::CONTENT_TYPE;

use super::{Route, Verb};

/// Media type of files and other binary data.
pub(crate) const BYTES: &str = "application/octet-stream";

/// Whether the body is a file, for routes that take JSON as well.
pub(crate) fn is_file(headers: &HeaderMap) -> bool {
    let given = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    given.to_ascii_lowercase().starts_with(BYTES)
}

/// Type of `basalt_types`; in tests it must have a schema.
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
pub(crate) struct Shape {
    #[cfg(test)]
    pub(crate) schema: fn(&mut schemars::SchemaGenerator) -> schemars::Schema,
}

impl Shape {
    fn of<T: WireType>() -> Self {
        Shape {
            #[cfg(test)]
            schema: schemars::SchemaGenerator::subschema_for::<T>,
        }
    }
}

/// Query parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parameter {
    Address,
    All,
    AllProjects,
    Console,
    Cursor,
    Details,
    Device,
    Files,
    Follow,
    EntityType,
    Filter,
    Force,
    Format,
    Identity,
    Instance,
    Limit,
    Move,
    Object,
    OnlyProject,
    Path,
    Port,
    Project,
    Protocol,
    Range,
    Recursion,
    Search,
    Secret,
    Server,
    ShareDisks,
    Since,
    Target,
    Template,
    Timeout,
    Type,
    WithoutVolumes,
    Until,
}

/// Kind of response. Error responses are described once for all routes.
#[derive(Debug)]
#[cfg_attr(not(test), expect(dead_code, reason = "only the document's test reads it"))]
pub(crate) enum Answer {
    /// 200 with this metadata, and an ETag if the object can be edited.
    Object { shape: Shape, editable: bool },
    /// 200 with URLs, or with objects of these types, depending on `recursion`.
    List(Vec<Shape>),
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
    /// Media types and shapes of accepted bodies.
    pub(crate) bodies: Vec<(&'static str, Option<Shape>)>,
    pub(crate) answers: Vec<Answer>,
    pub(crate) deprecated: bool,
    /// Accepts `If-Match`.
    pub(crate) guarded: bool,
}

impl Description {
    pub(super) fn new(verb: Verb, summary: &'static str) -> Self {
        Description {
            verb,
            summary,
            parameters: Vec::new(),
            bodies: Vec::new(),
            answers: Vec::new(),
            deprecated: false,
            guarded: false,
        }
    }
}

impl Route {
    /// Accepts these parameters too.
    pub(crate) fn with(mut self, parameters: &[Parameter]) -> Self {
        self.description.parameters.extend(parameters);
        self
    }

    /// Handles objects of a project.
    pub(crate) fn in_project(self) -> Self {
        self.with(&[Parameter::Project])
    }

    /// Runs on the member that `target` names.
    pub(crate) fn at_member(self) -> Self {
        self.with(&[Parameter::Target])
    }

    /// Accepts this type as JSON.
    pub(crate) fn takes<T: WireType>(mut self) -> Self {
        self.description.bodies.push(("application/json", Some(Shape::of::<T>())));
        self
    }

    /// Accepts any body of this media type.
    pub(crate) fn takes_raw(mut self, media: &'static str) -> Self {
        self.description.bodies.push((media, None));
        self
    }

    /// Whether the handler reads the body itself, because it may be a large file.
    pub(crate) fn takes_files(&self) -> bool {
        self.description.bodies.iter().any(|(media, _)| *media == BYTES)
    }

    fn answers(mut self, answer: Answer) -> Self {
        self.description.answers.push(answer);
        self
    }

    pub(crate) fn returns<T: WireType>(self) -> Self {
        self.answers(Answer::Object { shape: Shape::of::<T>(), editable: false })
    }

    /// Returns an object with an ETag.
    pub(crate) fn returns_editable<T: WireType>(self) -> Self {
        self.answers(Answer::Object { shape: Shape::of::<T>(), editable: true })
    }

    /// Returns URLs, or objects when `recursion` is 1.
    pub(crate) fn lists<T: WireType>(self) -> Self {
        self.with(&[Parameter::Recursion]).answers(Answer::List(vec![Shape::of::<T>()]))
    }

    /// Returns URLs, the first type when `recursion` is 1, the second when it is 2.
    pub(crate) fn lists_both<T: WireType, U: WireType>(self) -> Self {
        self.with(&[Parameter::Recursion]).answers(Answer::List(vec![Shape::of::<T>(), Shape::of::<U>()]))
    }

    /// Finishes before responding, and returns nothing.
    pub(crate) fn returns_nothing(self) -> Self {
        self.answers(Answer::Done)
    }

    /// Changes an object before responding, if it still matches `If-Match`.
    pub(crate) fn edits(mut self) -> Self {
        self.description.guarded = true;
        self.answers(Answer::Done)
    }

    /// Creates an object before responding.
    pub(crate) fn creates(self) -> Self {
        self.answers(Answer::Created)
    }

    pub(crate) fn starts_operation(self) -> Self {
        self.answers(Answer::Operation)
    }

    /// Changes an object in an operation, if it still matches `If-Match`.
    pub(crate) fn edits_in_operation(mut self) -> Self {
        self.description.guarded = true;
        self.answers(Answer::Operation)
    }

    /// Returns a body of this media type, without an envelope.
    pub(crate) fn returns_raw(self, media: &'static str) -> Self {
        self.answers(Answer::Raw(media))
    }

    /// Sends a browser to another page.
    pub(crate) fn redirects(self) -> Self {
        self.answers(Answer::Redirect)
    }

    /// Switches to another protocol.
    pub(crate) fn upgrades(self, protocol: &'static str) -> Self {
        self.answers(Answer::Upgrade(protocol))
    }

    /// Sets whether a newer route replaces this one.
    pub(crate) fn deprecated(mut self, deprecated: bool) -> Self {
        self.description.deprecated = deprecated;
        self
    }
}
