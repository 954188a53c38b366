//! File names and paths as text, for directory listings and the `path` parameter.
//!
//! A byte that is not valid UTF-8 is encoded as NUL and two hexadecimal digits. No file name contains NUL, so valid
//! UTF-8 names are unchanged.

/// Returns the text for a name or path.
pub fn encode(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\0{byte:02x}")));
    }
    text
}

/// Reverses `encode`. Returns `None` if an escape is malformed or stands for an ASCII character, which could hide a
/// slash.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('\0');
    let mut name = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        name.push(u8::from_str_radix(digits, 16).ok().filter(|byte| !byte.is_ascii())?);
        name.extend_from_slice(rest.as_bytes());
    }
    Some(name)
}

/// Formats an encoded name for the user, with escapes such as `\xe9`.
pub fn display(text: &str) -> String {
    text.replace('\0', "\\x")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_invalid_bytes_are_escaped() {
        for name in [&b"caf\xe9"[..], b"/\xed\xa6d/\xff00", b""] {
            assert_eq!(decode(&encode(name)).unwrap(), name);
        }
        assert_eq!(encode("é%e9\\xe9".as_bytes()), "é%e9\\xe9");
        assert_eq!(display(&encode(b"caf\xe9")), "caf\\xe9");
        for bad in ["", "e", "2f", "00", "zz", "eé"] {
            assert_eq!(decode(&format!("a\0{bad}")), None, "{bad}");
        }
    }
}
