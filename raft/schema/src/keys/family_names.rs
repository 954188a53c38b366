//! Validates the names of configuration keys that belong to a family, such as `environment.*`. Users choose the part in
//! place of the `*`, such as `PATH` in `environment.PATH`. An `Entry` is the definition of a key or of a family.

use super::check::Check;
use crate::keys::Entry;

impl Entry {
    /// Checks the part of `name` that matches the `*`, by the rules of the feature level `level`.
    pub(in crate::keys) fn check_wildcard_part(&self, name: &str, level: u32) -> Result<(), String> {
        if self.checked_since_level > level {
            return Ok(());
        }
        let Some(wildcard_part) = self.wildcard_part(name) else { return Ok(()) };
        let is_sysctl_character = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
        // `self.check` is the rule for the values of the keys. It also tells whether the keys of this family name
        // environment variables (`Check::Variable`) or sysctl settings (`Check::Sysctl`).
        if self.check == Check::Variable && wildcard_part.contains('=') {
            return Err(format!("{wildcard_part:?} is not the name of a variable: it contains ="));
        }
        if self.check == Check::Sysctl
            && (!wildcard_part.chars().all(is_sysctl_character) || wildcard_part.contains(".."))
        {
            return Err(format!("{wildcard_part:?} is not the name of a setting such as net.ipv4.ip_forward"));
        }
        Ok(())
    }
}
