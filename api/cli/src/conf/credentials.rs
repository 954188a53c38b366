//! `credentials.toml`: the API token or the login of each remote that has one. Only the user can read the file.

use std::collections::BTreeMap;
use std::io;

use anyhow::{Context as _, Result, anyhow};
use basalt_client::Credential;

use super::Conf;

const FILE: &str = "credentials.toml";

impl Conf {
    fn credentials(&self) -> Result<BTreeMap<String, Credential>> {
        let path = self.directory()?.join(FILE);
        match basalt_client::text::read(&path) {
            // The parser's error is not shown, because it quotes the file, which contains secrets.
            Ok(text) => toml::from_str(&text)
                .map_err(|_| anyhow!("cannot parse {}: delete it, and run `basalt login`", path.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    pub(crate) fn credential(&self, remote: &str) -> Result<Option<Credential>> {
        Ok(self.credentials()?.remove(remote))
    }

    /// Replaces or removes the credential of a remote atomically.
    pub(crate) fn set_credential(&self, remote: &str, credential: Option<Credential>) -> Result<()> {
        let mut credentials = self.credentials()?;
        if credentials.remove(remote) == credential {
            return Ok(());
        }
        credentials.extend(credential.map(|credential| (remote.to_owned(), credential)));
        self.replace_file(FILE, &toml::to_string(&credentials)?, 0o600)
    }
}
