//! Parses the output of `zfs get -Hp`: `name <tab> property <tab> value <tab> source`.

use std::collections::BTreeMap;

/// A property value, and whether it was set on the dataset itself and not inherited.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Value {
    text: String,
    is_local: bool,
}

/// Properties of one dataset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Properties(BTreeMap<String, Value>);

impl Properties {
    /// Returns the value of a property, whether it is local or inherited. `None` if the property is missing, or if ZFS
    /// prints `-` because it has no value.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.text.as_str()).filter(|text| *text != "-")
    }

    /// A user property that was set on this dataset, not inherited.
    pub(super) fn local_value(&self, name: &str) -> Option<&str> {
        self.0.get(name).filter(|value| value.is_local).map(|value| value.text.as_str())
    }

    /// A numeric property, such as a size in bytes.
    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }
}

/// Returns the properties of each dataset and snapshot, by name. A malformed line is an error.
pub(super) fn properties(output: &str) -> Result<BTreeMap<String, Properties>, String> {
    let mut datasets: BTreeMap<String, Properties> = BTreeMap::new();
    for line in output.lines().filter(|line| !line.is_empty()) {
        let mut fields = line.split('\t');
        let (Some(name), Some(property), Some(value), Some(source), None) =
            (fields.next(), fields.next(), fields.next(), fields.next(), fields.next())
        else {
            return Err(format!("zfs get printed {line:?}"));
        };
        let value = Value { text: value.to_owned(), is_local: source == "local" };
        datasets.entry(name.to_owned()).or_default().0.insert(property.to_owned(), value);
    }
    Ok(datasets)
}

/// Direct children of `parent`, without snapshots: the last part of the name, and the properties.
pub(super) fn children<'a>(
    datasets: &'a BTreeMap<String, Properties>,
    parent: &'a str,
) -> impl Iterator<Item = (&'a str, &'a Properties)> {
    datasets.iter().filter_map(move |(name, properties)| {
        let child = name.strip_prefix(parent)?.strip_prefix('/')?;
        (!child.contains(['/', '@'])).then_some((child, properties))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "\
p\tused\t700416\t-\n\
p\tbasalt:pool\tdefault\tlocal\n\
p/images\tused\t1\t-\n\
p/images\tbasalt:pool\tdefault\tinherited from p\n\
p/images/f\torigin\t-\t-\n\
p/images/f@readonly\tused\t0\t-\n\
p/images/f/x\tused\t0\t-\n\
p/images/g\torigin\tp/images/f@readonly\t-\n";

    #[test]
    fn reads_properties() {
        let all = properties(OUTPUT).unwrap();
        assert_eq!(all["p"].number("used"), Some(700_416));
        assert_eq!(all["p"].local_value("basalt:pool"), Some("default"));
        assert_eq!(all["p/images"].local_value("basalt:pool"), None);
        assert_eq!(all["p/images"].get("basalt:pool"), Some("default"));
        assert_eq!(all["p/images/f"].get("origin"), None);
        let names: Vec<_> = children(&all, "p/images").map(|(name, _)| name).collect();
        assert_eq!(names, ["f", "g"]);
        assert!(properties("p\tused\n").is_err());
        assert!(properties("").unwrap().is_empty());
    }
}
