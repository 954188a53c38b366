//! Decompresses gzip like the `gzip` program: any number of concatenated gzip members, followed by any number of zeros.
//! `bsdtar` pads its last block with zeros when it writes to a pipe.

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;

pub(super) struct GzipReader<R> {
    /// Decoder of the current gzip member. `None` after the last one.
    member: Option<GzDecoder<R>>,
}

impl<R: BufRead> GzipReader<R> {
    pub(super) fn new(input: R) -> Self {
        Self { member: Some(GzDecoder::new(input)) }
    }
}

impl<R: BufRead> Read for GzipReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let length = member.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            let has_more = skip_zeros(member.get_mut())?;
            self.member =
                if has_more { self.member.take().map(|decoder| GzDecoder::new(decoder.into_inner())) } else { None };
        }
        Ok(0)
    }
}

/// Skips zero bytes, and returns whether more input follows.
fn skip_zeros(input: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let buffered = input.fill_buf()?;
        match buffered.iter().take_while(|byte| **byte == 0).count() {
            0 => return Ok(!buffered.is_empty()),
            zero_count => input.consume(zero_count),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gzip_member(text: &str) -> Vec<u8> {
        let mut packed = Vec::new();
        flate2::read::GzEncoder::new(text.as_bytes(), flate2::Compression::fast()).read_to_end(&mut packed).unwrap();
        packed
    }

    fn read(parts: &[&[u8]]) -> io::Result<String> {
        io::read_to_string(GzipReader::new(io::BufReader::with_capacity(7, &parts.concat()[..])))
    }

    #[test]
    fn zeros_may_follow_but_nothing_else() {
        let first = gzip_member("one ");
        let empty = gzip_member("");
        let second = gzip_member("two");
        assert_eq!(read(&[&first, &empty, &second]).unwrap(), "one two");
        assert_eq!(read(&[&first, &second, &[0; 10240]]).unwrap(), "one two");
        assert!(read(&[&first, &[0; 100], b"something else"]).is_err());
        assert!(read(&[&first, &second[..second.len() - 1]]).is_err());
    }
}
