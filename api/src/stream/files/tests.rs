use basalt_port::files::fake::MemoryFiles;
use futures_util::{FutureExt, StreamExt};

use super::*;
use crate::error::HttpError;

fn tree() -> Tree {
    Tree::Instance(basalt_model::InstanceId(uuid::Uuid::nil()))
}

fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
}

async fn bytes(response: Response) -> Vec<u8> {
    axum::body::to_bytes(response.into_body(), 1 << 24).await.unwrap().to_vec()
}

async fn put(files: &Arc<MemoryFiles>, path: &str, given: &[(&'static str, &str)], body: &str) -> Reply {
    let spawner = Spawner::new(tokio_util::sync::CancellationToken::new());
    post(&spawner, files.clone(), tree(), path, &headers(given), Body::from(body.to_owned())).await
}

#[tokio::test]
async fn a_file_goes_there_and_back() {
    let files = Arc::new(MemoryFiles::default());
    let given = [("x-lxd-uid", "5"), ("x-incus-gid", "6"), ("x-lxd-mode", "0640")];
    assert_eq!(put(&files, "/a", &given, "hello").await.unwrap().status(), StatusCode::OK);
    put(&files, "/a", &[("x-lxd-write", "append")], " world").await.unwrap();
    let answer = get(files.clone(), tree(), "/a", LinkMode::Keep, &Method::GET).await.unwrap();
    for family in ["x-lxd", "x-incus"] {
        let header = |name: &str| answer.headers()[format!("{family}-{name}")].to_str().unwrap().to_owned();
        let said = ["uid", "gid", "mode", "type", "modified"].map(header);
        assert_eq!(said, ["5", "6", "0640", "file", "2023-11-14 22:13:20 +0000 UTC"]);
    }
    assert_eq!(answer.headers()[CONTENT_LENGTH], "11");
    assert_eq!(bytes(answer).await, b"hello world");
    let head = get(files.clone(), tree(), "/a", LinkMode::Keep, &Method::HEAD).await.unwrap();
    assert_eq!(head.headers()[CONTENT_LENGTH], "11");
    assert!(bytes(head).await.is_empty());
    // Without headers, attributes stay and the content is replaced.
    put(&files, "/a", &[], "x").await.unwrap();
    let again = get(files.clone(), tree(), "/a", LinkMode::Keep, &Method::GET).await.unwrap();
    assert_eq!(again.headers()["x-lxd-mode"], "0640");
    assert_eq!(bytes(again).await, b"x");
}

#[tokio::test]
async fn an_aborted_upload_changes_nothing() {
    let files = Arc::new(MemoryFiles::default());
    put(&files, "/old", &[], "old content").await.unwrap();
    for (path, write) in [("/old", "overwrite"), ("/old", "append"), ("/new", "overwrite")] {
        // The body fails, or the request is dropped while it waits for more.
        for is_dropped in [false, true] {
            let spawner = Spawner::new(tokio_util::sync::CancellationToken::new());
            let pieces = futures_util::stream::iter([Ok("fragment"), Err(io::Error::other("reset"))]);
            let pieces = pieces.take(if is_dropped { 1 } else { 2 }).chain(futures_util::stream::pending());
            let given = headers(&[("x-incus-write", write)]);
            let request = post(&spawner, files.clone(), tree(), path, &given, Body::from_stream(pieces));
            let answer = request.now_or_never();
            assert_eq!(answer.map(|answer| answer.is_err()), (!is_dropped).then_some(true));
            spawner.wait_for_tasks().await;
            assert_eq!(files.content("/old").unwrap(), b"old content");
            assert_eq!(list_names(files.as_ref(), tree(), Path::new("/"), 1000).await.unwrap(), ["old"]);
        }
    }
}

#[tokio::test]
async fn large_files_stream_whole() {
    let files = Arc::new(MemoryFiles::default());
    let large = "0123456789abcdef".repeat(CHUNK_BYTES / 8);
    put(&files, "/large", &[], &large).await.unwrap();
    let answer = get(files, tree(), "/large", LinkMode::Keep, &Method::GET).await.unwrap();
    assert_eq!(bytes(answer).await, large.as_bytes());
}

#[tokio::test]
async fn directories_and_links() {
    let files = Arc::new(MemoryFiles::default());
    put(&files, "/d", &[("x-incus-type", "directory")], "").await.unwrap();
    put(&files, "/d", &[("x-incus-type", "directory"), ("x-incus-uid", "3")], "").await.unwrap();
    put(&files, "/d/l", &[("x-lxd-type", "symlink")], "/target").await.unwrap();
    put(&files, "/d/f", &[], "").await.unwrap();
    let dir = get(files.clone(), tree(), "/d", LinkMode::Keep, &Method::GET).await.unwrap();
    assert_eq!(
        [&dir.headers()["x-lxd-type"], &dir.headers()["x-lxd-mode"], &dir.headers()["x-lxd-uid"]],
        ["directory", "0750", "3"]
    );
    let envelope: serde_json::Value = serde_json::from_slice(&bytes(dir).await).unwrap();
    assert_eq!((&envelope["type"], &envelope["metadata"]), (&"sync".into(), &serde_json::json!(["f", "l"])));
    let listed = bytes(list(files.clone(), tree(), "/d").await.unwrap()).await;
    let listed = serde_json::from_slice::<serde_json::Value>(&listed).unwrap()["metadata"].take();
    assert_eq!(
        [&listed[0]["type"], &listed[0]["mode"], &listed[1]["name"], &listed[1]["type"]],
        ["file", "0644", "l", "symlink"]
    );
    assert!(list(files.clone(), tree(), "/d/missing").await.is_err());
    let link = get(files.clone(), tree(), "/d/l", LinkMode::Keep, &Method::GET).await.unwrap();
    assert_eq!(link.headers()["x-incus-type"], "symlink");
    assert_eq!(bytes(link).await, b"/target");
    assert_eq!(delete(files.clone(), tree(), "/d").await.unwrap_err().status_code(), StatusCode::BAD_REQUEST);
    for path in ["/d/l", "/d/f", "/d"] {
        delete(files.clone(), tree(), path).await.unwrap();
    }
    assert_eq!(delete(files, tree(), "/d").await.unwrap_err().status_code(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_link_replaces_only_links() {
    let files = Arc::new(MemoryFiles::default());
    let link = async |path, target| put(&files, path, &[("x-lxd-type", "symlink")], target).await;
    for target in ["/one", "/one", "/two"] {
        link("/l", target).await.unwrap();
        assert_eq!(files.content("/l").as_deref(), Some(target.as_bytes()));
    }
    put(&files, "/f", &[], "kept").await.unwrap();
    put(&files, "/d", &[("x-lxd-type", "directory")], "").await.unwrap();
    for path in ["/f", "/d"] {
        assert_eq!(link(path, "/one").await.unwrap_err().status_code(), StatusCode::CONFLICT);
    }
    assert_eq!(files.content("/f").as_deref(), Some(&b"kept"[..]));
}

#[tokio::test]
async fn short_names_take_memory_too() {
    let files = Arc::new(MemoryFiles::default());
    for name in ["/a", "/b", "/c", "/d"] {
        put(&files, name, &[], "").await.unwrap();
    }
    let listed = async |most| list_names(files.as_ref(), tree(), Path::new("/"), most).await;
    assert_eq!(listed(1000).await.unwrap(), ["a", "b", "c", "d"]);
    assert!(listed(50).await.is_err());
}

#[tokio::test]
async fn what_makes_no_sense_is_refused() {
    let files = Arc::new(MemoryFiles::default());
    for given in [
        ("x-lxd-type", "device"),
        ("x-lxd-write", "both"),
        ("x-lxd-mode", "rwx"),
        ("x-lxd-mode", "777777"),
        ("x-lxd-uid", "-5"),
    ] {
        let code = put(&files, "/a", &[given], "").await.unwrap_err().status_code();
        assert_eq!(code, StatusCode::BAD_REQUEST, "{given:?}");
    }
    // The whole mode from `stat` is accepted; the file type in it is ignored.
    put(&files, "/whole", &[("x-lxd-mode", "0100640")], "").await.unwrap();
    let whole = get(files.clone(), tree(), "/whole", LinkMode::Keep, &Method::GET).await.unwrap();
    assert_eq!(whole.headers()["x-lxd-mode"], "0640");
    assert_eq!(put(&files, "", &[], "").await.unwrap_err().status_code(), StatusCode::BAD_REQUEST);
    assert_eq!(put(&files, "/none/a", &[], "").await.unwrap_err().status_code(), StatusCode::NOT_FOUND);
    let link = put(&files, "/a", &[("x-lxd-type", "symlink")], &"x".repeat(5000)).await;
    assert_eq!(link.unwrap_err().status_code(), StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(files.content("/a"), None);
}

#[tokio::test]
async fn sftp_needs_the_upgrade() {
    let spawner = Spawner::new(tokio_util::sync::CancellationToken::new());
    let files = Arc::new(MemoryFiles::default());
    let refused = sftp(&spawner, files.clone(), tree(), Request::new(Body::empty())).await.unwrap_err();
    assert_eq!(refused.to_string(), "Missing or invalid upgrade header");
}
