//! Escapes untrusted text, such as names, descriptions and logs, for terminals.

use std::borrow::Cow;

/// The text with visible codes in place of control characters, except for line breaks and tabs.
pub(crate) fn escape_controls(text: &str) -> Cow<'_, str> {
    // The two ranges are Unicode's bidirectional formatting characters, which change the direction of the following
    // text.
    let needs_escape = |c: char| {
        (c.is_control() && c != '\n' && c != '\t') || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let escape_char = |c: char| match u32::from(c) {
        code @ ..=0xff => format!("\\x{code:02x}"),
        code => format!("\\u{{{code:x}}}"),
    };
    let text = text.replace("\r\n", "\n");
    Cow::Owned(text.chars().map(|c| if needs_escape(c) { escape_char(c) } else { c.to_string() }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_shown_as_text() {
        assert_eq!(escape_controls("a\x1b[2Jb\u{9b}c\r"), "a\\x1b[2Jb\\x9bc\\x0d");
        assert_eq!(escape_controls("\u{202e}txt.exe"), "\\u{202e}txt.exe");
        assert_eq!(escape_controls("é\tü\r\n"), "é\tü\r\n".replace('\r', ""));
    }
}
