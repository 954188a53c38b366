//! Decodes the text that users give to the client. Content that is only passed on, such as a pushed file, is not decoded.

use std::io;
use std::path::Path;

/// Decodes UTF-8, or UTF-16 with a byte order mark. Line ends stay as they are.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let message = "the text is not valid UTF-8 or UTF-16: save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text.into_owned())
}

/// Decodes a file for a parser: CRLF and CR become LF.
pub fn decode_document(bytes: &[u8]) -> io::Result<String> {
    // Concatenated files, such as a certificate chain, have a byte order mark each.
    Ok(decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
}

/// Reads a file and decodes it with `decode_document`.
pub fn read(path: &Path) -> io::Result<String> {
    decode_document(&std::fs::read(path)?)
}

/// Returns a token or key without the space and the byte order mark that `$(cat FILE)` leaves around it.
pub fn trim_token(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_documents_have_their_line_ends_changed() {
        let saved = "é\r\n🦀\r\u{feff}b\n";
        let wide: Vec<u8> = format!("\u{feff}{saved}").encode_utf16().flat_map(u16::to_be_bytes).collect();
        assert_eq!(decode(&wide).unwrap(), saved);
        assert_eq!(decode_document(&wide).unwrap(), "é\n🦀\nb\n");
    }

    #[test]
    fn other_encodings_are_refused() {
        for bytes in [&[0xe9][..], &[0xff, 0xfe, 0, 0xd8], &[0xff, 0xfe, b'a']] {
            assert!(decode(bytes).unwrap_err().to_string().contains("save it as UTF-8"));
        }
    }
}
