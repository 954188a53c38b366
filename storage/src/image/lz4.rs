//! Decompresses a stream of one or several LZ4 frames, as the program `lz4` writes them.

use std::io::{self, BufRead, Read};

use lz4_flex::frame::FrameDecoder;

pub(super) struct Lz4Reader<R: Read> {
    decoder: FrameDecoder<FailOnEof<R>>,
    /// Whether the decoder has begun a frame and has not reached its end.
    in_frame: bool,
}

/// Reports the end of input as an error. Otherwise, if a stream is truncated at a block boundary, the decoder would
/// mistake the end of input for the end of the frame.
struct FailOnEof<R>(R);

impl<R: Read> Read for FailOnEof<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if !buffer.is_empty() => Err(io::Error::new(io::ErrorKind::InvalidData, "the lz4 stream is truncated")),
            length => Ok(length),
        }
    }
}

impl<R: BufRead> Lz4Reader<R> {
    pub(super) fn new(input: R) -> Self {
        Lz4Reader { decoder: FrameDecoder::new(FailOnEof(input)), in_frame: false }
    }
}

impl<R: BufRead> Read for Lz4Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() && (self.in_frame || !self.decoder.get_mut().0.fill_buf()?.is_empty()) {
            // The decoder returns 0 at the end of each frame.
            let length = self.decoder.read(buffer)?;
            self.in_frame = length > 0;
            if self.in_frame {
                return Ok(length);
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output of `lz4 -c` for the text in the test below, in hexadecimal.
    const PACKED: &str = "04224d186440a739000000d5546f20746865207365612c20740c00ff0f21205468652077686974652067756c6c7320617265206372\
                          79696e672e0a340053502e0a656e6400000000d7893dcd";

    fn read(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        Lz4Reader::new(bytes).read_to_end(&mut out).map(|_| out)
    }

    #[test]
    fn output_of_the_lz4_program_is_decoded_and_damage_is_detected() {
        let packed: Vec<u8> =
            (0..PACKED.len()).step_by(2).map(|at| u8::from_str_radix(&PACKED[at..at + 2], 16).unwrap()).collect();
        let text = "To the sea, to the sea! The white gulls are crying.\n".repeat(3) + "end";
        assert_eq!(read(&packed).unwrap(), text.as_bytes());
        assert_eq!(read(&packed.repeat(2)).unwrap(), text.repeat(2).as_bytes(), "two frames in a row");
        for at in 0..packed.len() {
            assert!(read(&packed[..at]).map_or(true, |out| out.is_empty()), "cut off after {at} bytes");
            let mut altered = packed.clone();
            altered[at] ^= 0x55;
            assert!(read(&altered).is_err(), "altered at {at}");
        }
    }
}
