//! The address of an OVSDB server, and how to connect to it.

use std::path::PathBuf;
use std::str::FromStr;
use std::{fmt, io};

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

use super::tls::Tls;
use crate::Error;

/// The address of a database server: `unix:PATH`, `tcp:HOST:PORT` or `ssl:HOST:PORT`, in the notation of Open vSwitch;
/// IPv6 addresses are in brackets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remote {
    /// A Unix socket on this host.
    Unix(PathBuf),
    /// Unencrypted TCP.
    Tcp(Endpoint),
    /// TCP with TLS.
    Ssl(Endpoint),
}

/// A host and a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// A name or an address, without brackets.
    pub host: String,
    pub port: u16,
}

impl Remote {
    /// Parses a comma-separated list.
    ///
    /// # Errors
    /// The list is empty, or a remote is invalid.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, Error> {
        let remotes: Vec<Self> =
            text.split(',').map(str::trim).filter(|r| !r.is_empty()).map(str::parse).collect::<Result<_, _>>()?;
        if remotes.is_empty() { Err(Error::invalid("remotes", "the list is empty")) } else { Ok(remotes) }
    }

    pub(super) async fn dial(&self, tls: Option<&Tls>) -> io::Result<Box<dyn Stream>> {
        match self {
            Remote::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
            Remote::Tcp(endpoint) => Ok(Box::new(endpoint.dial().await?)),
            Remote::Ssl(endpoint) => {
                let tls = tls.ok_or_else(|| io::Error::other("TLS requires certificates"))?;
                // The server's certificate is checked against the configured CA, and not against this name. The
                // handshake only needs some valid name.
                let name = ServerName::try_from(endpoint.host.clone())
                    .or_else(|_| ServerName::try_from("ovsdb"))
                    .map_err(io::Error::other)?;
                let stream = TlsConnector::from(tls.config()).connect(name, endpoint.dial().await?).await?;
                Ok(Box::new(stream))
            }
        }
    }
}

impl Endpoint {
    async fn dial(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// A connected socket, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl FromStr for Remote {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let syntax_error = |mistake: &str| Error::invalid(format!("remote {text:?}"), mistake);
        match text.split_once(':') {
            Some(("unix", "")) => Err(syntax_error("the path is missing")),
            Some(("unix", path)) => Ok(Remote::Unix(path.into())),
            Some(("tcp", endpoint)) => {
                Endpoint::parse(endpoint).map(Remote::Tcp).ok_or_else(|| syntax_error(ENDPOINT_SYNTAX_HINT))
            }
            Some(("ssl", endpoint)) => {
                Endpoint::parse(endpoint).map(Remote::Ssl).ok_or_else(|| syntax_error(ENDPOINT_SYNTAX_HINT))
            }
            Some(_) | None => Err(syntax_error("expected unix:PATH, tcp:HOST:PORT or ssl:HOST:PORT")),
        }
    }
}

const ENDPOINT_SYNTAX_HINT: &str =
    "expected HOST:PORT, with brackets around an IPv6 address and a port from 1 to 65535";

impl Endpoint {
    fn parse(text: &str) -> Option<Self> {
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => rest.split_once("]:").filter(|(host, _)| host.parse::<std::net::Ipv6Addr>().is_ok())?,
            None => text.rsplit_once(':').filter(|(host, _)| !host.contains(':'))?,
        };
        let is_host_character = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':');
        let port = port.parse().ok().filter(|p| *p != 0)?;
        (!host.is_empty() && host.chars().all(is_host_character)).then(|| Endpoint { host: host.to_owned(), port })
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remote::Unix(path) => write!(f, "unix:{}", path.display()),
            Remote::Tcp(endpoint) => write!(f, "tcp:{endpoint}"),
            Remote::Ssl(endpoint) => write!(f, "ssl:{endpoint}"),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remotes_round_trip() {
        for text in ["unix:/run/ovn/ovnnb_db.sock", "tcp:10.0.0.1:6641", "ssl:[fd00::1]:6641", "ssl:central-1.lab:6641"]
        {
            assert_eq!(text.parse::<Remote>().unwrap().to_string(), text);
        }
        assert_eq!(Remote::parse_list("tcp:a:1, tcp:b:2,").unwrap().len(), 2);
    }

    #[test]
    fn errors_name_the_remote() {
        for text in [
            "",
            "unix:",
            "tcp:10.0.0.1",
            "tcp:10.0.0.1:0",
            "tcp:10.0.0.1:66666",
            "tcp::1",
            "tcp:fd00::1:6641",
            "ssl:[x]:1",
            "http://a",
            "tcp:a b:1",
            "/run/x.sock",
        ] {
            let error = text.parse::<Remote>().unwrap_err().to_string();
            assert!(error.contains(&format!("{text:?}")), "{error}");
        }
        assert!(Remote::parse_list(" ,").is_err());
    }
}
