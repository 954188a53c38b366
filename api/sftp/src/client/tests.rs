#![allow(clippy::disallowed_methods)] // the test runtime ends the server tasks

use basalt_port::files::fake::MemoryFiles;

use super::*;
use crate::serve;

/// Basalt's own SFTP server on in-memory files.
struct Own(Arc<MemoryFiles>);

#[async_trait]
impl FileServers for Own {
    async fn connect(&self, tree: Tree) -> Result<Box<dyn ByteStream>, PortError> {
        let (client, server) = tokio::io::duplex(64 * 1024);
        let files: Arc<dyn Files> = self.0.clone();
        tokio::spawn(async move {
            let _ = serve(server, files, tree, std::future::pending()).await;
        });
        Ok(Box::new(client))
    }
}

fn nobody() -> Tree {
    Tree::Instance(basalt_model::InstanceId(uuid::Uuid::nil()))
}

fn guest() -> (ServedFiles<Own>, Tree) {
    (ServedFiles(Own(Arc::default())), nobody())
}

fn to_write(create: u32) -> OpenOptions {
    OpenOptions { read: true, write: true, create_mode: Some(create), ..OpenOptions::default() }
}

#[tokio::test]
async fn content_comes_back_as_it_went() {
    let (files, tree) = guest();
    let path = Path::new("blob");
    let blob: Vec<u8> = (0..300_000u32).map(|n| n.to_le_bytes()[(n % 2) as usize]).collect();
    let file = files.open(tree, path, to_write(0o640)).await.unwrap();
    file.write_at(0, Bytes::from(blob.clone())).await.unwrap();
    assert!(file.read_at(0, blob.len() + 9).await.unwrap() == blob);
    assert!(file.read_at(70_000, 100_000).await.unwrap() == blob[70_000..170_000]);
    assert!(file.read_at(blob.len() as u64, 10).await.unwrap().is_empty());
    file.sync().await.unwrap();

    let append = OpenOptions { write: true, append: true, ..OpenOptions::default() };
    files.open(tree, path, append).await.unwrap().write_at(0, Bytes::from_static(b"end")).await.unwrap();
    let found = files.stat(tree, path, true).await.unwrap();
    assert_eq!((found.kind, found.mode, found.size), (FileKind::File, 0o640, 300_003));
}

#[tokio::test]
async fn directories_are_listed_whole() {
    let (files, tree) = guest();
    files.mkdir(tree, Path::new("/d"), 0o700).await.unwrap();
    for n in 0..300 {
        files.mkdir(tree, &Path::new("/d").join(n.to_string()), 0o755).await.unwrap();
    }
    let mut listing = files.open_dir(tree, Path::new("/d")).await.unwrap();
    let mut count = 0;
    loop {
        let entries = listing.next(100).await.unwrap();
        assert!(entries.len() <= 100 && entries.iter().all(|entry| entry.attributes.kind == FileKind::Dir));
        if entries.is_empty() {
            break;
        }
        count += entries.len();
    }
    assert_eq!(count, 300);
    assert!(matches!(files.remove_dir(tree, Path::new("/d")).await, Err(FileError::NotEmpty)));
}

#[tokio::test]
async fn refusals_keep_their_reason() {
    let (files, tree) = guest();
    let dir = Path::new("/dir");
    let file = Path::new("/file");
    let none = Path::new("/none");
    files.mkdir(tree, dir, 0o755).await.unwrap();
    files.open(tree, file, to_write(0o600)).await.unwrap();
    assert!(matches!(files.stat(tree, none, true).await, Err(FileError::NotFound)));
    assert!(matches!(files.mkdir(tree, dir, 0o755).await, Err(FileError::Exists)));
    assert!(matches!(files.open(tree, dir, OpenOptions::default()).await.err(), Some(FileError::IsDir)));
    assert!(matches!(files.remove_file(tree, dir).await, Err(FileError::IsDir)));
    assert!(matches!(files.remove_dir(tree, file).await, Err(FileError::NotDir)));
    assert!(matches!(files.rename(tree, dir, file, false).await, Err(FileError::Exists)));
    files.rename(tree, file, none, false).await.unwrap();
    files.remove_file(tree, none).await.unwrap();
}

#[tokio::test]
async fn links_and_owners() {
    let (files, tree) = guest();
    let link = Path::new("/link");
    let file = Path::new("/file");
    files.symlink(tree, Path::new("../else where"), link).await.unwrap();
    assert_eq!(files.readlink(tree, link).await.unwrap(), Path::new("../else where"));
    files.open(tree, file, to_write(0o600)).await.unwrap();
    files.hard_link(tree, file, Path::new("/other")).await.unwrap();
    files.rename(tree, file, Path::new("/other"), true).await.unwrap();
    let set = SetAttributes {
        uid: Some(7),
        mode: Some(0o4711),
        access_and_modify_times: Some((5, 6)),
        ..SetAttributes::default()
    };
    files.set_attributes(tree, Path::new("/other"), set).await.unwrap();
    let found = files.stat(tree, Path::new("/other"), false).await.unwrap();
    assert_eq!((found.uid, found.gid, found.mode, found.modified_at_secs), (7, 0, 0o4711, 6));
}

