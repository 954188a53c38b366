//! Parses the records of a pax extended tar header, each of the form `<length> <key>=<value>\n`.

use std::io;

use crate::confined::acl;

use super::malformed_error;

const XATTR_PREFIX: &str = "SCHILY.xattr.";

/// The records of one extended header, as key and value. A later record overrides an earlier one with the same key.
#[derive(Debug, Default)]
pub(super) struct Records(Vec<(Vec<u8>, Vec<u8>)>);

impl Records {
    pub(super) fn parse(mut bytes: &[u8]) -> io::Result<Self> {
        let record_error = || malformed_error("a pax record is malformed");
        let mut records = Vec::new();
        while !bytes.is_empty() {
            let space_index = bytes.iter().position(|byte| *byte == b' ').ok_or_else(record_error)?;
            let length =
                parse_decimal(&bytes[..space_index]).and_then(|n| usize::try_from(n).ok()).ok_or_else(record_error)?;
            let record = bytes.get(space_index + 1..length).ok_or_else(record_error)?;
            let record = record.strip_suffix(b"\n").ok_or_else(record_error)?;
            let equals_index = record.iter().position(|byte| *byte == b'=').ok_or_else(record_error)?;
            records.push((record[..equals_index].to_vec(), record[equals_index + 1..].to_vec()));
            bytes = &bytes[length..];
        }
        Ok(Records(records))
    }

    /// Returns the last value of a key. An empty value unsets the key, even if an earlier record has set it.
    pub(super) fn get(&self, key: &str) -> Option<&[u8]> {
        let record = self.0.iter().rev().find(|(name, _)| name == key.as_bytes());
        record.map(|(_, value)| value.as_slice()).filter(|value| !value.is_empty())
    }

    /// The values of several keys, in the order of the archive.
    pub(super) fn values_of<'a>(&'a self, keys: &'a [&str]) -> impl Iterator<Item = &'a [u8]> {
        let is_requested = move |name: &[u8]| keys.iter().any(|key| key.as_bytes() == name);
        self.0.iter().filter(move |(name, _)| is_requested(name)).map(|(_, value)| value.as_slice())
    }

    pub(super) fn has_prefix(&self, prefix: &str) -> bool {
        self.0.iter().any(|(name, _)| name.starts_with(prefix.as_bytes()))
    }

    pub(super) fn number(&self, key: &str) -> io::Result<Option<u64>> {
        let parse = |value| {
            parse_decimal(value).ok_or_else(|| malformed_error(&format!("the pax record {key} is not a number")))
        };
        self.get(key).map(parse).transpose()
    }

    /// Parses a time, written as seconds with an optional sign and fraction. Returns seconds since the Unix epoch, and
    /// nanoseconds.
    pub(super) fn time(&self, key: &str) -> io::Result<Option<(i64, u32)>> {
        let Some(value) = self.get(key) else { return Ok(None) };
        let timestamp_error = || malformed_error(&format!("the pax record {key} is not a timestamp"));
        let text = std::str::from_utf8(value).map_err(|_| timestamp_error())?;
        let (integer_part, fraction) = text.split_once('.').unwrap_or((text, ""));
        let seconds: i64 = integer_part.parse().map_err(|_| timestamp_error())?;
        if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(timestamp_error());
        }
        let nanos: u32 = format!("{fraction:0<9.9}").parse().map_err(|_| timestamp_error())?;
        // The returned nanoseconds are never negative, so -1.25 s becomes -2 s plus 0.75 s.
        let is_negative_with_fraction = integer_part.starts_with('-') && nanos > 0;
        Ok(Some(if is_negative_with_fraction {
            (seconds.saturating_sub(1), 1_000_000_000 - nanos)
        } else {
            (seconds, nanos)
        }))
    }

    /// The extended attributes, including ACLs, as name and value.
    pub(super) fn xattrs(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let xattr_records =
            self.0.iter().filter_map(|(key, value)| Some((key.strip_prefix(XATTR_PREFIX.as_bytes())?, value)));
        let mut xattrs: Vec<_> =
            xattr_records.map(|(name, value)| (unescape_xattr_name(name), value.clone())).collect();
        // Prefer the binary attribute, which is exact, to the text form of an ACL, which may name users.
        for (name, value) in self.0.iter().rev().filter_map(|(key, value)| acl::from_pax_record(key, value)) {
            if xattrs.iter().all(|(existing_name, _)| *existing_name != name) {
                xattrs.push((name, value));
            }
        }
        xattrs
    }
}

/// The name of an extended attribute, without the escapes of GNU tar.
fn unescape_xattr_name(mut key: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    loop {
        let (byte, rest) = match key {
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return name,
        };
        name.push(byte);
        key = rest;
    }
}

pub(super) fn parse_decimal(bytes: &[u8]) -> Option<u64> {
    let is_decimal = !bytes.is_empty() && bytes.iter().all(u8::is_ascii_digit);
    if is_decimal { std::str::from_utf8(bytes).ok()?.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records() {
        let found = Records::parse(b"11 path=a\n\n20 SCHILY.xattr.u=\0\n20 mtime=1700000.25\n").unwrap();
        assert_eq!(found.get("path"), Some(&b"a\n"[..]));
        assert_eq!(found.xattrs(), vec![(b"u".to_vec(), vec![0])]);
        assert_eq!(found.time("mtime").unwrap(), Some((1_700_000, 250_000_000)));
        for bad in [&b"x"[..], b"5 a=b", b"99 a=b\n", b"0 a=b\n", b"3 a=b\n", b"6 abc\n", b"18446744073709551616 a=b\n"]
        {
            assert!(Records::parse(bad).is_err(), "{bad:?}");
        }
        assert!(Records::parse(b"11 size=-1\n").unwrap().number("size").is_err());
    }
}
