//! Configuration of the client: its certificate, and the remotes (clusters and image servers) by name.
//!
//! The directory is `$BASALT_CONF`, else `~/.config/basalt`, with the files `client.crt`, `client.key`, `remotes.toml` and
//! `credentials.toml`. The server certificate of a remote is pinned. Its fingerprint comes from the trust token with
//! which the remote was added, or was confirmed by the user.

mod credentials;

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use basalt_client::text::trim_token;
use basalt_client::{Client, Credential, Identity, Observer};
use serde::{Deserialize, Serialize};

/// The remote for this host.
pub(crate) const LOCAL: &str = "local";
/// The protocol of plain image servers.
pub(crate) const SIMPLESTREAMS: &str = "simplestreams";
/// Built-in remotes: public image servers.
const BUILTIN_REMOTES: &[(&str, &str)] = &[("images", "https://images.linuxcontainers.org")];
const REMOTES_FILE: &str = "remotes.toml";
const STATE_DIR: &str = "/var/lib/basalt";

/// Settings from environment variables, read once in `main`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environment {
    pub(crate) socket: Option<PathBuf>,
    pub(crate) state_dir: Option<PathBuf>,
    pub(crate) conf_dir: Option<PathBuf>,
    pub(crate) home: Option<PathBuf>,
    pub(crate) terminal_type: Option<String>,
    pub(crate) editor: Option<String>,
    pub(crate) token: Option<Credential>,
}

impl Environment {
    pub(crate) fn read() -> Self {
        let path_variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let text_variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self {
            socket: path_variable("BASALT_SOCKET"),
            state_dir: path_variable("BASALT_DIR"),
            conf_dir: path_variable("BASALT_CONF"),
            home: path_variable("HOME"),
            terminal_type: text_variable("TERM"),
            editor: text_variable("VISUAL").or_else(|| text_variable("EDITOR")),
            token: text_variable("BASALT_TOKEN")
                .map(|token| Credential::Token { token: trim_token(&token).to_owned() }),
        }
    }

    /// The socket of the member on this host.
    pub(crate) fn socket(&self) -> PathBuf {
        self.socket
            .clone()
            .unwrap_or_else(|| self.state_dir.as_deref().unwrap_or(Path::new(STATE_DIR)).join("unix.socket"))
    }
}

/// A cluster or image server with a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Remote {
    /// API of any member, `https://HOST:PORT`, or the URL of an image server.
    pub(crate) address: String,
    /// SHA-256 of the expected server certificate. It is empty for an image server, because this client never connects
    /// to one: the cluster's members do.
    #[serde(default)]
    pub(crate) fingerprint: String,
    /// `simplestreams` for an image server, absent for a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) protocol: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) project: Option<String>,
}

/// `remotes.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Remotes {
    /// The remote to use when the user names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "default")]
    pub(crate) default_remote: Option<String>,
    /// The default project of the cluster on this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) project: Option<String>,
    #[serde(default)]
    pub(crate) remotes: BTreeMap<String, Remote>,
}

impl Remotes {
    /// Whether there is a remote of this name.
    pub(crate) fn contains(&self, name: &str) -> bool {
        name == LOCAL || self.remotes.contains_key(name) || builtin_url(name).is_some()
    }

    /// Returns the names of the clusters, and optionally of the image servers.
    pub(crate) fn names(&self, with_image_servers: bool) -> Vec<&str> {
        let configured_remotes =
            self.remotes.iter().filter(|(_, remote)| with_image_servers || remote.protocol.is_none());
        let builtin_remotes =
            BUILTIN_REMOTES.iter().filter(|(name, _)| with_image_servers && !self.remotes.contains_key(*name));
        let configured_remotes = configured_remotes.map(|(name, _)| name.as_str());
        [LOCAL].into_iter().chain(configured_remotes).chain(builtin_remotes.map(|(name, _)| *name)).collect()
    }
}

/// The URL of a built-in remote.
pub(crate) fn builtin_url(name: &str) -> Option<&'static str> {
    BUILTIN_REMOTES.iter().find(|(builtin_name, _)| *builtin_name == name).map(|(_, url)| *url)
}

/// The configuration directory and the socket of the local member.
#[derive(Debug, Clone)]
pub(crate) struct Conf {
    directory: Option<PathBuf>,
    socket: PathBuf,
    observer: Option<Arc<dyn Observer>>,
    /// The token from `BASALT_TOKEN`. It is sent only to the chosen remote, although a command may use several.
    pub(crate) token: Option<Credential>,
    /// The remote that the user named for this run; `None` selects the default remote.
    chosen_remote: Option<String>,
}

impl Conf {
    pub(crate) fn new(environment: &Environment) -> Self {
        let directory = environment.conf_dir.clone();
        let directory = directory.or_else(|| environment.home.as_ref().map(|home| home.join(".config/basalt")));
        Self {
            directory,
            socket: environment.socket(),
            observer: None,
            token: environment.token.clone(),
            chosen_remote: None,
        }
    }

    /// The same configuration, for a run that uses `remote` instead of the default one.
    pub(crate) fn with_remote(self, remote: Option<String>) -> Self {
        Self { chosen_remote: remote, ..self }
    }

