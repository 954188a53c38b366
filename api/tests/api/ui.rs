//! The files of the web console, and the headers that browsers act on.

use std::path::Path;

use axum::Router;
use axum::body::Body;
use basalt_api::Origin;
use http::{Method, Request};
use http_body_util::BodyExt;
use serde_json::json;
use tower::ServiceExt;

use crate::client::Answer;
use crate::world::World;

/// Returns the router of the public listener, with the console in `web` of the world's directory.
fn router(world: &World) -> Router {
    basalt_api::ui::with_web_console(basalt_api::router(&world.nodes[0].api), world.directory.path().join("web"))
}

/// Sends a request without a credential.
async fn send(router: &Router, method: Method, path: &str, headers: &[(&str, &str)]) -> Answer {
    let origin = Origin::Tls { certificate: None, remote: "127.0.0.1:1".parse().unwrap() };
    let request = Request::builder().method(method).uri(path).extension(origin);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let (head, body) = router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().into_parts();
    Answer { code: head.status, headers: head.headers, bytes: body.collect().await.unwrap().to_bytes() }
}

/// Writes a build whose files hold their own names.
fn build(directory: &Path, script: &str) {
    std::fs::create_dir_all(directory.join("web/assets")).unwrap();
    std::fs::create_dir_all(directory.join("web/manual")).unwrap();
    for name in ["index.html", "manual/index.html", script, &format!("{script}.gz"), "unlisted.txt", "../outside.txt"] {
        std::fs::write(directory.join("web").join(name), name).unwrap();
    }
    std::fs::write(directory.join("web/manifest.json"), json!({"files": ["index.html", script]}).to_string()).unwrap();
}

#[tokio::test]
async fn only_the_files_of_the_current_manifest_are_served() {
    let world = World::of(1).await;
    let router = router(&world);
    let get = async |path: &str| send(&router, Method::GET, path, &[]).await;
    let missing = get("/ui/").await;
    assert_eq!(missing.code, 404);
    assert!(String::from_utf8_lossy(&missing.bytes).contains("basalt-web"));

    build(world.directory.path(), "assets/main-A.js");
    for path in ["", "index.html", "instances/a.js?b=c", "unlisted.txt", "manifest.json", "../outside.txt", "/"] {
        let page = get(&format!("/ui/{path}")).await;
        assert_eq!((page.code.as_u16(), &*page.bytes), (200, &b"index.html"[..]), "{path}");
        let headers = ["content-type", "cache-control", "referrer-policy"].map(|name| page.header(name));
        assert_eq!(headers, ["text/html; charset=utf-8", "no-cache", "no-referrer"]);
        assert!(page.header("content-security-policy").starts_with("default-src 'none'; script-src 'self';"));
    }
    for path in ["manual", "manual/", "manual/renamed.html", "manual/../unlisted.txt"] {
        assert_eq!(get(&format!("/ui/{path}")).await.bytes, "manual/index.html", "{path}");
    }
    let script = get("/ui/assets/main-A.js").await;
    assert_eq!(script.bytes, "assets/main-A.js");
    assert!(script.header("content-type").starts_with("text/javascript"));
    assert!(script.header("cache-control").ends_with("immutable"));
    let compressed = send(&router, Method::GET, "/ui/assets/main-A.js", &[("accept-encoding", "br, gzip")]).await;
    assert_eq!((compressed.header("content-encoding"), &*compressed.bytes), ("gzip", &b"assets/main-A.js.gz"[..]));
    assert_eq!(send(&router, Method::POST, "/ui/", &[]).await.code, 405);

    build(world.directory.path(), "assets/main-B.js");
    assert_eq!(get("/ui/assets/main-B.js").await.bytes, "assets/main-B.js");
    for path in ["main-A.js", "../unlisted.txt"] {
        let gone = get(&format!("/ui/assets/{path}")).await;
        assert_eq!((gone.code.as_u16(), gone.header("cache-control")), (404, "no-cache"), "{path}");
    }
}

#[tokio::test]
async fn only_browsers_are_redirected() {
    let world = World::of(1).await;
    let router = router(&world);
    let browser = [("accept", "text/html,application/xhtml+xml,*/*;q=0.8")];
    for path in ["/", "/ui"] {
        let answer = send(&router, Method::GET, path, &browser).await;
        assert_eq!((answer.code.as_u16(), answer.header("location")), (307, "/ui/"));
    }
    assert_eq!(send(&router, Method::GET, "/", &[("accept", "*/*")]).await.ok(), json!(["/1.0"]));
    assert_eq!(send(&router, Method::GET, "/1.0", &browser).await.ok()["auth"], "untrusted");
}

#[tokio::test]
async fn browsers_neither_run_nor_store_what_the_api_returns() {
    let world = World::of(2).await;
    world.create_on("c1", true, "?target=node2").await;
    for (path, is_download) in [("/1.0", false), ("/1.0/nothing", false), ("/1.0/instances/c1/console", true)] {
        let answer = world.client().get(path).await;
        let headers = ["content-security-policy", "cache-control"].map(|name| answer.header(name));
        assert_eq!(headers, ["sandbox; default-src 'none'", "no-store"], "{path}");
        let disposition = answer.headers.get("content-disposition").map(|value| value.to_str().unwrap());
        assert_eq!(disposition, is_download.then_some("attachment"), "{path}");
    }
}

#[tokio::test]
async fn a_web_certificate_is_checked_and_leaves_that_of_the_api_alone() {
    let world = World::of(1).await;
    let client = world.client();
    let before = world.state().secrets.api_certificate.clone();
    let [new, other] = ["new", "other"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
    let good = json!({"certificate": new.cert.pem(), "key": new.signing_key.serialize_pem()});
    let put = async |body| client.put("/1.0/cluster/web-certificate", body).await;
    assert!(put(json!({"certificate": "x", "key": "y"})).await.error(400).starts_with("certificate"));
    let mixed = json!({"certificate": new.cert.pem(), "key": other.signing_key.serialize_pem()});
    assert!(put(mixed).await.error(400).starts_with("key"));
    client.patch("/1.0", json!({"config": {"acme.domain": "cloud.example.org"}})).await.ok();
    assert!(put(good.clone()).await.error(400).contains("unset acme.domain"));
    client.patch("/1.0", json!({"config": {"acme.domain": ""}})).await.ok();
    assert_eq!(world.state().secrets.web_certificate, None);

    put(good).await.ok();
    let secrets = world.state().secrets.clone();
    assert_eq!((secrets.web_certificate.unwrap().certificate, secrets.api_certificate), (new.cert.pem(), before));
}
