//! Builds the OpenAPI document from the route table.

use std::collections::BTreeMap;

use basalt_types::envelope::ErrorCause;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

// `refine` adds what the wire types do not express, such as the known values of strings.
use super::refine;
use crate::route::{Access, Parameter, ResponseKind, Route, Verb};
use crate::routes;
use basalt_types::operation::Operation;

/// Location of the schemas in the document.
const SCHEMA_PREFIX: &str = "#/components/schemas/";

/// Schemas of requests and of responses. They differ: a field that callers may omit is always present in responses.
struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Schemas {
    fn new() -> Self {
        let new_settings =
            || SchemaSettings::draft2020_12().with(|s| s.definitions_path = "/components/schemas".into());
        Schemas {
            requests: new_settings().for_deserialize().into_generator(),
            responses: new_settings().for_serialize().into_generator(),
        }
    }

    /// Returns all named schemas. A type that is both sent and received has two: `…Input` is the one for requests.
    fn into_named_schemas(mut self, paths: &mut Value) -> Map<String, Value> {
        let applies_transforms = true;
        let requests = self.requests.take_definitions(applies_transforms);
        let mut named_schemas = self.responses.take_definitions(applies_transforms);
        let shared_names: Vec<String> =
            requests.keys().filter(|name| named_schemas.contains_key(*name)).cloned().collect();
        let mut requests = Value::Object(requests);
        remove_defaults(&mut requests);
        refer_to_input_schemas(&mut requests, &shared_names);
        for path_item in paths.as_object_mut().into_iter().flat_map(|p| p.values_mut()).flat_map(Value::as_object_mut) {
            for body in path_item.values_mut().filter_map(|operation| operation.get_mut("requestBody")) {
                refer_to_input_schemas(body, &shared_names);
            }
        }
        named_schemas.values_mut().for_each(remove_defaults);
        if let Value::Object(requests) = requests {
            let request_schema_name =
                |name: String| if shared_names.contains(&name) { format!("{name}Input") } else { name };
            named_schemas.extend(requests.into_iter().map(|(name, schema)| (request_schema_name(name), schema)));
        }
        named_schemas
    }
}

/// Removes the `default` keywords from schemas. The defaults exist only for old callers that omit a field, and are of
/// no use in the document.
fn remove_defaults(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            // Only schemas are changed: in a `properties` map, `default` would be the name of a property.
            if fields.get("type").is_some() || fields.contains_key("$ref") || fields.contains_key("anyOf") {
                fields.remove("default");
            }
            fields.values_mut().for_each(remove_defaults);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_defaults),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Makes references to `names` point to their `…Input` schemas.
fn refer_to_input_schemas(value: &mut Value, names: &[String]) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(reference)) = fields.get_mut("$ref")
                && names.iter().any(|n| reference.strip_prefix(SCHEMA_PREFIX) == Some(n))
            {
                reference.push_str("Input");
            }
            fields.values_mut().for_each(|v| refer_to_input_schemas(v, names));
        }
        Value::Array(items) => items.iter_mut().for_each(|v| refer_to_input_schemas(v, names)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Builds the whole document.
pub(super) fn document() -> Value {
    let mut schemas = Schemas::new();
    let mut paths: BTreeMap<String, Map<String, Value>> = BTreeMap::new();
    for route in routes::all() {
        let operation = operation(&route, &mut schemas);
        paths.entry(route.path.clone()).or_default().insert(verb_name(route.description.verb).into(), operation);
    }
    let mut paths = json!(paths);
    let mut named_schemas = envelope_schemas(&mut schemas.responses);
    refine::add_websocket_messages(&mut schemas.responses);
    named_schemas.extend(schemas.into_named_schemas(&mut paths));
    refine::refine_schemas(&mut named_schemas);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Basalt",
            "version": "1.0",
            "description": "The `/1.0` API of a Basalt cluster, in the formats of LXD 5.0 and Incus 6.0. Any member can serve \
                 any request. Unknown fields and parameters are ignored. Later releases may add values to the \
                 enumerations in responses, which clients must accept.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{"certificate": []}],
        "paths": paths,
        "components": {
            "schemas": named_schemas,
            "responses": {"Refused": refusal_response()},
            "securitySchemes": {
                "certificate": {"type": "mutualTLS", "description": "A client certificate that the cluster trusts."},
            },
        },
    })
}

