//! Passes sockets and other file descriptors between the agent and a process that outlives it.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};

/// Number of file descriptors that the kernel accepts in one message (`SCM_MAX_FD`).
const MAX_DESCRIPTORS_PER_MESSAGE: usize = 253;

/// Sends the sockets to [`receive`] at the other end of the stream, and closes the stream.
pub fn send(sender: UnixStream, sockets: &[OwnedFd]) -> io::Result<()> {
    for batch in sockets.chunks(MAX_DESCRIPTORS_PER_MESSAGE) {
        let batch: Vec<BorrowedFd<'_>> = batch.iter().map(AsFd::as_fd).collect();
        let message = SendAncillaryMessage::ScmRights(&batch);
        let mut space = vec![MaybeUninit::<u8>::uninit(); message.size()];
        let mut control = SendAncillaryBuffer::new(&mut space);
        // Cannot fail: the buffer was sized for this message.
        control.push(message);
        // The descriptors are attached to one dummy byte. The call does not block, even if the receiver is not reading
        // yet: the kernel buffers enough of these short messages even for all listening sockets of a proxy device.
        sendmsg(&sender, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    }
    drop(sender);
    Ok(())
}

/// Receives all sockets, in the order in which they were sent.
pub fn receive(stream: impl AsFd) -> io::Result<Vec<OwnedFd>> {
    let mut sockets = Vec::new();
    loop {
        let mut space = [MaybeUninit::<u8>::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS_PER_MESSAGE))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut byte = [0];
        // Each message has one byte of data, so reading one byte receives exactly one message and all its descriptors.
        let receipt = recvmsg(&stream, &mut [IoSliceMut::new(&mut byte)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(batch) = message {
                sockets.extend(batch);
            }
        }
        if receipt.bytes == 0 {
            return Ok(sockets);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn sockets_arrive_in_their_order() {
        let sockets: Vec<UdpSocket> =
            (0..MAX_DESCRIPTORS_PER_MESSAGE + 2).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
        let ports: Vec<u16> = sockets.iter().map(|socket| socket.local_addr().unwrap().port()).collect();
        let sent: Vec<OwnedFd> = sockets.into_iter().map(OwnedFd::from).collect();
        let (sender, stream) = UnixStream::pair().unwrap();
        send(sender, &sent).unwrap();
        drop(sent);
        let received = receive(stream).unwrap().into_iter().map(UdpSocket::from);
        let received: Vec<u16> = received.map(|socket| socket.local_addr().unwrap().port()).collect();
        assert_eq!(received, ports);
    }
}
