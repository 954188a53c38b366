//! URLs of HTTPS servers.

use std::net::Ipv6Addr;

use super::network::check_domain;

/// Checks an `https` URL without a user name, a query or a fragment.
pub(super) fn check_https(value: &str) -> Result<(), String> {
    https_path(value)
        .map(drop)
        .ok_or_else(|| format!("{value:?} is not an https URL without a query, such as https://example.org/path"))
}

/// Checks an `https` URL without a path.
pub(super) fn check_origin(value: &str) -> Result<(), String> {
    match https_path(value) {
        Some("") => Ok(()),
        Some(_) | None => Err(format!("{value:?} is not a URL without a path, such as https://cloud.example.org")),
    }
}

/// Converts a URL that [`check_origin`] has accepted to the form that browsers send in the header `Origin`.
pub(super) fn canonical_origin(origin: &str) -> String {
    let origin = origin.trim_end_matches('/');
    origin.trim_suffix(":443").to_ascii_lowercase()
}

/// Returns what follows the host, the port and the first slash, if the URL is valid.
fn https_path(value: &str) -> Option<&str> {
    let rest = value.strip_prefix("https://")?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => {
            port.parse::<u16>().is_ok_and(|number| number > 0 && number.to_string() == port).then_some(host)?
        }
        Some(_) | None => authority,
    };
    let is_host = match host.strip_circumfix('[', ']') {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => check_domain(host).is_ok(),
    };
    (is_host && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#\"<>\\`".contains(&byte))).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_read_as_browsers_write_them() {
        assert_eq!(canonical_origin("https://Cloud.Example.org:443/"), "https://cloud.example.org");
        assert_eq!(canonical_origin("https://[2001:db8::1]:8443"), "https://[2001:db8::1]:8443");
    }
}
