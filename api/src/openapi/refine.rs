//! Parts of the OpenAPI document that cannot be derived from the wire types: the known values of string fields, the
//! metadata of operations, and the messages of websockets. The wire types use plain strings instead of enums, so that
//! clients accept values of later releases.

use basalt_types::event::{Lifecycle, Logging};
use basalt_types::operation::Status;
use basalt_types::watch;
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

const INSTANCE_KINDS: &[&str] = &["container", "virtual-machine"];
const INSTANCE_STATES: &[&str] = &["Running", "Stopped", "Frozen", "Error"];

/// String fields of responses that have a fixed set of values: schema name, field name, and the values that this
/// release sends.
const ENUMERATIONS: &[(&str, &str, &[&str])] = &[
    ("Certificate", "type", &["client", "metrics"]),
    ("Image", "type", INSTANCE_KINDS),
    ("Instance", "status", INSTANCE_STATES),
    ("Instance", "type", INSTANCE_KINDS),
    ("InstanceFull", "status", INSTANCE_STATES),
    ("InstanceFull", "type", INSTANCE_KINDS),
    (
        "InstancePlacement",
        "cause",
        &["creation", "import", "target", "move", "evacuation", "return", "rebalancing", "failover"],
    ),
    ("InstanceState", "status", INSTANCE_STATES),
    ("Member", "status", &["Online", "Offline", "Evacuated", "Unknown"]),
    ("Migration", "status", &["waiting", "copying", "stopping", "down"]),
    ("NetworkPeer", "status", &["Created", "Pending"]),
    ("Pool", "status", &["Created", "Pending", "Errored"]),
    ("StoredBackup", "type", &["container", "virtual-machine", "custom"]),
    ("Volume", "type", &["custom", "container", "virtual-machine", "image"]),
    ("Warning", "severity", &["low", "moderate", "high"]),
    ("Warning", "status", &["new", "acknowledged", "resolved"]),
    ("WatchMessage", "type", &["snapshot", "changes", "heartbeat"]),
    ("WatchRow", "activity", &["", "creating", "starting", "stopping", "restarting", "freezing", "moving", "deleting"]),
    ("WatchRow", "status", &["Running", "Stopped", "Frozen", "Error", "Unknown"]),
    ("WatchRow", "type", INSTANCE_KINDS),
];

/// Keys of an operation's metadata under which its progress is shown, as text.
const PROGRESS_KEYS: &[&str] = &[
    "balance_progress",
    "create_backup_progress",
    "create_from_backup_progress",
    "create_image_from_container_pack_progress",
    "create_image_from_file_progress",
    "create_instance_progress",
    "create_volume_progress",
    "download_progress",
    "evacuation_progress",
    "failover_progress",
    "fs_progress",
    "refresh_progress",
    "restore_progress",
    "upload_progress",
];

/// Adds the types that only websockets send.
pub(super) fn add_websocket_messages(generator: &mut SchemaGenerator) {
    generator.subschema_for::<watch::Message>();
    generator.subschema_for::<Lifecycle>();
    generator.subschema_for::<Logging>();
}

/// Adds the known values of string fields, and the schemas of operation metadata and events, to the generated schemas.
pub(super) fn refine_schemas(schemas_by_name: &mut Map<String, Value>) {
    for (schema, field, values) in ENUMERATIONS {
        property(schemas_by_name, schema, field)["enum"] = json!(values);
    }
    // All status codes of operations are below 500.
    let statuses: Vec<&str> = (0..500).filter_map(Status::from_code).map(Status::as_str).collect();
    property(schemas_by_name, "Operation", "status")["enum"] = json!(statuses);
    *property(schemas_by_name, "Operation", "metadata") =
        json!({"anyOf": [reference("OperationMetadata"), {"type": "null"}]});
    schemas_by_name.insert("OperationMetadata".into(), operation_metadata_schema());
    schemas_by_name.insert("Event".into(), event_schema());
}

fn property<'a>(schemas_by_name: &'a mut Map<String, Value>, schema: &str, field: &str) -> &'a mut Value {
    let property_schema =
        schemas_by_name.get_mut(schema).and_then(|schema| schema.get_mut("properties")?.get_mut(field));
    property_schema.unwrap_or_else(|| panic!("{schema} has no field {field}"))
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

fn operation_metadata_schema() -> Value {
    let string_schema = json!({"type": "string"});
    let string_map_schema = |description: &str| json!({"type": "object", "additionalProperties": string_schema, "description": description});
    let integer_schema = |description: &str| json!({"type": "integer", "description": description});
    let mut properties = json!({
        "fds": string_map_schema("Secrets of the websockets, by file descriptor and `control`. Only for the caller that started it."),
        "output": string_map_schema("URLs of the recorded output, by file descriptor."),
        "return": integer_schema("Exit code of the program."),
        "downtime_ms": integer_schema("How long a moved instance was down."),
        "moved": integer_schema("Number of instances that a rebalancing has moved."),
        "instances": {"type": "array", "items": reference("MigrationPlan")},
        "fingerprint": string_schema,
        "secret": string_schema,
        "warning": string_schema,
        "warnings": {"type": "array", "items": string_schema},
    });
    for key in PROGRESS_KEYS {
        properties[*key] = string_schema.clone();
    }
    json!({
        "type": "object",
        "description": "Progress and results. Which keys are present depends on the operation.",
        "properties": properties,
        "additionalProperties": true,
    })
}

fn event_schema() -> Value {
    let variant_schema = |(kind, metadata): (&str, Value)| {
        json!({
            "type": "object",
            "required": ["type", "timestamp", "location", "metadata"],
            "properties": {
                "type": {"const": kind},
                "timestamp": {"type": "string"},
                "location": {"type": "string", "description": "The member on which it happened."},
                "project": {"type": "string", "description": "Absent if the event belongs to no project."},
                "metadata": metadata,
            },
        })
    };
    let kinds = [
        ("operation", reference("Operation")),
        ("lifecycle", reference("LifecycleEvent")),
        ("logging", reference("LoggingEvent")),
        ("network-acl", json!({"type": "object", "additionalProperties": true})),
    ];
    json!({"description": "A text frame of `/1.0/events`.", "oneOf": kinds.map(variant_schema)})
}
