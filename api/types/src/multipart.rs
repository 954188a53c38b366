//! Reads a stream of `multipart/form-data`, the format in which a split image (a metadata file and a root file system)
//! is uploaded or downloaded.
//!
//! Memory use is bounded, whatever the peer sends. axum's parser is not used, because it buffers a preamble or a part
//! header of any length.
//!
//! The boundary may be split between two chunks, so the reader holds back the bytes that could be its beginning.

use bytes::{Buf, Bytes, BytesMut};
use futures_util::{Stream, StreamExt};
use memchr::memmem::find;

/// A longer preamble or part header is refused.
const MAX_HEADER_BYTES: usize = 8 << 10;

/// The parameters in the `Content-Disposition` header of one part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub name: String,
    pub filename: Option<String>,
}

/// A reader of parts over a stream of chunks.
#[derive(Debug)]
pub struct Reader<S, F> {
    chunks: S,
    /// `\r\n--boundary`
    delimiter: Vec<u8>,
    buffer: BytesMut,
    malformed_error: F,
}

impl<E, S: Stream<Item = Result<Bytes, E>> + Unpin, F: Fn(&str) -> E> Reader<S, F> {
    /// `malformed_error` creates the error for a malformed body.
    pub fn new(chunks: S, content_type: &str, malformed_error: F) -> Result<Self, E> {
        let boundary = header_parameter(content_type, "boundary")
            .ok_or_else(|| malformed_error("multipart body without a boundary"))?;
        // The first boundary has no line break before it. Prepending one lets it match like all others.
        let buffer = BytesMut::from(&b"\r\n"[..]);
        Ok(Self { chunks, delimiter: format!("\r\n--{boundary}").into_bytes(), buffer, malformed_error })
    }

    /// The next part, `None` after the last. The current part must have been read to its end.
    pub async fn next_part(&mut self) -> Result<Option<Part>, E> {
        let mut preamble_bytes = 0;
        while let Some(preamble) = self.next_chunk().await? {
            preamble_bytes += preamble.len();
            if preamble_bytes > MAX_HEADER_BYTES {
                return Err((self.malformed_error)("multipart preamble too long"));
            }
        }
        self.buffer.advance(self.delimiter.len());
        // The two bytes after a boundary are `--` at the end of the body, and otherwise a line break.
        self.fill(2).await?;
        if self.buffer.starts_with(b"--") {
            return Ok(None);
        }
        loop {
            if let Some(end) = find(&self.buffer, b"\r\n\r\n") {
                let head = self.buffer.split_to(end + 4);
                return parse(&String::from_utf8_lossy(&head))
                    .map(Some)
                    .ok_or_else(|| (self.malformed_error)("part without name"));
            }
            if self.buffer.len() > MAX_HEADER_BYTES {
                return Err((self.malformed_error)("part header too long"));
            }
            self.read_chunk().await?;
        }
    }

    /// The next bytes of the current part, `None` at its end.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, E> {
        loop {
            if let Some(delimiter_offset) = find(&self.buffer, &self.delimiter) {
                return Ok((delimiter_offset > 0).then(|| self.buffer.split_to(delimiter_offset).freeze()));
            }
            let safe_length = self.buffer.len().saturating_sub(self.delimiter.len() - 1);
            if safe_length > 0 {
                return Ok(Some(self.buffer.split_to(safe_length).freeze()));
            }
            self.read_chunk().await?;
        }
    }

    /// Reads chunks until the buffer holds at least `length` bytes.
    async fn fill(&mut self, length: usize) -> Result<(), E> {
        while self.buffer.len() < length {
            self.read_chunk().await?;
        }
        Ok(())
    }

    async fn read_chunk(&mut self) -> Result<(), E> {
        match self.chunks.next().await {
            Some(chunk) => {
                self.buffer.extend_from_slice(&chunk?);
                Ok(())
            }
            None => Err((self.malformed_error)("multipart body ended early")),
        }
    }
}

fn parse(head: &str) -> Option<Part> {
    let line = head.lines().find(|line| line.to_ascii_lowercase().starts_with("content-disposition:"))?;
    Some(Part { name: header_parameter(line, "name")?, filename: header_parameter(line, "filename") })
}

/// The value of `key=value` or `key="value"` in a header.
pub fn header_parameter(line: &str, key: &str) -> Option<String> {
    line.split(';').skip(1).find_map(|pair| {
        let (name, value) = pair.trim().split_once('=')?;
        name.eq_ignore_ascii_case(key).then(|| value.trim_matches('"').to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn parts_are_found_at_any_split_into_chunks() {
        let body: &[u8] =
            b"--xx\r\nContent-Disposition: form-data; name=\"metadata\"; filename=\"m.tar\"\r\n\r\nAB\r\n-C\r\n\
            --xx\r\nContent-Disposition: form-data; name=rootfs\r\n\r\n\r\n--xx--\r\n";
        for size in 1..body.len() {
            let chunks: Vec<_> = body.chunks(size).map(|c| Ok(Bytes::copy_from_slice(c))).collect();
            let mut reader = Reader::new(futures_util::stream::iter(chunks), "x; boundary=xx", str::to_owned).unwrap();
            let part = reader.next_part().await.unwrap().unwrap();
            assert_eq!((part.name.as_str(), part.filename.as_deref()), ("metadata", Some("m.tar")));
            let mut content = Vec::new();
            while let Some(bytes) = reader.next_chunk().await.unwrap() {
                content.extend_from_slice(&bytes);
            }
            assert_eq!(content, b"AB\r\n-C");
            assert_eq!(reader.next_part().await.unwrap().unwrap().name, "rootfs");
            assert_eq!(reader.next_chunk().await.unwrap(), None);
            assert_eq!(reader.next_part().await.unwrap(), None);
        }
    }

    #[tokio::test]
    async fn a_body_that_ends_early_is_an_error() {
        let chunks: Vec<_> = vec![Ok(Bytes::from_static(b"--xx\r\nContent-Disposition: x; name=a\r\n\r\nAB"))];
        let mut reader = Reader::new(futures_util::stream::iter(chunks), "x; boundary=xx", str::to_owned).unwrap();
        reader.next_part().await.unwrap();
        let mut result = reader.next_chunk().await;
        while matches!(result, Ok(Some(_))) {
            result = reader.next_chunk().await;
        }
        assert!(result.is_err());
    }
}