fn verb_name(verb: Verb) -> &'static str {
    match verb {
        Verb::Get => "get",
        Verb::Put => "put",
        Verb::Post => "post",
        Verb::Patch => "patch",
        Verb::Delete => "delete",
    }
}

/// Returns the schemas of the envelopes that all responses share.
fn envelope_schemas(generator: &mut SchemaGenerator) -> Map<String, Value> {
    let envelope_schema = |kind: &str, metadata: Value| {
        json!({
            "type": "object",
            "required": ["type", "status", "status_code", "operation", "error_code", "error", "metadata"],
            "properties": {
                "type": {"const": kind},
                "status": {"type": "string"},
                "status_code": {"type": "integer"},
                "operation": {"type": "string"},
                "error_code": {"type": "integer"},
                "error": {"type": "string"},
                "metadata": metadata,
            },
        })
    };
    let mut named_schemas = Map::new();
    named_schemas.insert("Sync".into(), envelope_schema("sync", json!({})));
    named_schemas
        .insert("Async".into(), envelope_schema("async", json!({"$ref": format!("{SCHEMA_PREFIX}Operation")})));
    let mut refusal = envelope_schema("error", json!({"type": "null"}));
    refusal["properties"]["error_cause"] = generator.subschema_for::<ErrorCause>().into();
    named_schemas.insert("Refusal".into(), refusal);
    named_schemas
}

fn refusal_response() -> Value {
    json!({
        "description": "Refused: `error` gives the reason and names the field or limit.",
        "content": {"application/json": {"schema": {"$ref": format!("{SCHEMA_PREFIX}Refusal")}}},
    })
}

/// Returns the OpenAPI operation object of a route.
fn operation(route: &Route, schemas: &mut Schemas) -> Value {
    let mut operation = json!({
        "operationId": operation_id(route),
        "summary": route.description.summary,
        "tags": [path_tag(&route.path)],
        "parameters": parameters(route),
        "responses": responses(route, schemas),
        "x-access": route.rules.access.as_str(),
        "x-need": route.rules.need.as_str(),
    });
    if let Some(fields) = operation.as_object_mut() {
        if matches!(route.rules.access, Access::Public) {
            fields.insert("security".into(), json!([]));
        }
        if route.description.is_deprecated {
            fields.insert("deprecated".into(), json!(true));
        }
        if !route.description.request_bodies.is_empty() {
            let content: Map<String, Value> = route
                .description
                .request_bodies
                .iter()
                .map(|(media_type, body_type)| {
                    let schema = body_type.map(|body_type| json!((body_type.schema)(&mut schemas.requests)));
                    ((*media_type).to_owned(), json!({"schema": schema.unwrap_or_else(|| json!({}))}))
                })
                .collect();
            fields.insert("requestBody".into(), json!({"required": true, "content": content}));
        }
    }
    operation
}

/// Returns an operation id such as `get_instances_name_state`.
fn operation_id(route: &Route) -> String {
    let words = route.path.split('/').map(|s| s.trim_matches(['{', '}']).replace(['-', '.'], "_"));
    let words: Vec<String> = words.filter(|s| !s.is_empty() && s != "1_0").collect();
    let suffix = if words.is_empty() { route.path.replace(['/', '.'], "_") } else { format!("_{}", words.join("_")) };
    format!("{}{suffix}", verb_name(route.description.verb))
}

fn path_tag(path: &str) -> &str {
    if path.starts_with("/oidc/") { "auth" } else { path.split('/').nth(2).unwrap_or("server") }
}

fn parameters(route: &Route) -> Vec<Value> {
    let path_parameters = route.path.split('/').filter_map(|s| s.strip_circumfix('{', '}')).map(
        |name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string", "minLength": 1}}),
    );
    let mut parameters: Vec<Value> =
        path_parameters.chain(route.description.parameters.iter().map(|p| query_parameter(*p))).collect();
    if route.description.accepts_if_match {
        parameters.push(json!({
            "name": "If-Match", "in": "header", "required": false, "schema": {"type": "string"},
            "description": "The ETag of the object as last seen by the caller.",
        }));
    }
    parameters
}

