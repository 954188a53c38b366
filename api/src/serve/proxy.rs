//! The PROXY protocol, versions 1 and 2: a load balancer identifies the client whose connection it forwards, in a
//! header before the client's first byte.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;

const BINARY_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// Longest header of version 1, with its line break.
const MAX_TEXT_HEADER_BYTES: usize = 107;

/// Reads the header, if the connection begins with one, and returns the client's address. Returns `None` if there is no
/// header, or if the header has no address, as for the load balancer's own health checks.
pub(super) async fn read_client_address(stream: &mut TcpStream) -> io::Result<Option<SocketAddr>> {
    let mut first_byte = [0];
    stream.peek(&mut first_byte).await?;
    match first_byte {
        [b'P'] => read_text_header(stream).await,
        [b'\r'] => read_binary_header(stream).await,
        // No header: this is already the client's TLS handshake.
        _ => Ok(None),
    }
}

/// Reads a header of version 1, such as `PROXY TCP4 192.0.2.7 192.0.2.1 4000 443`.
async fn read_text_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut line = Vec::new();
    // Read byte by byte, because the data after the line belongs to the TLS stream.
    while !line.ends_with(b"\r\n") {
        if line.len() == MAX_TEXT_HEADER_BYTES {
            return Err(invalid_header_error());
        }
        line.push(stream.read_u8().await?);
    }
    let line = String::from_utf8(line).map_err(|_| invalid_header_error())?;
    match *line.trim_end().split(' ').collect::<Vec<_>>() {
        ["PROXY", "TCP4" | "TCP6", client, _, port, _] => {
            let address = client.parse::<IpAddr>().ok().zip(port.parse::<u16>().ok());
            Ok(Some(address.ok_or_else(invalid_header_error)?.into()))
        }
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        _ => Err(invalid_header_error()),
    }
}

/// Reads a header of version 2.
async fn read_binary_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut head = [0; 16];
    stream.read_exact(&mut head).await?;
    // The signature is followed by a byte with the version (high 4 bits) and the command (low 4 bits), a byte with the
    // address family and the transport, and the length of the address block in two bytes.
    let [.., command, family, high_byte, low_byte] = head;
    if !head.starts_with(&BINARY_SIGNATURE) || command >> 4 != 2 {
        return Err(invalid_header_error());
    }
    let mut address_block = vec![0; u16::from_be_bytes([high_byte, low_byte]).into()];
    stream.read_exact(&mut address_block).await?;
    match (command & 0xF, family, &*address_block) {
        // The LOCAL command: the load balancer's own connection, such as a health check.
        (0, _, _) => Ok(None),
        // The PROXY command, for TCP over IPv4 (0x11) or IPv6 (0x21): source and destination addresses, then source and
        // destination ports.
        (1, 0x11, [a, b, c, d, _, _, _, _, high_byte, low_byte, ..]) => {
            Ok(Some((Ipv4Addr::new(*a, *b, *c, *d), u16::from_be_bytes([*high_byte, *low_byte])).into()))
        }
        (1, 0x21, address_block) => {
            let address = address_block.first_chunk::<16>().map(|bytes| Ipv6Addr::from(*bytes));
            let port = address_block.get(32..34).map(|port| u16::from_be_bytes([port[0], port[1]]));
            Ok(Some(address.zip(port).ok_or_else(invalid_header_error)?.into()))
        }
        // Neither TCP over IPv4 nor TCP over IPv6.
        (1, _, _) => Ok(None),
        _ => Err(invalid_header_error()),
    }
}

fn invalid_header_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the PROXY header is damaged")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn text_headers() {
        for (header, client) in [
            ("PROXY TCP4 192.0.2.7 192.0.2.1 4000 443\r\n", Some("192.0.2.7:4000")),
            ("PROXY TCP6 2001:db8::7 2001:db8::1 4000 443\r\n", Some("[2001:db8::7]:4000")),
            ("PROXY UNKNOWN\r\n", None),
        ] {
            let sent = format!("{header}more");
            let mut stream = sent.as_bytes();
            let found = read_text_header(&mut stream).await.unwrap();
            assert_eq!((found.map(|found| found.to_string()).as_deref(), stream), (client, &b"more"[..]));
        }
        for damaged in ["PROXY TCP4 host 192.0.2.1 4000 443\r\n", "PROXY\r\n", "POST / HTTP/1.1\r\n", "PROXY TCP4"] {
            assert!(read_text_header(&mut damaged.as_bytes()).await.is_err(), "{damaged}");
        }
        assert!(read_text_header(&mut "PROXY ".repeat(20).as_bytes()).await.is_err());
    }

    #[tokio::test]
    async fn binary_headers() {
        let header = |command: u8, family: u8, rest: &[u8]| {
            let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
            [&BINARY_SIGNATURE[..], &[command, family], &length, rest, b"more"].concat()
        };
        let v4 = [192, 0, 2, 7, 192, 0, 2, 1, 0x0F, 0xA0, 1, 0xBB, 4, 0, 1, 0];
        let v6 =
            [&[0x20, 1, 0xD, 0xB8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7][..], &[0; 16], &[0x0F, 0xA0, 1, 0xBB]].concat();
        for (header, client) in [
            (header(0x21, 0x11, &v4), Some("192.0.2.7:4000")),
            (header(0x21, 0x21, &v6), Some("[2001:db8::7]:4000")),
            (header(0x20, 0, &[]), None),
            (header(0x21, 0x31, &[0; 216]), None),
        ] {
            let mut stream = &*header;
            let found = read_binary_header(&mut stream).await.unwrap();
            assert_eq!((found.map(|found| found.to_string()).as_deref(), stream), (client, &b"more"[..]));
        }
        for damaged in [header(0x11, 0x11, &v4), header(0x22, 0x11, &v4), header(0x21, 0x21, &v4)] {
            assert!(read_binary_header(&mut &*damaged).await.is_err(), "{damaged:?}");
        }
    }
}
