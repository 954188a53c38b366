//! Conformance of [`Shelf`]: what it promises to those who keep backups in it.

use basalt_storage::ErrorKind;
use basalt_storage::testing::{kind, ok};
use bytes::Bytes;

use crate::store::{LARGEST, Shelf};

/// Checks an empty place, and leaves it empty.
pub(crate) async fn shelf(shelf: &dyn Shelf) {
    assert_eq!(ok(shelf.list("").await), [""; 0]);
    assert_eq!(kind(shelf.get("a").await), ErrorKind::NotFound);
    for name in ["a", "b/c/one.1-x", "b/c/two", "b/d"] {
        ok(shelf.put(name, Bytes::from(format!("first {name}"))).await);
        // As if the first reply had been lost.
        for _ in 0..2 {
            ok(shelf.put(name, Bytes::from(name.to_owned())).await);
        }
        assert_eq!(ok(shelf.get(name).await), name.as_bytes());
    }
    for (folder, names) in
        [("", &["a", "b"][..]), ("b", &["c", "d"]), ("b/c", &["one.1-x", "two"]), ("x", &[]), ("b/x", &[])]
    {
        let mut found = ok(shelf.list(folder).await);
        found.sort();
        assert_eq!(found, names, "{folder:?}");
    }
    let large = Bytes::from(vec![7; LARGEST]);
    ok(shelf.put("b/d", large.clone()).await);
    assert!(ok(shelf.get("b/d").await) == large);
    ok(shelf.put("empty", Bytes::new()).await);
    assert!(ok(shelf.get("empty").await).is_empty());
    for _ in 0..2 {
        ok(shelf.remove("a").await);
        ok(shelf.remove("empty").await);
        ok(shelf.clear("b/c").await);
    }
    assert_eq!(ok(shelf.list("").await), ["b"]);
    assert_eq!(ok(shelf.list("b").await), ["d"]);
    ok(shelf.clear("b").await);
    assert_eq!(ok(shelf.list("").await), [""; 0]);
}
