//! Data of the records in DNS zones: the record types that users may add, and the text format of each.

use std::net::{Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use crate::keys::InvalidKey;

/// Default time to live of an entry, in seconds.
pub const DEFAULT_TTL: u32 = 300;
/// Maximum time to live (RFC 2181, 8), in seconds.
const MAX_TTL: u32 = i32::MAX as u32;

/// Maximum length of a hexadecimal field, in digits.
const MAX_HEX_DIGITS: usize = 2048;
/// Maximum length of one label of a host name, in bytes.
const MAX_LABEL_BYTES: usize = 63;
/// Maximum length of a host name without its final dot, in bytes.
const MAX_HOST_NAME_BYTES: usize = 253;
/// Maximum length of the tag of a CAA record, in bytes.
const MAX_CAA_TAG_BYTES: usize = 15;

/// One value of a DNS record, as written by the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// `A`, `AAAA`, `CAA` and so on.
    #[serde(rename = "type")]
    pub kind: String,
    /// In seconds; 0 for [`DEFAULT_TTL`].
    pub ttl: u32,
    pub value: String,
}

/// A parsed value. Names are in lower case, and relative to the zone unless they end in a dot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    /// Flags, tag, value (RFC 8659).
    Caa(u8, String, Vec<u8>),
    Cname(String),
    /// Preference and host.
    Mx(u16, String),
    Ns(String),
    Ptr(String),
    /// Priority, weight, port and host (RFC 2782).
    Srv(u16, u16, u16, String),
    /// Algorithm, kind of fingerprint, fingerprint (RFC 4255).
    Sshfp(u8, u8, Vec<u8>),
    /// Usage, selector, matching type, data (RFC 6698).
    Tlsa(u8, u8, u8, Vec<u8>),
    Txt(Vec<Vec<u8>>),
}

/// Supported types.
const SUPPORTED_TYPES: &str = "A, AAAA, CAA, CNAME, MX, NS, PTR, SRV, SSHFP, TLSA, TXT";

impl Data {
    /// Returns the type's number in the DNS.
    pub fn type_number(&self) -> u16 {
        match self {
            Data::A(_) => 1,
            Data::Ns(_) => 2,
            Data::Cname(_) => 5,
            Data::Ptr(_) => 12,
            Data::Mx(..) => 15,
            Data::Txt(_) => 16,
            Data::Aaaa(_) => 28,
            Data::Srv(..) => 33,
            Data::Sshfp(..) => 44,
            Data::Tlsa(..) => 52,
            Data::Caa(..) => 257,
        }
    }

    /// Returns the host name that the data refers to.
    pub fn host(&self) -> Option<&str> {
        match self {
            Data::Cname(host) | Data::Ns(host) | Data::Ptr(host) | Data::Mx(_, host) | Data::Srv(.., host) => {
                Some(host)
            }
            Data::A(_) | Data::Aaaa(_) | Data::Caa(..) | Data::Sshfp(..) | Data::Tlsa(..) | Data::Txt(_) => None,
        }
    }
}

impl Entry {
    /// Returns the time to live, in seconds.
    pub fn effective_ttl(&self) -> u32 {
        if self.ttl == 0 { DEFAULT_TTL } else { self.ttl }
    }

    /// Parses the value. An error names the invalid field: `type`, `ttl` or `value`.
    pub fn data(&self) -> Result<Data, InvalidKey> {
        let field_error = |key: &str, why: String| InvalidKey { key: key.into(), why };
        if self.ttl > MAX_TTL {
            return Err(field_error("ttl", format!("{} is more than {MAX_TTL}", self.ttl)));
        }
        match parse_data(&self.kind.to_ascii_uppercase(), &self.value) {
            None => Err(field_error("type", format!("{:?} is not one of {SUPPORTED_TYPES}", self.kind))),
            Some(Err(why)) => Err(field_error("value", format!("{:?} {why}", self.value))),
            Some(Ok(data)) => Ok(data),
        }
    }
}

/// Parses record data; `None` if the type is unknown.
fn parse_data(kind: &str, value: &str) -> Option<Result<Data, String>> {
    let split_words = |count: usize, syntax: &str| -> Result<Vec<&str>, String> {
        let words: Vec<&str> = value.split_whitespace().collect();
        if words.len() == count { Ok(words) } else { Err(format!("is not `{syntax}`")) }
    };
    Some(match kind {
        "A" => value.parse().map(Data::A).map_err(|_| "is not an IPv4 address".into()),
        "AAAA" => value.parse().map(Data::Aaaa).map_err(|_| "is not an IPv6 address".into()),
        "CAA" => parse_caa(value),
        "CNAME" => parse_host(value).map(Data::Cname),
        "NS" => parse_host(value).map(Data::Ns),
        "PTR" => parse_host(value).map(Data::Ptr),
        "MX" => split_words(2, "preference host").and_then(|w| Ok(Data::Mx(parse_number(w[0])?, parse_host(w[1])?))),
        "SRV" => split_words(4, "priority weight port host").and_then(|w| {
            Ok(Data::Srv(parse_number(w[0])?, parse_number(w[1])?, parse_number(w[2])?, parse_host(w[3])?))
        }),
        "SSHFP" => split_words(3, "algorithm type fingerprint")
            .and_then(|w| Ok(Data::Sshfp(parse_number(w[0])?, parse_number(w[1])?, parse_hex(w[2])?))),
        "TLSA" => split_words(4, "usage selector type data").and_then(|w| {
            Ok(Data::Tlsa(parse_number(w[0])?, parse_number(w[1])?, parse_number(w[2])?, parse_hex(w[3])?))
        }),
        "TXT" => parse_strings(value).map(Data::Txt),
        _ => return None,
    })
}

