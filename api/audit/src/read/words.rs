//! Human-readable descriptions of audit records. They are generated when the log is read, so that a search matches the
//! text that clients show, also in records written by earlier releases.

use basalt_types::audit::{Kind, Record};

/// Method, route suffix and description of the requests for which the generated description would be unclear.
const REQUEST_DESCRIPTIONS: &[(&str, &str, &str)] = &[
    ("PUT", "/1.0", "Change server"),
    ("PATCH", "/1.0", "Change server"),
    ("PUT", "/cluster/certificate", "Replace API certificate"),
    ("PUT", "/cluster/web-certificate", "Replace web certificate"),
    ("POST", "/cluster/ca", "Replace CA"),
    ("POST", "/auth/logins", "Login attempt"),
    ("POST", "/links/inspect", "Open link"),
    ("POST", "/auth/tickets", "Prepare download"),
    ("POST", "/account/totp", "Set up second factor"),
    ("POST", "/totp/disable", "Remove second factor"),
    ("POST", "/identities/local", "Create user"),
    ("POST", "/identities/bearer", "Create API token"),
    ("POST", "/identities/tls", "Add certificate"),
    ("POST", "/files", "Write file"),
    ("GET", "/sftp", "Open SFTP session"),
    ("GET", "/export", "Download export"),
];

/// Route segments whose display name is not their singular form, each with that name.
const SEGMENT_NOUNS: &[(&str, &str)] = &[
    ("aliases", "image alias"),
    ("bearer", "API token"),
    ("containers", "instance"),
    ("identities", "identity"),
    ("local", "user"),
    ("network-acls", "network ACL"),
    ("oidc", "user"),
    ("tls", "certificate"),
    ("virtual-machines", "instance"),
];

/// Fills in `description` and `credential`.
pub(super) fn add_description_and_credential(record: &mut Record) {
    record.description = description(record);
    record.credential = describe_credential(record);
}

fn description(record: &Record) -> String {
    let summary = match record.kind {
        Kind::Login => "Login".to_owned(),
        // The cluster acted on its own, as in `instance-failover`.
        Kind::Cluster => capitalized(&record.action.replace('-', " ")),
        Kind::Request | Kind::Operation if record.action.is_empty() => describe_request(&record.verb, &record.route),
        Kind::Request | Kind::Operation => record.action.clone(),
    };
    // `keys` are the changed configuration keys, and `program` is the program of an exec request.
    let details = record.keys.iter().chain([&record.program, &record.detail]).filter(|text| !text.is_empty());
    let details: Vec<&str> = details.map(String::as_str).collect();
    if details.is_empty() { summary } else { format!("{summary}: {}", details.join(", ")) }
}

fn describe_request(verb: &str, route: &str) -> String {
    if let Some((.., text)) = REQUEST_DESCRIPTIONS
        .iter()
        .find(|(table_verb, route_suffix, _)| *table_verb == verb && route.ends_with(route_suffix))
    {
        return (*text).to_owned();
    }
    let Some(segment) = route.rsplit('/').find(|segment| !segment.is_empty() && !segment.starts_with('{')) else {
        return verb.to_owned();
    };
    let noun = match SEGMENT_NOUNS.iter().find(|(table_segment, _)| *table_segment == segment) {
        Some((_, noun)) => (*noun).to_owned(),
        None => segment.trim_suffix('s').replace('-', " "),
    };
    let is_single_object_route = route.ends_with('}') && !route.ends_with("{kind}");
    match verb {
        "GET" | "HEAD" => format!("Read {noun}"),
        "PUT" | "PATCH" => format!("Change {noun}"),
        "DELETE" => format!("Delete {noun}"),
        "POST" if is_single_object_route => format!("Rename or move {noun}"),
        "POST" if segment.ends_with('s') => format!("Create {noun}"),
        "POST" => capitalized(&noun),
        _ => format!("{verb} {noun}"),
    }
}

fn describe_credential(record: &Record) -> String {
    // An identity has the form `METHOD/ID`. `record.method` is how the caller was authenticated, which can differ.
    let identity_method = record.identity.split_once('/').map_or("", |(method, _)| method);
    let credential_kind = match identity_method {
        "bearer" if record.owner_name.is_empty() => "API token".to_owned(),
        "bearer" => format!("API token of {}", record.owner_name),
        "tls" => "certificate".to_owned(),
        "unix" => "Unix socket".to_owned(),
        "oidc" => "identity provider".to_owned(),
        "cluster" => "certificate of a member".to_owned(),
        _ => String::new(),
    };
    if record.method.is_empty() || record.method == identity_method {
        credential_kind
    } else if credential_kind.is_empty() {
        format!("login by {}", record.method)
    } else {
        format!("{credential_kind}, login by {}", record.method)
    }
}

fn capitalized(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_the_kind_of_its_object() {
        for (verb, route, text) in [
            ("PATCH", "/1.0", "Change server"),
            ("PUT", "/1.0/network-acls/{name}", "Change network ACL"),
            ("DELETE", "/1.0/auth/identities/bearer/{name}", "Delete API token"),
            ("GET", "/1.0/backup-targets/{name}/backups/{backup}/files", "Read file"),
            ("POST", "/1.0/storage-pools/{name}/volumes/{kind}", "Create volume"),
            ("POST", "/1.0/profiles/{name}", "Rename or move profile"),
            ("POST", "/1.0/cluster/members/{name}/fence", "Fence"),
            ("POST", "/1.0/cluster/ca", "Replace CA"),
            ("GET", "", "GET"),
        ] {
            assert_eq!(describe_request(verb, route), text);
        }
    }
}
