//! Checks that the responses of both sides have the same content: a server that leaves work out is faster without being
//! better.

use std::collections::BTreeSet;

use serde_json::Value;

/// `Err` lists what is missing from our response, in a form that the report can show.
pub type Verdict = Result<(), String>;

/// Compares two lists of objects: both must have the same length, and every field that has a value anywhere in theirs
/// must have one in ours (null does not count). Fields are named by path. Array elements and members of [`FREE`]
/// objects (configuration, devices, interfaces) have no name of their own.
pub fn lists(ours: &Value, theirs: &Value) -> Verdict {
    let mine = ours.as_array().map_or(0, Vec::len);
    let other = theirs.as_array().map_or(0, Vec::len);
    if mine != other {
        return Err(format!("{mine} objects against {other}"));
    }
    objects(ours, theirs)
}

/// Like [`lists`], for one object.
pub fn objects(ours: &Value, theirs: &Value) -> Verdict {
    let mine = paths(ours);
    let other = paths(theirs);
    verdict(other.difference(&mine).cloned().collect())
}

/// Compares two scrapes: ours must have every metric about instances that theirs has, for the same number of instances.
pub fn metrics(ours: &str, theirs: &str) -> Verdict {
    let mine = samples(ours);
    let other = samples(theirs);
    verdict(other.difference(&mine).cloned().collect())
}

fn verdict(missing: BTreeSet<String>) -> Verdict {
    if missing.is_empty() { Ok(()) } else { Err(missing.into_iter().collect::<Vec<_>>().join(", ")) }
}

/// Objects whose keys are names chosen by users, not fields.
const FREE: [&str; 5] = ["config", "expanded_config", "devices", "expanded_devices", "network"];

fn paths(value: &Value) -> BTreeSet<String> {
    fn walk(value: &Value, at: &str, found: &mut BTreeSet<String>) {
        match value {
            Value::Array(all) => all.iter().for_each(|v| walk(v, at, found)),
            Value::Object(all) => {
                let free = FREE.iter().any(|name| at == *name || at.ends_with(&format!(".{name}")));
                for (key, value) in all.iter().filter(|(_, value)| !value.is_null()) {
                    let path = match (free, at.is_empty()) {
                        (true, _) => format!("{at}.*"),
                        (false, true) => key.clone(),
                        (false, false) => format!("{at}.{key}"),
                    };
                    walk(value, &path, found);
                    found.insert(path);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    let mut found = BTreeSet::new();
    walk(value, "", &mut found);
    found
}

/// Metrics with a `name` label, as `METRIC of COUNT`, without the prefix, which differs between the products.
fn samples(text: &str) -> BTreeSet<String> {
    let mut seen: std::collections::BTreeMap<&str, BTreeSet<&str>> = std::collections::BTreeMap::new();
    for line in text.lines().filter(|l| !l.starts_with('#')) {
        let Some((metric, labels)) = line.split_once('{') else { continue };
        let Some((_, name)) =
            labels.split_once("name=\"").filter(|(before, _)| !before.ends_with(|c| c != ',' && c != ' '))
        else {
            continue;
        };
        let metric = metric.strip_prefix("incus_").or_else(|| metric.strip_prefix("lxd_")).unwrap_or(metric);
        seen.entry(metric).or_default().insert(name.split('"').next().unwrap_or_default());
    }
    seen.into_iter().map(|(metric, names)| format!("{metric} of {}", names.len())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_fields_are_found() {
        let theirs = json!([{"name": "a", "config": {"x": "1"}, "state": {"pid": 1, "network": {"eth0": {"mtu": 1}}}}]);
        let ours = json!([{"name": "b", "config": {"y": "1"}, "state": {"pid": 2, "network": {"lo": {"mtu": 9}}}}]);
        assert_eq!(lists(&ours, &theirs), Ok(()));
        let lean = json!([{"name": "b", "config": {"y": "1"}, "state": {"pid": 2}}]);
        assert_eq!(lists(&lean, &theirs), Err("state.network, state.network.*, state.network.*.mtu".into()));
        assert_eq!(lists(&json!([]), &theirs), Err("0 objects against 1".into()));
    }

    #[test]
    fn every_metric_is_needed_for_every_instance() {
        let theirs = "# TYPE\nincus_cpu{name=\"a\",cpu=\"0\"} 1\nincus_cpu{cpu=\"0\",name=\"b\"} 1\nincus_go 1\n";
        let ours = "incus_cpu{name=\"c\"} 1\nincus_cpu{name=\"d\"} 1\n";
        assert_eq!(metrics(ours, theirs), Ok(()));
        assert_eq!(metrics("incus_cpu{name=\"c\"} 1\n", theirs), Err("cpu of 2".into()));
    }
}
