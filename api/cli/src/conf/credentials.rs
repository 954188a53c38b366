//! `credentials.toml`: the token or the login of each remote that has one. Only its owner can read it.

use std::collections::BTreeMap;
use std::io::{self, Write};

use anyhow::{Context as _, Result, anyhow};
use basalt_client::Credential;

use super::Conf;

const FILE: &str = "credentials.toml";

impl Conf {
    fn credentials(&self) -> Result<BTreeMap<String, Credential>> {
        let path = self.directory()?.join(FILE);
        match basalt_client::text::read(&path) {
            // The parser's message would quote a secret.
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
        let mut all = self.credentials()?;
        if all.remove(remote) == credential {
            return Ok(());
        }
        all.extend(credential.map(|credential| (remote.to_owned(), credential)));
        let directory = self.directory()?;
        let text = toml::to_string(&all)?;
        let write = || -> io::Result<()> {
            std::fs::create_dir_all(directory)?;
            // A temporary file has mode 0600 from the start.
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(text.as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(directory.join(FILE))?;
            Ok(())
        };
        write().with_context(|| format!("cannot write {}", directory.join(FILE).display()))
    }
}
