//! Names that are only valid within a project.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::InvalidName;
use crate::{AclName, AliasName, Fingerprint, NetworkName, ProjectName};

/// A name and the project that it belongs to. The text form is the bare name in the default project and `project/name`
/// in others. No name contains a `/`, so the two forms cannot be confused. A bare name that was stored by an earlier
/// release, in which all such objects belonged to the default project, keeps its meaning.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(
    try_from = "String",
    into = "String",
    bound(serialize = "N: Clone + fmt::Display", deserialize = "N: TryFrom<String, Error = InvalidName>")
)]
pub struct InProject<N> {
    pub project: ProjectName,
    pub name: N,
}

/// Key of a network.
pub type NetworkKey = InProject<NetworkName>;
/// Key of an access control list.
pub type AclKey = InProject<AclName>;
/// Key of an image.
pub type ImageKey = InProject<Fingerprint>;

impl<N> InProject<N> {
    /// Creates the key of a name in the default project.
    pub fn in_default(name: N) -> Self {
        InProject { project: ProjectName::default_project(), name }
    }

    /// Creates the key of another name in the same project.
    pub fn in_same_project<M>(&self, name: M) -> InProject<M> {
        InProject { project: self.project.clone(), name }
    }
}

impl<N: fmt::Display> fmt::Display for InProject<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.project.is_default() { self.name.fmt(f) } else { write!(f, "{}/{}", self.project, self.name) }
    }
}

impl<N: fmt::Display> From<InProject<N>> for String {
    fn from(key: InProject<N>) -> String {
        key.to_string()
    }
}

impl<N: TryFrom<String, Error = InvalidName>> TryFrom<String> for InProject<N> {
    type Error = InvalidName;
    fn try_from(text: String) -> Result<Self, InvalidName> {
        match text.split_once('/') {
            None => N::try_from(text).map(InProject::in_default),
            Some((project, name)) => {
                Ok(InProject { project: ProjectName::new(project)?, name: N::try_from(name.to_owned())? })
            }
        }
    }
}

/// Key of an image alias. Aliases may contain a `/`, so outside the default project the text form is
/// `name?project=project`, as in URLs. This is unambiguous, because no alias contains a `?`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AliasKey {
    pub project: ProjectName,
    pub name: AliasName,
}

impl AliasKey {
    /// Creates the key of an alias in the default project.
    pub fn in_default(name: AliasName) -> Self {
        AliasKey { project: ProjectName::default_project(), name }
    }
}

const PROJECT_SEPARATOR: &str = "?project=";

impl fmt::Display for AliasKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.project.is_default() {
            self.name.fmt(f)
        } else {
            write!(f, "{}{PROJECT_SEPARATOR}{}", self.name, self.project)
        }
    }
}

impl From<AliasKey> for String {
    fn from(key: AliasKey) -> String {
        key.to_string()
    }
}

impl TryFrom<String> for AliasKey {
    type Error = InvalidName;
    fn try_from(text: String) -> Result<Self, InvalidName> {
        match text.split_once(PROJECT_SEPARATOR) {
            None => AliasName::try_from(text).map(AliasKey::in_default),
            Some((name, project)) => Ok(AliasKey { project: ProjectName::new(project)?, name: AliasName::new(name)? }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slash_in_an_alias_does_not_name_a_project() {
        let path = AliasName::new("debian/12").unwrap();
        let blue = ProjectName::new("blue").unwrap();
        let shared = AliasKey::in_default(path.clone());
        let own = AliasKey { project: blue, name: path };
        for (key, text) in [(&shared, r#""debian/12""#), (&own, r#""debian/12?project=blue""#)] {
            assert_eq!(serde_json::to_string(key).unwrap(), text);
            assert_eq!(&serde_json::from_str::<AliasKey>(text).unwrap(), key);
        }
        for bad in ["", "?project=blue", "debian?project=", "debian?project=a/b"] {
            assert!(AliasKey::try_from(bad.to_owned()).is_err(), "{bad}");
        }
    }

    #[test]
    fn text_is_the_bare_name_in_the_default_project() {
        let lan = NetworkName::new("lan0").unwrap();
        let blue = ProjectName::new("blue").unwrap();
        let shared = NetworkKey::in_default(lan.clone());
        let own = NetworkKey { project: blue, name: lan };
        for (key, text) in [(&shared, r#""lan0""#), (&own, r#""blue/lan0""#)] {
            assert_eq!(serde_json::to_string(key).unwrap(), text);
            assert_eq!(&serde_json::from_str::<NetworkKey>(text).unwrap(), key);
        }
        assert_ne!(shared, own);
        for bad in ["", "/lan0", "blue/", "blue/lan/0"] {
            assert!(NetworkKey::try_from(bad.to_owned()).is_err(), "{bad}");
        }
    }
}
