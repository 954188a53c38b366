//! A simplestreams image server for the busybox image: static files over TLS, in the namespace of a testbed's fabric.
//! An [`Authority`] issues its certificate, and clients and nodes are configured to trust that authority.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns};
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use sha2::{Digest, Sha256};

use crate::{host, image};

/// The port of the server.
pub const PORT: u16 = 8443;

/// A certificate authority.
#[derive(Debug)]
pub struct Authority {
    issuer: rcgen::CertifiedIssuer<'static, rcgen::KeyPair>,
    /// Its certificate, in PEM.
    pub file: PathBuf,
}

impl Authority {
    /// Creates one, and writes its certificate into `directory`.
    ///
    /// # Errors
    /// If that fails.
    pub fn new(directory: &Path) -> Result<Self> {
        let mut params = rcgen::CertificateParams::default();
        // OpenSSL takes a certificate with the same subject as its issuer for self-signed.
        params.distinguished_name.push(rcgen::DnType::CommonName, "Test authority");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let issuer = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate()?)?;
        let file = directory.join("ca.pem");
        std::fs::write(&file, issuer.pem()).context("write the authority's certificate")?;
        Ok(Self { issuer, file })
    }

    /// Issues the certificate of a server.
    ///
    /// # Errors
    /// If that fails.
    pub fn issue(&self, address: IpAddr) -> Result<(rcgen::Certificate, rcgen::KeyPair)> {
        let key = rcgen::KeyPair::generate()?;
        let leaf = rcgen::CertificateParams::new(vec![address.to_string()])?.signed_by(&key, &self.issuer)?;
        Ok((leaf, key))
    }

    pub(crate) fn server_config(&self, address: IpAddr) -> Result<rustls::ServerConfig> {
        let (leaf, key) = self.issue(address)?;
        let provider = basalt_tls::provider();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        Ok(config.with_no_client_auth().with_single_cert(vec![leaf.der().clone()], key)?)
    }
}

type Files = Arc<Mutex<BTreeMap<String, Arc<Vec<u8>>>>>;

/// The server; it stops when this is dropped.
#[derive(Debug)]
pub struct ImageServer {
    pub url: String,
    files: Files,
    served: Arc<Mutex<BTreeMap<String, usize>>>,
    stop: Arc<AtomicBool>,
}

impl Drop for ImageServer {
    fn drop(&mut self) {
        // Its thread sees this at the next connection. There is none, so the thread ends with the process.
        self.stop.store(true, Ordering::SeqCst);
    }
}

impl ImageServer {
    /// Starts a server at `address` in the namespace `netns`.
    ///
    /// # Errors
    /// If the namespace cannot be entered or the port is in use.
    pub fn start(authority: &Authority, netns: &str, address: IpAddr) -> Result<Self> {
        let config = Arc::new(authority.server_config(address)?);
        let listener = listen(netns, (address, PORT))?;
        let files = Files::default();
        let served = Arc::<Mutex<BTreeMap<String, usize>>>::default();
        let stop = Arc::new(AtomicBool::new(false));
        let server = Self { url: format!("https://{address}:{PORT}"), files, served, stop };
        let files = server.files.clone();
        let served = server.served.clone();
        let stop = server.stop.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if stop.load(Ordering::SeqCst) {
                    return;
                }
                let config = config.clone();
                let files = files.clone();
                let served = served.clone();
                // A client that disconnects does not matter to the test.
                std::thread::spawn(move || drop(respond(&config, stream, &files, &served)));
            }
        });
        Ok(server)
    }

    /// Adds a file, or replaces it.
    pub fn put(&self, path: &str, content: Vec<u8>) {
        self.files.lock().insert(path.to_owned(), Arc::new(content));
    }

    /// How often a file was requested.
    pub fn served(&self, path: &str) -> usize {
        self.served.lock().get(path).copied().unwrap_or(0)
    }

    /// Publishes a version of the image `tiny`, the newest if its serial sorts last. Returns its fingerprint.
    ///
    /// # Errors
    /// If the parts cannot be read.
    pub fn publish(&self, serial: &str, parts: &Parts) -> Result<String> {
        let meta = std::fs::read(&parts.metadata)?;
        let root = std::fs::read(&parts.rootxz)?;
        let fingerprint = sha256(&[&meta, &root]);
        // Each client looks for the metadata under its own name.
        let metadata = |kind: &str| {
            serde_json::json!({
                "ftype": kind, "path": format!("images/{serial}/lxd.tar.xz"), "size": meta.len(),
                "sha256": sha256(&[&meta]), "combined_rootxz_sha256": fingerprint, "combined_sha256": fingerprint,
            })
        };
        let items = serde_json::json!({
            "lxd.tar.xz": metadata("lxd.tar.xz"),
            "incus.tar.xz": metadata("incus.tar.xz"),
            "root.tar.xz": {
                "ftype": "root.tar.xz", "path": format!("images/{serial}/rootfs.tar.xz"), "size": root.len(),
                "sha256": sha256(&[&root]),
            },
        });
        let products = serde_json::json!({"busybox:tiny:default": {
            "aliases": "tiny,tiny/default", "arch": debian_name(), "os": "Busybox", "release": "tiny",
            "release_title": "tiny", "variant": "default", "versions": {serial: {"items": items}},
        }});
        let product = serde_json::json!({
            "content_id": "images", "format": "products:1.0", "datatype": "image-downloads", "products": products,
        });
        let index = serde_json::json!({"format": "index:1.0", "index": {"images": {
            "datatype": "image-downloads", "path": "streams/v1/images.json", "format": "products:1.0",
            "products": ["busybox:tiny:default"]}}});
        self.put(&format!("/images/{serial}/lxd.tar.xz"), meta);
        self.put(&format!("/images/{serial}/rootfs.tar.xz"), root);
        self.put("/streams/v1/images.json", serde_json::to_vec(&product)?);
        self.put("/streams/v1/index.json", serde_json::to_vec(&index)?);
        Ok(fingerprint)
    }
}

