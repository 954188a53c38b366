//! The HTTP proxy between this node and image servers (`core.proxy_https`), and the hosts that are reached without it.
//!
//! The proxy receives a server's name and resolves it itself, because its own rules may allow servers by name. If this
//! node can resolve the name too, it refuses forbidden addresses before connecting, as it does without a proxy. For
//! other names, only the proxy can check the address.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use basalt_model::keys::cluster;
use basalt_model::keys::parse::Proxy;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use ipnet::IpNet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::url::Url;

/// Maximum size of a proxy's response in bytes.
const MAX_RESPONSE_SIZE: usize = 16 * 1024;

/// The proxy for image servers, if there is one.
#[derive(Debug, Clone, Default)]
pub struct Proxies {
    proxy: Option<Proxy>,
    /// Names, domains, addresses and networks that are reached directly.
    ignored_hosts: Vec<String>,
}

impl Proxies {
    pub fn from_config(config: &BTreeMap<String, String>) -> Self {
        let ignored_hosts = cluster::CORE_PROXY_IGNORE_HOSTS.of(config).unwrap_or_default();
        let ignored_hosts = ignored_hosts.split(',').map(|host| host.trim().to_ascii_lowercase());
        let ignored_hosts = ignored_hosts.filter(|host| !host.is_empty()).collect();
        Proxies { proxy: cluster::CORE_PROXY_HTTPS.of(config), ignored_hosts }
    }

    /// The proxy for a host; `None` if the host is reached directly.
    pub(super) fn for_host(&self, host: &str) -> Option<&Proxy> {
        let address = host.parse::<IpAddr>().ok();
        let is_local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        if is_local || self.ignored_hosts.iter().any(|entry| matches_entry(host, address, entry)) {
            return None;
        }
        self.proxy.as_ref()
    }
}

/// Whether a host matches an entry of `core.proxy_ignore_hosts`. As in `NO_PROXY`, a domain includes all its
/// subdomains.
fn matches_entry(host: &str, address: Option<IpAddr>, entry: &str) -> bool {
    if entry == "*" || entry == host {
        return true;
    }
    match address {
        Some(address) => entry.parse::<IpNet>().is_ok_and(|network| network.contains(&address)),
        None => {
            let domain = entry.trim_start_matches('.');
            host == domain || host.strip_suffix(domain).is_some_and(|name| name.ends_with('.'))
        }
    }
}

/// Opens a tunnel through the proxy to the server of `url`.
pub(super) async fn connect(proxy: &Proxy, url: &Url) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((proxy.host.as_str(), proxy.port)).await;
    let mut stream = stream.map_err(|error| io::Error::other(format!("cannot connect to the proxy: {error}")))?;
    let host = url.host();
    let port = url.port();
    let server = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let authorization_header =
        proxy.login.as_ref().map(|login| format!("Proxy-Authorization: Basic {}\r\n", STANDARD.encode(login)));
    let authorization_header = authorization_header.unwrap_or_default();
    stream
        .write_all(format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{authorization_header}\r\n").as_bytes())
        .await?;
    let mut response = Vec::new();
    // The server sends nothing before the TLS handshake, so none of its bytes are consumed here.
    while !response.windows(4).any(|end| end == b"\r\n\r\n") {
        if response.len() > MAX_RESPONSE_SIZE || stream.read_buf(&mut response).await? == 0 {
            return Err(io::Error::other("the proxy's response is not valid HTTP"));
        }
    }
    let code = response.split(u8::is_ascii_whitespace).nth(1).and_then(|code| StatusCode::from_bytes(code).ok());
    match code {
        Some(code) if code.is_success() => Ok(stream),
        Some(code) => Err(io::Error::other(format!("the proxy answered {code}"))),
        None => Err(io::Error::other("the proxy's response is not valid HTTP")),
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn hosts_that_do_not_need_the_proxy() {
        let proxies = |ignored_hosts: &str| {
            Proxies::from_config(&map(&[
                ("core.proxy_https", "proxy:3128"),
                ("core.proxy_ignore_hosts", ignored_hosts),
            ]))
        };
        let with_exceptions = proxies("example.org, .lab,192.0.2.0/24,2001:db8::1");
        for direct in
            ["example.org", "images.example.org", "lab", "a.lab", "192.0.2.7", "2001:db8::1", "localhost", "127.0.0.1"]
        {
            assert_eq!(with_exceptions.for_host(direct), None, "{direct}");
        }
        for host in ["notexample.org", "example.org.evil", "198.51.100.1", "2001:db8::2"] {
            assert_eq!(with_exceptions.for_host(host).map(|proxy| proxy.port), Some(3128), "{host}");
        }
        assert!(proxies("").for_host("example.org").is_some() && proxies("*").for_host("example.org").is_none());
        assert!(Proxies::default().for_host("example.org").is_none());
    }
}
