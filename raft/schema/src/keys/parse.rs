//! Parsers for configuration values. The formats follow the configuration references of LXD 5.0 and Incus 6.0.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;

use crate::id::SnapshotName;

/// Ranges with their first and last elements.
pub type Ranges<T> = Vec<(T, T)>;

/// Whether the configuration language treats `value` as true.
pub fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "true" | "1" | "yes" | "on")
}

/// Whether the configuration language treats `value` as false.
pub fn is_false(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "false" | "0" | "no" | "off")
}

/// Default layout of the dates in names of snapshots. As in Go, a layout is the reference time 2006-01-02 15:04:05,
/// written in the desired format.
const DATE_LAYOUT: &str = "2006-01-02_15-04-05";

/// Replaces each `{{ creation_date }}` and `{{ creation_date|date:'LAYOUT' }}` in a pattern for snapshot names.
/// `format_date` formats the date in a given layout.
pub fn fill_dates(pattern: &str, format_date: impl Fn(&str) -> String) -> Result<String, String> {
    let mut text = String::new();
    let mut rest = pattern;
    while let Some((before, after_opening)) = rest.split_once("{{") {
        let (expression, after) = after_opening.split_once("}}").ok_or("a {{ is not closed")?;
        text.push_str(before);
        text.push_str(&format_date(date_layout(expression.trim())?));
        rest = after;
    }
    text.push_str(rest);
    Ok(text)
}

fn date_layout(expression: &str) -> Result<&str, String> {
    let invalid = || format!("{expression:?} is neither creation_date nor creation_date|date:'{DATE_LAYOUT}'");
    let rest = expression.strip_prefix("creation_date").ok_or_else(invalid)?.trim();
    if rest.is_empty() {
        return Ok(DATE_LAYOUT);
    }
    let quoted = rest.strip_prefix('|').and_then(|r| r.trim().strip_prefix("date:")).ok_or_else(invalid)?.trim();
    let unquote = |quote| quoted.strip_circumfix(quote, quote);
    unquote('\'').or_else(|| unquote('"')).ok_or_else(invalid)
}

/// Checks that a pattern produces valid snapshot names.
pub(super) fn check_snapshot_pattern(pattern: &str) -> Result<(), String> {
    // A Go layout is itself a formatted date, so it serves as a sample value. `%d` stands for a counter.
    let name = fill_dates(pattern, str::to_owned)?.replacen("%d", "0", 1);
    SnapshotName::new(name)
        .map(|_| ())
        .map_err(|e| format!("gives the snapshot name {:?}, which {}", e.rejected_text, e.why))
}

/// Parses a number with one unit, such as `30M`, `3H` or `1d`, into seconds.
pub fn parse_expiry(text: &str) -> Result<u64, String> {
    let invalid = || format!("{text:?} is not a time such as 30M (minutes), 3H (hours) or 1d (days)");
    let unit = text.chars().last().ok_or_else(invalid)?;
    let count: u64 = text[..text.len() - unit.len_utf8()].parse().map_err(|_| invalid())?;
    let factor = match unit {
        'S' | 's' => 1,
        'M' => 60,
        'H' | 'h' => 3600,
        'd' => 86_400,
        'w' => 7 * 86_400,
        _ => return Err(invalid()),
    };
    count.checked_mul(factor).ok_or_else(invalid)
}

/// The lease time that means "infinite" in DHCP and DHCPv6. It is also the maximum.
const INFINITE: u64 = 0xffff_ffff;

/// Parses the duration of a DHCP lease into seconds. The format is that of dnsmasq(8), so `m` means minutes.
pub fn parse_lease(text: &str) -> Result<u64, String> {
    if text == "infinite" {
        return Ok(INFINITE);
    }
    let seconds = text.parse::<u64>().or_else(|_| parse_expiry(&text.replace('m', "M")));
    let invalid = |_| format!("{text:?} is neither a time such as 3600 (seconds), 45m, 1h or 7d, nor infinite");
    seconds.map(|seconds| seconds.min(INFINITE)).map_err(invalid)
}

/// Parses an interval from one second to one day, such as `5s`, `1m` or `2h`, into seconds.
pub fn parse_interval(text: &str) -> Result<u64, String> {
    let seconds = parse_expiry(&text.replace('m', "M")).ok().filter(|seconds| (1..=86_400).contains(seconds));
    seconds.ok_or_else(|| format!("{text:?} is not a time from a second to a day, such as 5s, 1m or 2h"))
}

/// A calendar duration, as in `snapshots.expiry`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Span {
    pub seconds: u32,
    pub minutes: u32,
    pub hours: u32,
    pub days: u32,
    pub weeks: u32,
    pub months: u32,
    pub years: u32,
}

/// Parses `90S 1M 2H 3d 4w 5m 6y`: seconds, minutes, hours, days, weeks, months, years; each at most once and up to
/// 10000.
pub fn parse_span(text: &str) -> Result<Span, String> {
    let invalid =
        || format!("{text:?} is not a time such as 1M 2H 3d 4w 5m 6y (minutes, hours, days, weeks, months, years)");
    let mut span = Span::default();
    let mut has_component = false;
    for word in text.split_whitespace() {
        let unit = word.chars().last().ok_or_else(invalid)?;
        let count: u32 = word[..word.len() - unit.len_utf8()].parse().map_err(|_| invalid())?;
        let field = match unit {
            'S' => &mut span.seconds,
            'M' => &mut span.minutes,
            'H' => &mut span.hours,
            'd' => &mut span.days,
            'w' => &mut span.weeks,
            'm' => &mut span.months,
            'y' => &mut span.years,
            _ => return Err(invalid()),
        };
        if *field != 0 || count > 10_000 {
            return Err(invalid());
        }
        *field = count;
        has_component = true;
    }
    if has_component { Ok(span) } else { Err(invalid()) }
}

