//! Names in families of keys: users choose the part in place of the `*`, such as `PATH` in `environment.PATH`.

use super::check::Check;
use crate::keys::Entry;

impl Entry {
    /// Checks the part of `name` that matches the `*`, by the rules of this feature level.
    pub(in crate::keys) fn accepts_name(&self, name: &str, level: u32) -> Result<(), String> {
        if self.checked_since_level > level {
            return Ok(());
        }
        let Some(wildcard_part) = self.wildcard_part(name) else { return Ok(()) };
        let is_sysctl_character = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
        // The format of the values also shows what the wildcard names: an environment variable or a sysctl setting.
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