fn query_parameter(parameter: Parameter) -> Value {
    let string_schema = || json!({"type": "string"});
    let (name, schema, description) = match parameter {
        Parameter::Address => ("address", string_schema(), "Destination IP address of the packet."),
        Parameter::Cursor => ("cursor", string_schema(), "The cursor of the previous page."),
        Parameter::Identity => ("identity", string_schema(), "Only this identity: its name, or `METHOD/ID`."),
        Parameter::Limit => ("limit", json!({"type": "integer", "minimum": 1, "maximum": 1000}), "100 when absent."),
        Parameter::Object => ("object", string_schema(), "Only the object at this path, and those below it."),
        Parameter::OnlyProject => ("project", string_schema(), "Only this project; all visible ones when absent."),
        Parameter::Search => ("search", string_schema(), "Only records that contain all of these words, in any case."),
        Parameter::Since => ("since", string_schema(), "Only from this time on: RFC 3339, or a date."),
        Parameter::Until => ("until", string_schema(), "Only before this time: RFC 3339, or a date."),
        Parameter::Device => ("device", string_schema(), "The interface; defaults to the first on a logical network."),
        Parameter::Instance => ("instance", string_schema(), "The sending instance."),
        Parameter::Port => ("port", json!({"type": "integer", "minimum": 1, "maximum": 65535}), "Of tcp and udp."),
        Parameter::Protocol => ("protocol", json!({"enum": ["icmp", "tcp", "udp"]}), "icmp when absent."),
        Parameter::All => {
            ("all", json!({"type": "boolean"}), "Include those of the identities that the caller manages.")
        }
        Parameter::AllProjects => {
            ("all-projects", json!({"type": "boolean"}), "Include all projects visible to the caller.")
        }
        Parameter::ConsoleType => ("type", json!({"enum": ["console", "vga"]}), "Defaults to the text console."),
        Parameter::Files => (
            "files",
            string_schema(),
            "Imports an instance with its exported volumes: `HEAD:REST,…`, in bytes, for the file of the instance and then for \
             each of `volumes` in its index. A head includes the file's index. The body has all heads, then the rests of the \
             volumes, then that of the instance.",
        ),
        Parameter::Move => (
            "move",
            string_schema(),
            "Imports a backup file whose original will be deleted, and refuses it if anything would be left out. The value \
             is a JSON object with the `config`, `devices` and `profiles` to change, if any.",
        ),
        Parameter::ShareDisks => (
            "share-disks",
            json!({"type": "boolean"}),
            "An imported instance keeps its writable host paths and existing storage volumes, even if others use them.",
        ),
        Parameter::WithoutVolumes => {
            ("without-volumes", json!({"type": "boolean"}), "Omit the storage volumes that a backup file encloses.")
        }
        Parameter::EntityType => ("entity-type", string_schema(), "`server` or `project`."),
        Parameter::Filter => ("filter", string_schema(), "`field op value [and|or …]`, where op is eq or ne."),
        Parameter::Details => {
            ("details", json!({"type": "boolean"}), "List a directory with the attributes of its entries.")
        }
        Parameter::Follow => {
            ("follow", json!({"type": "boolean"}), "Read what a symbolic link leads to in the guest, not the link.")
        }
        Parameter::Force => ("force", json!({"enum": ["0", "1"]}), "Force the operation despite adverse effects."),
        Parameter::Format => (
            "format",
            json!({"enum": ["basalt", "incus", "lxd"]}),
            "Naming convention; by default chosen by the user agent.",
        ),
        Parameter::OptionalPath => ("path", string_schema(), "Name of a template."),
        Parameter::Path => ("path", string_schema(), "Path in the guest, or name of a template."),
        Parameter::Project => ("project", string_schema(), "The project; `default` when absent."),
        Parameter::Protection => (
            "protection",
            json!({"type": "boolean"}),
            "With `recursion=2`, add the verdicts on failover, standby copies and backups.",
        ),
        Parameter::Range => ("range", json!({"enum": ["hour", "day", "month", "year"]}), "hour when absent."),
        Parameter::Recursion => (
            "recursion",
            json!({"anyOf": [
                {"type": "integer", "minimum": 0, "maximum": 2},
                {"type": "string", "pattern": r"^2;fields=(state\.(disk|network)(,state\.(disk|network))?)?$"},
            ]}),
            "0 for URLs, 1 for objects, 2 for instances with their state. `2;fields=` limits its expensive parts.",
        ),
        Parameter::Secret => ("secret", string_schema(), "Secret that grants access without a trusted certificate."),
        Parameter::Server => ("server", string_schema(), "HTTPS URL of the server."),
        Parameter::Target => ("target", string_schema(), "The target member."),
        Parameter::Timeout => ("timeout", json!({"type": "integer"}), "Seconds; a negative value waits indefinitely."),
        Parameter::Type => ("type", string_schema(), "Comma-separated types."),
    };
    let is_required =
        matches!(parameter, Parameter::Server | Parameter::Address | Parameter::Instance | Parameter::Path);
    json!({"name": name, "in": "query", "required": is_required, "schema": schema, "description": description})
}

