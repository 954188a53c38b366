//! Conformance test for implementations of [`ObjectStore`], the directory or S3 bucket that holds the files of a backup
//! repository. `ok` unwraps a result, and panics with the details of an error.

use basalt_storage::ErrorKind;
use basalt_storage::testing::{error_kind, ok};
use bytes::Bytes;

use crate::store::{MAX_OBJECT_SIZE, ObjectStore};

/// Tests an empty store, and leaves it empty.
pub(crate) async fn check_store(store: &dyn ObjectStore) {
    assert_eq!(ok(store.list("").await), [""; 0]);
    assert_eq!(error_kind(store.get("a").await), ErrorKind::NotFound);
    for name in ["a", "b/c/one.1-x", "b/c/two", "b/d"] {
        ok(store.put(name, Bytes::from(format!("first {name}"))).await);
        // Repeat the call, as a client does after a lost reply: `put` must be idempotent.
        for _ in 0..2 {
            ok(store.put(name, Bytes::from(name.to_owned())).await);
        }
        assert_eq!(ok(store.get(name).await), name.as_bytes());
    }
    for (directory, names) in
        [("", &["a", "b"][..]), ("b", &["c", "d"]), ("b/c", &["one.1-x", "two"]), ("x", &[]), ("b/x", &[])]
    {
        let mut listed_names = ok(store.list(directory).await);
        listed_names.sort();
        assert_eq!(listed_names, names, "{directory:?}");
    }
    let large_object = Bytes::from(vec![7; MAX_OBJECT_SIZE]);
    ok(store.put("b/d", large_object.clone()).await);
    assert!(ok(store.get("b/d").await) == large_object);
    ok(store.put("empty", Bytes::new()).await);
    assert!(ok(store.get("empty").await).is_empty());
    // Removing a missing object or clearing a missing directory must succeed.
    for _ in 0..2 {
        ok(store.remove("a").await);
        ok(store.remove("empty").await);
        ok(store.clear("b/c").await);
    }
    assert_eq!(ok(store.list("").await), ["b"]);
    assert_eq!(ok(store.list("b").await), ["d"]);
    ok(store.clear("b").await);
    assert_eq!(ok(store.list("").await), [""; 0]);
}