#[tokio::test]
async fn a_call_that_is_given_up_ends_its_stream() {
    let (files, tree) = guest();
    let file = files.open(tree, Path::new("/file"), to_write(0o600)).await.unwrap();
    // Polled once: the request is sent, but the response is not read.
    assert!(futures_util::FutureExt::now_or_never(file.attributes()).is_none());
    assert!(matches!(file.attributes().await, Err(FileError::GuestUnreachable(_))));
    assert!(files.stat(tree, Path::new("/file"), true).await.is_ok());
}

/// SFTP server that returns these lists for any directory, one after the other, and repeats the last one forever.
struct ListingServer(Vec<Vec<&'static [u8]>>);

#[async_trait]
impl FileServers for ListingServer {
    async fn connect(&self, _: Tree) -> Result<Box<dyn ByteStream>, PortError> {
        let (client, mut server) = tokio::io::duplex(64 * 1024);
        let lists = self.0.clone();
        let of = FileAttributes {
            kind: FileKind::File,
            mode: 0,
            uid: 0,
            gid: 0,
            size: 0,
            link_count: 1,
            modified_at_secs: 0,
        };
        tokio::spawn(async move {
            let mut reported = 0;
            while let Ok(length) = server.read_u32().await {
                let mut packet = vec![0; length as usize];
                server.read_exact(&mut packet).await.unwrap();
                let kind = packet[0];
                let id = packet.get(1..5).map_or(0, |id| u32::from_be_bytes(id.try_into().unwrap()));
                let mut out = PacketWriter::default();
                match kind {
                    1 => out.version(),
                    request_code::OPENDIR => out.handle(id, 1),
                    _ => {
                        let list = &lists[reported.min(lists.len() - 1)];
                        let names: Vec<_> =
                            list.iter().map(|name| (OsStr::from_bytes(name), String::new(), Some(&of))).collect();
                        out.names(id, &names);
                        reported += 1;
                    }
                }
                if server.write_all(out.bytes()).await.is_err() {
                    return;
                }
            }
        });
        Ok(Box::new(client))
    }
}

#[tokio::test]
async fn names_of_a_guest_are_names_or_end_the_listing() {
    const LONG: &[u8] = &[b'x'; 256];
    let list = async |lists: Vec<Vec<&'static [u8]>>| {
        let files = ServedFiles(ListingServer(lists));
        let mut listing = files.open_dir(nobody(), Path::new("/")).await.unwrap();
        let first = listing.next(10).await.map(|all| all.into_iter().map(|entry| entry.name).collect::<Vec<_>>());
        (first, listing)
    };
    let odd: Vec<&[u8]> = vec![b"", b"a/b", b"/etc/passwd", b"a\0b", LONG];
    let (reported, _) = list(vec![[odd.clone(), vec![b"good", &LONG[1..], b".."]].concat()]).await;
    assert_eq!(reported.unwrap(), [OsStr::new("good"), OsStr::from_bytes(&LONG[1..])]);
    // Normal start of a listing.
    for begin in [vec![vec![&b"."[..], b".."]], vec![vec![&b"."[..]], vec![b".."]]] {
        let (reported, _) = list([begin, vec![vec![&b"good"[..]]]].concat()).await;
        assert_eq!(reported.unwrap(), ["good"]);
    }
    for endless in [vec![], vec![&b"."[..], b".."], odd] {
        let (reported, mut listing) = list(vec![endless]).await;
        assert!(matches!(reported, Err(FileError::GuestUnreachable(_))), "{reported:?}");
        assert!(matches!(listing.next(10).await, Err(FileError::GuestUnreachable(_))), "the session has ended");
    }
}

#[test]
fn answers_are_decoded_or_refused() {
    // A status, an incomplete list of names, and packets that end too soon.
    assert!(matches!(parse_response(&[101, 0, 0, 0, 9, 0, 0, 0, 1]), Ok((9, Ok(Response::EndOfFile)))));
    assert!(parse_response(&[104, 0, 0, 0, 9, 255, 255, 255, 255, 0, 0, 0, 1]).is_err());
    for length in 0..5 {
        assert!(parse_response(&[103, 0, 0, 0, 9][..length]).is_err());
    }
}

#[test]
fn reasons_are_found_in_the_text() {
    assert!(matches!(status_error(4, "mkdir /x: file exists"), FileError::Exists));
    assert!(matches!(status_error(4, "write /x: no space left on device"), FileError::NoSpace(None)));
    assert!(matches!(status_error(3, ""), FileError::Permission));
    assert!(matches!(status_error(4, "odd"), FileError::Other(text) if text == "odd"));
}
