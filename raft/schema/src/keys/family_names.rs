//! Names in families of keys: users choose the part in place of the `*`, such as `PATH` in `environment.PATH`.

use super::check::Check;
use crate::keys::Entry;

impl Entry {
    /// Checks the chosen part of `name`, as all members of a cluster at this feature level do.
    pub(in crate::keys) fn accepts_name(&self, name: &str, level: u32) -> Result<(), String> {
        if self.checked_since > level {
            return Ok(());
        }
        let Some(chosen) = self.wildcard_part(name) else { return Ok(()) };
        let in_sysctl = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
        if self.check == Check::Variable && chosen.contains('=') {
            return Err(format!("{chosen:?} is not the name of a variable: it contains ="));
        }
        if self.check == Check::Sysctl && (!chosen.chars().all(in_sysctl) || chosen.contains("..")) {
            return Err(format!("{chosen:?} is not the name of a setting such as net.ipv4.ip_forward"));
        }
        Ok(())
    }
}
