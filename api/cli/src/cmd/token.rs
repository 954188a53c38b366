//! Unused join and trust tokens. The API lists them as operations.

use anyhow::{Result, bail};
use basalt_client::Client;
use basalt_types::operation::{Class, Operation};
use serde::{Deserialize, Serialize};

use crate::output::{self, Output};
use crate::table::Table;

/// What a token admits: a new member (a join token), or a new client (a trust token).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenKind {
    Member,
    Client,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Token {
    name: String,
    expires_at: String,
    /// Id of the operation that represents the token.
    id: String,
    /// `None` for join tokens.
    #[serde(flatten)]
    scope: Option<Scope>,
}

/// The access that a trust token grants.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Scope {
    /// The type of certificate that the token adds, such as `client`.
    #[serde(rename = "type")]
    kind: String,
    restricted: bool,
    /// LXD and Incus send null for an empty list.
    projects: Option<Vec<String>>,
}

/// The projects of a client, as a cell of a table.
pub(super) fn projects_cell(restricted: bool, projects: &[String]) -> String {
    if restricted { projects.join("\n") } else { "(all)".to_owned() }
}

impl Token {
    /// Returns the token that an operation represents, or `None` if it is not a token of this kind.
    fn from_operation(operation: &Operation, token_kind: TokenKind) -> Option<Self> {
        if operation.class != Class::Token {
            return None;
        }
        let metadata = operation.metadata.as_ref()?;
        let name = match token_kind {
            TokenKind::Member => metadata.get("serverName"),
            TokenKind::Client => metadata.get("request")?.get("name"),
        };
        let expires_at = metadata.get("expiresAt").and_then(|time| time.as_str()).unwrap_or_default().to_owned();
        let scope = metadata.get("request").and_then(|request| Scope::deserialize(request).ok());
        Some(Self { name: name?.as_str()?.to_owned(), expires_at, id: operation.id.clone(), scope })
    }
}

async fn read_tokens(client: &Client, token_kind: TokenKind) -> Result<Vec<Token>> {
    let all_projects = false;
    let operations = client.operations(all_projects).await?;
    Ok(operations.iter().filter_map(|operation| Token::from_operation(operation, token_kind)).collect())
}

/// Returns the names of the clients whose tokens do not expire.
pub(super) async fn names_without_expiry(client: &Client) -> Result<Vec<String>> {
    let tokens = read_tokens(client, TokenKind::Client).await?.into_iter();
    // `format_date_time` returns an empty string for the time that means "never".
    Ok(tokens.filter(|token| output::format_date_time(&token.expires_at).is_empty()).map(|token| token.name).collect())
}

pub(super) async fn list(client: &Client, token_kind: TokenKind, output: Output) -> Result<()> {
    let tokens = read_tokens(client, token_kind).await?;
    output.print_list(&tokens, || {
        let mut table = match token_kind {
            TokenKind::Member => Table::new(["NAME", "EXPIRES AT"]),
            TokenKind::Client => Table::new(["NAME", "EXPIRES AT", "TYPE", "PROJECTS"]),
        };
        for token in &tokens {
            let expiry = Some(output::format_date_time(&token.expires_at)).filter(|time| !time.is_empty());
            let mut row = vec![token.name.clone(), expiry.unwrap_or_else(|| "never".to_owned())];
            if let Some(Scope { kind, restricted, projects: names }) = &token.scope {
                row.extend([kind.clone(), projects_cell(*restricted, names.as_deref().unwrap_or_default())]);
            }
            table.add_row(row);
        }
        table
    })
}

/// Makes the tokens with this name unusable.
pub(super) async fn revoke(client: &Client, token_kind: TokenKind, name: &str) -> Result<()> {
    let mut tokens = read_tokens(client, token_kind).await?;
    tokens.retain(|token| token.name == name);
    if tokens.is_empty() {
        bail!("there is no token for {name}");
    }
    for token in tokens {
        client.cancel_operation(&token.id).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tokens_are_distinguished() {
        let operation = |metadata: serde_json::Value| Operation {
            id: "7".into(),
            class: Class::Token,
            metadata: metadata.as_object().cloned(),
            ..Operation::default()
        };
        let member = operation(json!({"serverName": "node4", "expiresAt": "2030-01-01T00:00:00Z"}));
        let client = operation(json!({"request": {"name": "laptop"}}));
        let image = operation(json!({"secret": "x"}));
        let names =
            |token_kind| [&member, &client, &image].map(|token| Some(Token::from_operation(token, token_kind)?.name));
        assert_eq!(names(TokenKind::Member), [Some("node4".to_owned()), None, None]);
        assert_eq!(names(TokenKind::Client), [None, Some("laptop".to_owned()), None]);
    }
}
