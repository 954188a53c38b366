//! What the OpenID Connect provider states about a user.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::settings::Settings;

/// Length limit of a subject, a name and a group, in bytes.
const MAX_TEXT_BYTES: usize = 255;
/// Maximum number of groups of a user. It is limited because the groups are stored in the replicated state.
const MAX_GROUPS: usize = 1000;

/// Claims of a token, or of the `userinfo` endpoint.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Claims(Map<String, Value>);

impl Claims {
    /// Returns a claim. If no claim has exactly this name, the name is read as a dotted path into nested objects, as in
    /// `realm_access.roles`.
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        let find_nested = || {
            let mut path = name.split('.');
            let top_level_claim = self.0.get(path.next()?)?;
            path.try_fold(top_level_claim, |object, field| object.get(field))
        };
        self.0.get(name).or_else(find_nested).filter(|value| !value.is_null())
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_str().filter(|text| !text.is_empty())
    }

    /// Returns the texts of a claim that is a list, or a single text.
    pub(super) fn texts(&self, name: &str) -> impl Iterator<Item = &str> {
        let values = self.get(name).map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
        values.into_iter().flatten().filter_map(Value::as_str)
    }

    /// Whether the name and the groups are present.
    pub(super) fn has_name_and_groups(&self, settings: &Settings) -> bool {
        settings.groups_claim.iter().chain([&settings.name_claim]).all(|name| self.get(name).is_some())
    }

    /// Adds the claims that only `userinfo` has.
    pub(super) fn merge_userinfo(&mut self, mut userinfo: Claims) -> Result<(), String> {
        if userinfo.text("sub") != self.text("sub") {
            return Err("the provider's userinfo describes another subject".into());
        }
        userinfo.0.extend(std::mem::take(&mut self.0).into_iter().filter(|(_, value)| !value.is_null()));
        *self = userinfo;
        Ok(())
    }
}

/// A user of the provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) subject: String,
    pub(super) name: Option<String>,
    /// Providers omit the claim for a user without groups, so a missing claim means that there are none.
    pub(super) groups: BTreeSet<String>,
}

impl Account {
    pub(super) fn from_claims(claims: &Claims, settings: &Settings) -> Result<Self, String> {
        let is_acceptable = |text: &&str| text.len() <= MAX_TEXT_BYTES && !text.contains(char::is_control);
        let groups = settings.groups_claim.iter().flat_map(|name| claims.texts(name));
        let groups: BTreeSet<String> = groups.filter(is_acceptable).map(str::to_owned).collect();
        if groups.len() > MAX_GROUPS {
            return Err(format!("it has more than {MAX_GROUPS} groups: filter them at the provider"));
        }
        Ok(Account {
            subject: claims.text("sub").filter(is_acceptable).ok_or("it has no valid subject")?.to_owned(),
            name: claims.text(&settings.name_claim).filter(is_acceptable).map(str::to_owned),
            groups,
        })
    }
}