fn parse_number<T: std::str::FromStr>(word: &str) -> Result<T, String> {
    word.parse().map_err(|_| format!("holds {word:?}, which is not a number in its range"))
}

fn parse_hex(word: &str) -> Result<Vec<u8>, String> {
    let invalid = || format!("holds {word:?}, which is not hexadecimal");
    if word.is_empty() || word.len() % 2 == 1 || word.len() > MAX_HEX_DIGITS || !word.is_ascii() {
        return Err(invalid());
    }
    let pairs = (0..word.len()).step_by(2).map(|offset| u8::from_str_radix(&word[offset..offset + 2], 16));
    pairs.collect::<Result<_, _>>().map_err(|_| invalid())
}

/// Parses a host name: `@` is the zone itself, `www` is relative to the zone, `www.example.org.` is absolute.
fn parse_host(word: &str) -> Result<String, String> {
    let labels = word.trim_suffix('.');
    let is_label_character = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    let is_label = |l: &str| !l.is_empty() && l.len() <= MAX_LABEL_BYTES && l.bytes().all(is_label_character);
    if word == "@" || word == "." || (labels.len() <= MAX_HOST_NAME_BYTES && labels.split('.').all(is_label)) {
        Ok(word.to_ascii_lowercase())
    } else {
        Err(format!("holds {word:?}, which is not the name of a host"))
    }
}

fn parse_caa(value: &str) -> Result<Data, String> {
    let syntax_error = || "is not `flags tag \"value\"`".to_owned();
    let (flags, rest) = value.trim().split_once(char::is_whitespace).ok_or_else(syntax_error)?;
    let (tag, rest) = rest.trim_start().split_once(char::is_whitespace).ok_or_else(syntax_error)?;
    if tag.is_empty() || tag.len() > MAX_CAA_TAG_BYTES || !tag.bytes().all(|b| b.is_ascii_alphanumeric()) {
        return Err(syntax_error());
    }
    match parse_strings(rest)?.as_slice() {
        [text] => Ok(Data::Caa(parse_number(flags)?, tag.to_ascii_lowercase(), text.clone())),
        _ => Err(syntax_error()),
    }
}

/// Parses character strings as in zone files: bare words or quoted text, with the escapes `\"`, `\\` and `\123`.
/// A DNS string has at most 255 bytes. Longer strings are split rather than refused, because users paste long keys.
fn parse_strings(value: &str) -> Result<Vec<Vec<u8>>, String> {
    let mut strings: Vec<Vec<u8>> = Vec::new();
    let mut bytes = value.bytes().peekable();
    loop {
        while bytes.next_if(u8::is_ascii_whitespace).is_some() {}
        let Some(&first_byte) = bytes.peek() else { break };
        let is_quoted = first_byte == b'"';
        if is_quoted {
            bytes.next();
        }
        let (text, is_closed) = parse_string(&mut bytes, is_quoted)?;
        if is_quoted && !is_closed {
            return Err("has a quote that does not end".into());
        }
        if text.is_empty() { strings.push(text) } else { strings.extend(text.chunks(255).map(<[u8]>::to_vec)) }
    }
    // In a DNS message, each string is preceded by one byte with its length.
    let encoded_bytes: usize = strings.iter().map(|text| text.len() + 1).sum();
    match (strings.len(), encoded_bytes) {
        (0, _) => Err("holds no text".into()),
        (_, ..=8192) => Ok(strings),
        (_, _) => Err("is longer than 8 KiB".into()),
    }
}

/// Reads one string. Returns its bytes, and whether a closing quote or white space ended it before the end of the
/// input.
fn parse_string(bytes: &mut impl Iterator<Item = u8>, is_quoted: bool) -> Result<(Vec<u8>, bool), String> {
    let mut text = Vec::new();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' if is_quoted => return Ok((text, true)),
            b'"' => return Err("has a quote inside a word".into()),
            b if !is_quoted && b.is_ascii_whitespace() => return Ok((text, true)),
            b'\\' => text.push(parse_escape(bytes)?),
            b if b.is_ascii_control() => return Err("holds a control character".into()),
            b => text.push(b),
        }
    }
    Ok((text, false))
}

fn parse_escape(bytes: &mut impl Iterator<Item = u8>) -> Result<u8, String> {
    let invalid = || "ends in the middle of an escape, or escapes more than a byte".to_owned();
    let first_byte = bytes.next().ok_or_else(invalid)?;
    if !first_byte.is_ascii_digit() {
        return Ok(first_byte);
    }
    let mut value = u16::from(first_byte - b'0');
    for _ in 0..2 {
        let digit = bytes.next().filter(u8::is_ascii_digit).ok_or_else(invalid)?;
        value = value * 10 + u16::from(digit - b'0');
    }
    u8::try_from(value).map_err(|_| invalid())
}

/// Decodes base64 (RFC 4648, with padding).
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    base64::Engine::decode(&base64::engine::general_purpose::STANDARD, text.trim()).ok()
}
