//! Detects archive formats by their first bytes, and decompresses streams.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use super::gzip::GzipReader;
use super::lz4::Lz4Reader;
use super::tarball::is_header;
use crate::Error;

/// Format of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Tar(Compression),
    Squashfs,
    Qcow2,
}

/// Compression of a tarball.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    Plain,
    Gzip,
    Bzip2,
    Xz,
    Lzma,
    Zstd,
    Lz4,
}

/// Memory limit of the xz and LZMA decoders in bytes. Decoders are limited because a hostile header can request
/// gigabytes.
const XZ_MEMORY_LIMIT: u64 = 256 << 20;
/// Base-2 logarithm of the largest window that the zstd decoder accepts, which is 128 MiB.
const ZSTD_WINDOW_LOG: u32 = 27;

/// Detects the format of `file` by its first bytes. The inner error says why the format is not supported.
pub(crate) fn sniff(file: &mut File) -> io::Result<Result<Format, &'static str>> {
    let mut head = Vec::with_capacity(512);
    file.seek(SeekFrom::Start(0))?;
    file.take(512).read_to_end(&mut head)?;
    file.seek(SeekFrom::Start(0))?;
    Ok(classify(&head))
}

/// Detects the format from `head`, the first 512 bytes of a file. The error says why the format is not supported.
pub fn classify(head: &[u8]) -> Result<Format, &'static str> {
    match head {
        [0x1f, 0x8b, ..] => Ok(Format::Tar(Compression::Gzip)),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Ok(Format::Tar(Compression::Xz)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Ok(Format::Tar(Compression::Zstd)),
        [b'h', b's', b'q', b's', ..] => Ok(Format::Squashfs),
        [b'Q', b'F', b'I', 0xfb, ..] => Ok(Format::Qcow2),
        [b'B', b'Z', b'h', ..] => Ok(Format::Tar(Compression::Bzip2)),
        [4, 0x22, 0x4d, 0x18, ..] => Ok(Format::Tar(Compression::Lz4)),
        [2, 0x21, 0x4c, 0x18, ..] => Err("uses the legacy lz4 format, which is not supported: use gzip, xz or zstd"),
        _ if is_tar(head) => Ok(Format::Tar(Compression::Plain)),
        // LZMA has no magic number, so match the usual properties byte and the low bytes of the dictionary size.
        [0x5d, 0, 0, ..] => Ok(Format::Tar(Compression::Lzma)),
        [] => Err("is empty"),
        _ => Err("is neither a tarball (plain, gzip, bzip2, xz, lzma, zstd, lz4) nor a squashfs nor a qcow2 disk"),
    }
}

/// Whether `head` is a tar header. Old tarballs lack the magic `ustar` at offset 257, so `is_header` recognises them by
/// the header's checksum.
fn is_tar(head: &[u8]) -> bool {
    let mut header = tar::Header::new_old();
    head.len() == 512 && {
        header.as_mut_bytes().copy_from_slice(head);
        head[257..].starts_with(b"ustar") || is_header(&header)
    }
}

/// Opens a file that must be a tarball. `on_read` is called with the number of compressed bytes of each read.
pub(crate) fn open_tarball(path: &Path, on_read: impl Fn(u64) + Send + 'static) -> Result<Box<dyn Read + Send>, Error> {
    let io_error = |source| Error::io(path.display().to_string(), "open archive", source);
    let mut file = File::open(path).map_err(io_error)?;
    let format = sniff(&mut file).map_err(io_error)?.map_err(|reason| Error::invalid("image", reason))?;
    let compression = match format {
        Format::Tar(compression) => compression,
        Format::Squashfs | Format::Qcow2 => {
            return Err(Error::invalid("image", "is not a tarball, which is required here"));
        }
    };
    let input = BufReader::with_capacity(128 << 10, CountingReader { inner: file, on_read });
    decoder(compression, input).map_err(io_error)
}

/// Decompresses a stream, with a limit on the decoder's memory.
pub fn decoder(compression: Compression, input: impl BufRead + Send + 'static) -> io::Result<Box<dyn Read + Send>> {
    Ok(match compression {
        Compression::Plain => Box::new(input),
        Compression::Gzip => Box::new(GzipReader::new(input)),
        Compression::Bzip2 => Box::new(bzip2::bufread::MultiBzDecoder::new(input)),
        Compression::Xz => {
            let stream = liblzma::stream::Stream::new_stream_decoder(XZ_MEMORY_LIMIT, liblzma::stream::CONCATENATED)?;
            Box::new(liblzma::bufread::XzDecoder::new_stream(input, stream))
        }
        Compression::Lzma => {
            let stream = liblzma::stream::Stream::new_lzma_decoder(XZ_MEMORY_LIMIT)?;
            Box::new(liblzma::bufread::XzDecoder::new_stream(input, stream))
        }
        Compression::Zstd => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG)?;
            Box::new(decoder)
        }
        Compression::Lz4 => Box::new(Lz4Reader::new(input)),
    })
}

struct CountingReader<R, F> {
    inner: R,
    on_read: F,
}

impl<R: Read, F: Fn(u64)> Read for CountingReader<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        (self.on_read)(length as u64);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_by_their_first_bytes() {
        let mut plain = vec![0u8; 512];
        plain[257..262].copy_from_slice(b"ustar");
        assert_eq!(classify(&plain), Ok(Format::Tar(Compression::Plain)));
        assert_eq!(classify(&[0x1f, 0x8b, 8]), Ok(Format::Tar(Compression::Gzip)));
        assert_eq!(classify(b"\xfd7zXZ\0"), Ok(Format::Tar(Compression::Xz)));
        assert_eq!(classify(&[0x28, 0xb5, 0x2f, 0xfd]), Ok(Format::Tar(Compression::Zstd)));
        assert_eq!(classify(&[0x5d, 0, 0, 0x80, 0]), Ok(Format::Tar(Compression::Lzma)));
        assert_eq!(classify(b"hsqs"), Ok(Format::Squashfs));
        assert_eq!(classify(b"QFI\xfb"), Ok(Format::Qcow2));
        assert_eq!(classify(b"BZh9"), Ok(Format::Tar(Compression::Bzip2)));
        let mut old = tar::Header::new_old();
        old.set_cksum();
        assert_eq!(classify(old.as_bytes()), Ok(Format::Tar(Compression::Plain)));
        assert_eq!(classify(b"\x04\x22\x4d\x18"), Ok(Format::Tar(Compression::Lz4)));
        assert!(classify(b"\x02\x21\x4c\x18").unwrap_err().contains("lz4"));
        assert!(classify(b"").is_err());
        assert!(classify(&[0; 512]).is_err());
    }
}