fn header_schema(description: &str) -> Value {
    json!({"description": description, "schema": {"type": "string"}})
}

/// Returns the schema of a synchronous response with this metadata.
fn sync_response_schema(metadata: &Value) -> Value {
    json!({
        "allOf": [
            {"$ref": format!("{SCHEMA_PREFIX}Sync")},
            {"type": "object", "properties": {"metadata": metadata}},
        ],
    })
}

fn responses(route: &Route, schemas: &mut Schemas) -> Map<String, Value> {
    let mut responses_by_code: Map<String, Value> = Map::new();
    for response_kind in &route.description.responses {
        let (code, response) = response(response_kind, schemas);
        match responses_by_code.get_mut(code) {
            // A route can have two responses with status 200 that differ in their media types. Merge their contents.
            Some(existing_response) => {
                for (media_type, schema) in response["content"].as_object().into_iter().flatten() {
                    existing_response["content"][media_type] = schema.clone();
                }
            }
            None => {
                responses_by_code.insert(code.to_owned(), response);
            }
        }
    }
    for code in ["4XX", "503"] {
        responses_by_code.insert(code.into(), json!({"$ref": "#/components/responses/Refused"}));
    }
    responses_by_code
}

fn response(response_kind: &ResponseKind, schemas: &mut Schemas) -> (&'static str, Value) {
    let json_content = |schema: Value| json!({"application/json": {"schema": schema}});
    match response_kind {
        ResponseKind::Object { schema: object_type, editable } => {
            let schema = sync_response_schema(&json!((object_type.schema)(&mut schemas.responses)));
            let mut response = json!({"description": "The object.", "content": json_content(schema)});
            if *editable {
                response["headers"] =
                    json!({"ETag": header_schema("Changes when the editable fields of the object change.")});
            }
            ("200", response)
        }
        ResponseKind::List(item_types) => {
            let mut items = vec![json!({"type": "string"})];
            items.extend(item_types.iter().map(|item_type| json!((item_type.schema)(&mut schemas.responses))));
            let lists: Vec<Value> = items.iter().map(|item| json!({"type": "array", "items": item})).collect();
            let schema = sync_response_schema(&json!({"anyOf": lists}));
            ("200", json!({"description": "URLs; objects with `recursion`.", "content": json_content(schema)}))
        }
        ResponseKind::Done => {
            let schema = sync_response_schema(&json!({"type": "object"}));
            ("200", json!({"description": "Done.", "content": json_content(schema)}))
        }
        ResponseKind::Created => {
            let headers = json!({"Location": header_schema("Path of the resource that was made.")});
            let schema = sync_response_schema(&json!({"type": "null"}));
            ("201", json!({"description": "Made.", "headers": headers, "content": json_content(schema)}))
        }
        ResponseKind::Operation => {
            // Register the schema of `Operation`, to which the `Async` envelope refers by name.
            let _ = schemas.responses.subschema_for::<Operation>();
            let headers = json!({"Location": header_schema("Path of the operation.")});
            let schema = json!({"$ref": format!("{SCHEMA_PREFIX}Async")});
            (
                "202",
                json!({"description": "The operation continues in the background.", "headers": headers, "content": json_content(schema)}),
            )
        }
        ResponseKind::Raw(media_type) => {
            ("200", json!({"description": "The content itself.", "content": {(*media_type): {"schema": {}}}}))
        }
        ResponseKind::Redirect => (
            "303",
            json!({"description": "See other.", "headers": {"Location": header_schema("URL of the next page.")}}),
        ),
        ResponseKind::Upgrade(protocol) => ("101", json!({"description": format!("Switches to {protocol}.")})),
    }
}