/// Parses comma-separated subnets in CIDR notation. `none` is the empty list.
pub fn parse_networks(text: &str) -> Result<Vec<IpNet>, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty() && *part != "none");
    let parse_network = |part: &str| part.parse().map_err(|_| format!("{part:?} is not a network such as 127.0.0.0/8"));
    parts.map(parse_network).collect()
}

/// Parses comma-separated ranges such as `10.0.0.10-10.0.0.99`; a single address is a range of one.
pub fn parse_ranges<T: FromStr + PartialOrd + Copy>(text: &str) -> Result<Vec<(T, T)>, String> {
    let parse_range = |part: &str| {
        let (first, last) = part.trim().split_once('-').unwrap_or((part.trim(), part.trim()));
        let ends = first.trim().parse::<T>().ok().zip(last.trim().parse::<T>().ok());
        ends.filter(|(a, b)| a <= b).ok_or_else(|| format!("{part:?} is not a range such as 10.0.0.10-10.0.0.99"))
    };
    text.split(',').map(parse_range).collect()
}

/// Parses a listen address: `192.0.2.1`, `:5353` or both. The address defaults to the wildcard address, and the port to
/// `default_port`.
pub fn parse_listen(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    let parse_ip = |text: &str| text.parse::<IpAddr>().ok();
    let parse_bracketed = |text: &str| text.strip_circumfix('[', ']')?.parse::<Ipv6Addr>().ok().map(IpAddr::V6);
    let ip_only = parse_ip(text).or_else(|| parse_bracketed(text)).map(|ip| SocketAddr::new(ip, default_port));
    let parse_port_only =
        || text.strip_prefix(':')?.parse().ok().map(|port| SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port));
    let address = ip_only.or_else(parse_port_only).or_else(|| text.parse().ok());
    address.filter(|address| address.port() > 0).ok_or_else(|| {
        format!("{text:?} is not an address, a port or both, such as 192.0.2.1, :5353 or [2001:db8::1]:53")
    })
}

/// An HTTP proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proxy {
    /// A name, or an address without brackets.
    pub host: String,
    pub port: u16,
    /// User name and password, with a colon between.
    pub login: Option<String>,
}

/// Parses the URL of an HTTP proxy: `http://user:password@proxy.example.org:3128`. Everything but the host may be
/// missing. The error does not repeat `text`, which may contain a password.
pub fn parse_proxy(text: &str) -> Result<Proxy, String> {
    let invalid = || "is not the URL of an HTTP proxy such as http://proxy.example.org:3128".to_owned();
    let rest = text.trim_prefix("http://");
    let rest = rest.trim_suffix('/');
    let (login, host_and_port) =
        rest.rsplit_once('@').map_or((None, rest), |(login, host_and_port)| (Some(login), host_and_port));
    let (host, port) = match host_and_port.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().map_err(|_| invalid())?),
        Some(_) | None => (host_and_port, 80),
    };
    let address = host.strip_circumfix('[', ']');
    let is_host_character = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_valid_host = match address {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(is_host_character),
    };
    if !is_valid_host || port == 0 {
        return Err(invalid());
    }
    let login = login.map(|login| percent_decode(login).ok_or_else(invalid)).transpose()?;
    Ok(Proxy { host: address.unwrap_or(host).to_owned(), port, login })
}

/// Decodes `%20` and the like in a part of a URL.
fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).ok()
}

/// Parses a list of ports such as `80,90-99` into ranges.
pub fn parse_ports(text: &str) -> Result<Vec<(u16, u16)>, String> {
    let parse_range = |part: &str| {
        let (first, last) = part.trim().split_once('-').unwrap_or((part.trim(), part.trim()));
        let ends = first.parse::<u16>().ok().zip(last.parse::<u16>().ok());
        ends.filter(|(a, b)| 0 < *a && a <= b)
            .ok_or_else(|| format!("{part:?} is not a port, or a range such as 90-99"))
    };
    text.split(',').map(parse_range).collect()
}

/// Splits an SSH key setting into the user name and the key. The key is either a public key or, if it has no blanks, an
/// account to import keys from, such as `gh:NAME`.
pub fn parse_ssh_key(text: &str) -> Result<(&str, &str), String> {
    let is_name = |name: &str| !name.is_empty() && !name.contains(char::is_whitespace);
    let is_key = |key: &str| match key.split_once([' ', ':']) {
        Some((first, rest)) => is_name(first) && !rest.trim().is_empty() && !key.contains(char::is_control),
        None => false,
    };
    let parts = text.split_once(':').filter(|(user, key)| is_name(user) && is_key(key));
    parts.ok_or_else(|| {
        format!(
            "{text:?} is neither USER:PUBLIC_KEY, as in root:ssh-ed25519 AAAA..., nor an account, as in root:gh:NAME"
        )
    })
}
