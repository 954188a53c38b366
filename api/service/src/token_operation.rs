//! Shows one-time tokens as operations, as the LXD API does, and revokes them. A join token admits a new member, and a
//! trust token lets a client add its certificate to the trusted ones.

use basalt_model::Command;
use basalt_model::command::IdentityCommand;
use basalt_model::identity::{CertificateKind, Grant, Token};
use basalt_port::clock;
use basalt_types::operation::{Class, Operation, Status};
use serde_json::{Map, Value, json};

use crate::call::Call;
use crate::outcome::{self, Outcome};
use crate::token;

/// Renders a token as the operation that clients expect. Only the caller that requested the token sees the secret.
pub fn token_operation(call: &Call, record: &Token, secret: Option<&str>) -> Operation {
    let secret = secret.map(|s| token::format_id_and_secret(record.id, s)).unwrap_or_default();
    let fingerprint = token::pem_fingerprint(&call.view.secrets.api_certificate).map(String::from).unwrap_or_default();
    let mut metadata: Map<String, Value> = Map::new();
    metadata.insert("secret".into(), json!(secret));
    metadata.insert("fingerprint".into(), json!(fingerprint));
    metadata.insert("addresses".into(), json!(token::member_addresses(&call.view)));
    metadata.insert("expiresAt".into(), json!(clock::to_rfc3339(record.expires_at)));
    let description = match &record.grant {
        Grant::Join(name) => {
            metadata.insert("serverName".into(), json!(name));
            "Executing cluster join token operation"
        }
        Grant::Trust { name, kind, restricted, projects } => {
            let request = json!({
                "name": name, "type": certificate_kind_name(*kind), "restricted": restricted, "projects": projects,
                "certificate": "", "password": "", "token": true,
            });
            metadata.insert("request".into(), request);
            "Executing operation"
        }
    };
    Operation {
        id: record.id.to_string(),
        class: Class::Token,
        description: description.into(),
        created_at: clock::to_rfc3339(record.created_at),
        updated_at: clock::to_rfc3339(record.created_at),
        status: Status::Running.as_str().into(),
        status_code: Status::Running.code(),
        resources: None,
        metadata: Some(metadata),
        may_cancel: true,
        err: String::new(),
        err_cause: None,
        location: call.tasks.events.local_location_name(),
    }
}

/// Returns the API's name for a kind of certificate.
pub(crate) fn certificate_kind_name(kind: CertificateKind) -> &'static str {
    match kind {
        CertificateKind::Client => "client",
        CertificateKind::Metrics => "metrics",
    }
}

/// Revokes a token that has not been used.
pub async fn revoke(call: &Call, token: &Token) -> Outcome {
    call.propose(Command::Identity(IdentityCommand::RevokeToken(token.id))).await?;
    outcome::done()
}
