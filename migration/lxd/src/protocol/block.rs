//! Transfers disks as raw byte streams, as the migration protocol of LXD and Incus does.

use std::io::{self, SeekFrom};

use basalt_transfer::frame::invalid_frame_error;
use futures_util::StreamExt;
use tokio::fs::File;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use super::socket::{Message, Socket, closed_error, send_stream};

/// Granularity of holes, in bytes.
const HOLE_SIZE: usize = 4096;

/// Sends a whole disk. `on_bytes` is called with the length of each chunk.
pub async fn send(socket: &mut Socket, disk: File, on_bytes: &(dyn Fn(u64) + Sync)) -> io::Result<()> {
    send_stream(disk, &mut socket.out, on_bytes).await
}

/// Writes the received stream to an empty disk, and leaves holes for zeros. Returns the number of bytes, and fails if
/// there are more than `max_size`. `on_bytes` is called with the length of each chunk.
pub async fn receive(
    socket: &mut Socket,
    disk: &mut File,
    max_size: u64,
    on_bytes: &(dyn Fn(u64) + Sync),
) -> io::Result<u64> {
    let mut length = 0;
    loop {
        let piece = match socket.input.next().await.transpose()?.ok_or_else(closed_error)? {
            Message::End => break,
            Message::Bytes(piece) => piece,
        };
        if max_size.saturating_sub(length) < piece.len() as u64 {
            return Err(invalid_frame_error("is larger than the disk"));
        }
        for part in piece.chunks(HOLE_SIZE) {
            if part.iter().any(|byte| *byte != 0) {
                disk.seek(SeekFrom::Start(length)).await?;
                disk.write_all(part).await?;
            }
            length += part.len() as u64;
        }
        on_bytes(piece.len() as u64);
    }
    disk.flush().await?;
    disk.sync_all().await?;
    Ok(length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::socket::pair;

    #[tokio::test]
    async fn a_disk_arrives_with_its_holes() {
        let directory = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| directory.path().join(name));
        let mut data = vec![0; 3 << 20];
        data[5_000] = 1;
        data[(2 << 20) + 1] = 2;
        std::fs::write(&from, &data).unwrap();
        std::fs::File::create(&to).unwrap().set_len(data.len() as u64).unwrap();
        for (max_size, fits) in [(data.len() as u64, true), (2 << 20, false)] {
            let (mut sender, mut receiver) = pair();
            let disk = File::open(&from).await.unwrap();
            let mut copy = File::options().write(true).open(&to).await.unwrap();
            let (_, received) = tokio::join!(
                async {
                    let sent = send(&mut sender, disk, &|_| ()).await;
                    drop(sender);
                    sent
                },
                async {
                    let received = receive(&mut receiver, &mut copy, max_size, &|_| ()).await;
                    drop(receiver);
                    received
                },
            );
            assert_eq!(received.ok(), fits.then_some(data.len() as u64));
        }
        assert!(std::fs::read(&to).unwrap() == data);
        assert!(std::os::unix::fs::MetadataExt::blocks(&std::fs::metadata(&to).unwrap()) * 512 < 1 << 20);
    }
}