/// Opens a socket in the namespace `netns`.
pub(crate) fn listen(netns: &str, at: (IpAddr, u16)) -> Result<TcpListener> {
    let namespace = File::open(format!("/run/netns/{netns}")).context("open the fabric's namespace")?;
    // Only the thread that binds has to enter the namespace; the socket stays in it.
    let bind = std::thread::spawn(move || -> Result<TcpListener> {
        setns(namespace, CloneFlags::CLONE_NEWNET).context("enter the fabric's namespace")?;
        TcpListener::bind(at).context("bind the server")
    });
    bind.join().map_err(|_| anyhow::anyhow!("the thread that binds panicked"))?
}

fn respond(
    config: &Arc<rustls::ServerConfig>,
    tcp: TcpStream,
    files: &Files,
    served: &Mutex<BTreeMap<String, usize>>,
) -> Result<()> {
    let mut stream = rustls::StreamOwned::new(rustls::ServerConnection::new(config.clone())?, tcp);
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && head.len() < 65536 {
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    let head = String::from_utf8(head)?;
    let mut words = head.split(' ');
    let method = words.next().unwrap_or_default();
    let path = words.next().unwrap_or_default();
    let found = files.lock().get(path).cloned();
    if method == "GET" {
        *served.lock().entry(path.to_owned()).or_default() += 1;
    }
    let (status, content) = match &found {
        Some(content) => ("200 OK", content.as_slice()),
        None => ("404 Not Found", &[][..]),
    };
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", content.len())?;
    if method == "GET" {
        stream.write_all(content)?;
    }
    stream.conn.send_close_notify();
    stream.flush()?;
    Ok(())
}

/// SHA-256 of the concatenated parts, in hexadecimal.
pub fn sha256(parts: &[&[u8]]) -> String {
    let mut hash = Sha256::new();
    parts.iter().for_each(|part| hash.update(part));
    hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Debian's name of the architecture, which image servers use.
fn debian_name() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The files of a split image.
#[derive(Debug)]
pub struct Parts {
    pub metadata: PathBuf,
    pub rootxz: PathBuf,
    /// `None` if `mksquashfs` is not installed.
    pub squashfs: Option<PathBuf>,
}

static COUNT: AtomicUsize = AtomicUsize::new(0);

impl Parts {
    /// Builds the busybox image as parts, in `directory`; each call builds a different image.
    ///
    /// # Errors
    /// If a program is missing or fails.
    pub fn make(directory: &Path) -> Result<Self> {
        let number = COUNT.fetch_add(1, Ordering::SeqCst);
        let tree = directory.join(format!("tree{number}"));
        let at = |name: &str| directory.join(format!("{number}-{name}"));
        std::fs::create_dir_all(&tree).context("make the tree")?;
        image::busybox_root(&tree)?;
        let yaml = std::fs::read_to_string(tree.join("metadata.yaml")).context("metadata.yaml")?;
        std::fs::write(
            tree.join("metadata.yaml"),
            yaml.replace("release: \"1\"", &format!("release: \"{}\"", number + 1)),
        )?;
        let text = |path: &Path| path.to_str().map(str::to_owned).context("a plain path");
        let metadata = at("lxd.tar.xz");
        let rootxz = at("rootfs.tar.xz");
        let squashfs = at("rootfs.squashfs");
        let root = text(&tree.join("rootfs"))?;
        host::run(&["tar", "-C", &text(&tree)?, "-cJf", &text(&metadata)?, "metadata.yaml"])?;
        host::run(&["tar", "-C", &root, "-cJf", &text(&rootxz)?, "."])?;
        let squash = host::which("mksquashfs").is_some();
        if squash {
            host::run(&["mksquashfs", &root, &text(&squashfs)?, "-noappend", "-quiet", "-no-progress"])?;
        }
        std::fs::remove_dir_all(&tree).context("remove the tree")?;
        Ok(Self { metadata, rootxz, squashfs: squash.then_some(squashfs) })
    }
}