    /// Returns the same configuration, whose clients report requests and warnings to `observer`.
    pub(crate) fn with_observer(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Returns a client for the cluster at `address`, which need not be a configured remote.
    pub(crate) fn client_at(&self, address: &str, fingerprint: &str) -> Result<Client> {
        Ok(self.attach_observer(Client::https(address, fingerprint, Some(&self.load_or_create_identity()?))?))
    }

    /// Returns a client of a remote that sends `credential`, if any, instead of a client certificate.
    pub(crate) fn client_with_credential(&self, remote: &Remote, credential: Option<&Credential>) -> Result<Client> {
        Ok(self.attach_observer(match credential {
            Some(credential) => Client::with_credential(&remote.address, &remote.fingerprint, credential)?,
            None => Client::https(&remote.address, &remote.fingerprint, None)?,
        }))
    }

    fn attach_observer(&self, client: Client) -> Client {
        match &self.observer {
            Some(observer) => client.with_observer(observer.clone()),
            None => client,
        }
    }

    fn directory(&self) -> Result<&Path> {
        self.directory.as_deref().context("no home directory found: set BASALT_CONF")
    }

    /// The remotes; none when the file does not exist.
    pub(crate) fn remotes(&self) -> Result<Remotes> {
        let Some(directory) = &self.directory else { return Ok(Remotes::default()) };
        let path = directory.join(REMOTES_FILE);
        match basalt_client::text::read(&path) {
            Ok(text) => toml::from_str(&text).with_context(|| format!("cannot parse {}", path.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Remotes::default()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Writes the remotes atomically.
    pub(crate) fn save_remotes(&self, remotes: &Remotes) -> Result<()> {
        self.replace_file(REMOTES_FILE, &toml::to_string(remotes)?, 0o666)
    }

    /// Replaces a file in the configuration directory atomically. The umask applies to `mode`.
    fn replace_file(&self, name: &str, text: &str, mode: u32) -> Result<()> {
        let directory = self.directory()?;
        let path = directory.join(name);
        let write = || -> io::Result<()> {
            std::fs::create_dir_all(directory)?;
            let mut file = tempfile::Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(directory)?;
            file.write_all(text.as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            Ok(())
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    /// The client certificate of this user, created on first use.
    pub(crate) fn load_or_create_identity(&self) -> Result<Identity> {
        let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
        Ok(Identity::load_or_generate(self.directory()?, &format!("basalt@{}", name.as_deref().unwrap_or("client")))?)
    }

    /// A client of `remote`, or of the default one.
    pub(crate) fn connect(&self, remote: Option<&str>) -> Result<Client> {
        let remotes = self.remotes()?;
        let name = remote.or(remotes.default_remote.as_deref()).unwrap_or(LOCAL);
        if name == LOCAL {
            return Ok(self.local_client().in_project(remotes.project.as_deref()));
        }
        let remote_config = remotes.remotes.get(name);
        if remote_config.map_or_else(|| builtin_url(name).is_some(), |remote_config| remote_config.protocol.is_some()) {
            bail!(
                "{name} is an image server, not a cluster: use it as {name}:IMAGE with launch, create and image copy"
            );
        }
        let Some(remote_config) = remote_config else {
            bail!("there is no remote {name:?}: see `basalt remote list`, or add it with `basalt remote add`");
        };
        let is_chosen = self.chosen_remote.as_deref().or(remotes.default_remote.as_deref()) == Some(name);
        let credential = match &self.token {
            Some(token) if is_chosen => Some(token.clone()),
            Some(_) | None => self.credential(name)?,
        };
        let client = match credential {
            Some(credential) => self.client_with_credential(remote_config, Some(&credential))?,
            None => self.client_at(&remote_config.address, &remote_config.fingerprint)?,
        };
        Ok(client.in_project(remote_config.project.as_deref()))
    }

    /// A client of the member on this host, independent of the default remote.
    pub(crate) fn local_client(&self) -> Client {
        self.attach_observer(Client::unix(&self.socket))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conf(directory: &Path) -> Conf {
        Conf::new(&Environment { conf_dir: Some(directory.to_owned()), ..Environment::default() })
    }

    #[test]
    fn remotes_are_remembered() {
        let directory = tempfile::tempdir().unwrap();
        let conf = conf(directory.path());
        assert_eq!(conf.remotes().unwrap(), Remotes::default());
        let remote =
            Remote { address: "https://a:8443".into(), fingerprint: "ab".repeat(32), protocol: None, project: None };
        let remotes = BTreeMap::from([("a".into(), remote)]);
        let remotes = Remotes { default_remote: Some("a".into()), project: Some("lab".into()), remotes };
        conf.save_remotes(&remotes).unwrap();
        assert_eq!(conf.remotes().unwrap(), remotes);
        assert_eq!(conf.connect(None).unwrap().endpoint(), "https://a:8443");
        assert_eq!(conf.connect(Some(LOCAL)).unwrap().endpoint(), "unix:/var/lib/basalt/unix.socket");
        assert_eq!(conf.connect(Some(LOCAL)).unwrap().project(), "lab");
        assert!(conf.connect(Some("b")).unwrap_err().to_string().contains("no remote \"b\""));
        assert!(conf.connect(Some("images")).unwrap_err().to_string().contains("image server"));
    }

    #[test]
    fn the_socket_is_where_the_environment_says() {
        let mut environment = Environment { state_dir: Some("/s".into()), ..Environment::default() };
        assert_eq!(environment.socket(), Path::new("/s/unix.socket"));
        environment.socket = Some("/x.sock".into());
        assert_eq!(environment.socket(), Path::new("/x.sock"));
    }
}
