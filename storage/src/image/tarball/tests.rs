use super::*;

fn archive() -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for name in ["first", "second"] {
        let mut header = Header::new_gnu();
        header.set_size(600);
        header.set_mode(0o4755);
        tar.append_data(&mut header, name, &[b'x'; 600][..]).unwrap();
    }
    tar.into_inner().unwrap()
}

#[test]
fn members_and_their_bytes() {
    let bytes = archive();
    let mut reader = TarReader::new(bytes.as_slice());
    let first = reader.next_member().unwrap().unwrap();
    assert_eq!(
        (first.path.as_slice(), first.kind, first.mode, first.size),
        (&b"first"[..], MemberKind::File, 0o4755, 600)
    );
    // The data of the first member is skipped, that of the second one is read.
    let second = reader.next_member().unwrap().unwrap();
    let mut sum = 0;
    reader
        .for_each_data_chunk(&second, &mut |offset, run| {
            assert_eq!(offset, sum);
            sum += run.len() as u64;
            Ok(())
        })
        .unwrap();
    assert_eq!(sum, 600);
    assert_eq!(reader.next_member().unwrap(), None);
    assert_eq!(reader.next_member().unwrap(), None, "it has ended, not been cut off");
    reader.finish().unwrap();
}

#[test]
fn truncation_is_detected() {
    let bytes = archive();
    // The last block of the end marker is not needed to know that nothing is missing.
    for length in 0..bytes.len() - 512 {
        let mut reader = TarReader::new(&bytes[..length]);
        let end = loop {
            match reader.next_member() {
                Ok(Some(_)) => {}
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        assert_eq!(end.unwrap_err().kind(), io::ErrorKind::UnexpectedEof, "cut at {length}");
    }
}

#[test]
fn checksums_are_verified() {
    let mut bytes = archive();
    bytes[3] ^= 1;
    assert!(TarReader::new(bytes.as_slice()).next_member().is_err());
}
