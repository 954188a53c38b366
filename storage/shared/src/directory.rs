//! The shared storage backend for a directory that all members have mounted from a file server. An image is here the
//! disk file of a volume, not a template for instances. A register is the key-value store of a volume, and the marker
//! is a file that names the cluster and pool that own the directory.
//!
//! ```text
//!   <source>/basalt/owner                        the marker
//!                   registers/<register>/<key>
//!                   images/<image>               a sparse raw file
//!                   images/<image>@<snapshot>    a copy, which shares its blocks if the file server can clone files
//! ```
//! Only child processes access the directory, because they can be killed when the file server hangs. If the agent had a
//! file open there, each new child process would inherit the descriptor, and would hang while closing it.
//! `pool_command` builds such a process: a shell script that runs in `<source>/basalt` if the marker there is this
//! pool's. `run_without_queueing` runs a command outside the limit on concurrent commands.

mod locks;
mod mount;
mod scripts;

use std::collections::BTreeMap;

use async_trait::async_trait;
use basalt_model::PoolName;
use basalt_model::keys::pool::SOURCE;
use basalt_runtime::{CommandRunner, Invocation, error_chain};
use basalt_storage::{Error, Space, StorageHost};
use serde_json::{Value, json};

use crate::backend::{Backend, Fence, KernelClient, foreign_owner_message};
use crate::link::{LONG_CALL_TIMEOUT, Outage, StorageLink};
use crate::manifest::State;
use crate::random_suffix;

const OUTAGE: Outage = Outage {
    fault: "the file server does not respond",
    advice: "check the server, and this member's connection to it",
};

#[derive(Debug)]
pub(crate) struct Directory {
    /// Tracks whether the file server is reachable, and limits concurrent calls.
    link: StorageLink,
    /// The absolute path of the mounted directory, from the pool's key `source`.
    source: String,
    /// The text that the marker has if the directory belongs to this pool.
    marker_text: String,
}

/// Returns the checked `source` of a pool.
pub(crate) fn configured_source(config: &BTreeMap<String, String>) -> Result<String, Error> {
    let reason = "must be the absolute path of a directory that all members have mounted from NFS or CephFS";
    SOURCE.of(config).filter(|path| path.starts_with('/')).ok_or_else(|| Error::invalid(SOURCE.name(), reason))
}

/// Returns the version of the driver, or why this host cannot use it.
pub(crate) async fn probe(runner: &dyn CommandRunner) -> Result<String, String> {
    runner.run(Invocation::new("qemu-storage-daemon").arg("--version")).await.map_err(|error| error_chain(&error))?;
    Ok(env!("CARGO_PKG_VERSION").to_owned())
}

impl Directory {
    pub(crate) fn new(host: &StorageHost, name: &PoolName, source: String, marker_text: String) -> Self {
        Directory { link: StorageLink::new(host, name, OUTAGE), source, marker_text }
    }

    fn root(&self) -> String {
        format!("{}/basalt", self.source.trim_end_matches('/'))
    }

    /// Returns the command that copies the file `from` to `to`. A crash may leave the copy incomplete.
    fn copy_command(&self, from: &str, to: &str) -> Invocation {
        let script = r#"rm -f "$2"; cp --reflink=auto "$1" "$2" && sync "$2" images || { rm -f "$2"; exit 1; }"#;
        self.pool_command(script, &[from, to]).time_limit(LONG_CALL_TIMEOUT)
    }

    /// Runs `stat --format FORMAT` on an image, and returns the `N` numbers that it prints.
    async fn stat_image<const N: usize>(&self, image: &str, format: &str) -> Result<[u64; N], Error> {
        // `head -c 0` opens the file, which makes the NFS client discard the attributes that it has cached.
        let step = "inspect image";
        let script = r#"head -c 0 "$1"; stat --format "$2" "$1""#;
        self.parse_numbers(step, &self.run(step, self.pool_command(script, &[&image_path(image, None), format])).await?)
    }

    fn parse_numbers<const N: usize>(&self, step: &str, output: &[u8]) -> Result<[u64; N], Error> {
        let text = String::from_utf8_lossy(output);
        let numbers: Vec<u64> = text.split_whitespace().map_while(|number| number.parse().ok()).collect();
        let unexpected_output_error =
            |_| Error::io(&self.link.error_context, step, std::io::Error::other(format!("stat prints {text:?}")));
        numbers.try_into().map_err(unexpected_output_error)
    }
}

/// Returns the relative path of an image or of one of its snapshots.
fn image_path(image: &str, snapshot: Option<&str>) -> String {
    snapshot.map_or_else(|| format!("images/{image}"), |snapshot| format!("images/{image}@{snapshot}"))
}

#[async_trait]
impl Backend for Directory {
    fn link(&self) -> &StorageLink {
        &self.link
    }

    /// Returns how other hosts are kept from writing to an image: by file locks.
    fn fence(&self) -> Fence<'_> {
        Fence::Locks(self)
    }

    /// Returns `None`, because this backend cannot map images as block devices of the kernel.
    fn kernel_client(&self) -> Option<&dyn KernelClient> {
        None
    }

    /// Returns the options of QEMU's block node for an image or one of its snapshots.
    fn block_node(&self, image: &str, snapshot: Option<&str>) -> Value {
        json!({
            "driver": "file", "filename": format!("{}/{}", self.root(), image_path(image, snapshot)), "locking": "on",
            // Bypass the host's page cache, because two hosts have the file open during a live migration.
            "cache": { "direct": true }, "discard": "unmap",
            // With io_uring, a pending write keeps the file lock even if QEMU is killed. Otherwise the kernel could
            // resend the write without the lock, after another host has taken over the image.
            "aio": "io_uring",
        })
    }

    async fn check_ownership(&self, is_new: bool) -> Result<(), Error> {
        self.check_mount().await?;
        let marker = match self.read_marker().await? {
            None if is_new || self.has_images().await? => self.create_marker().await?,
            marker => marker,
        };
        match marker {
            Some(marker) if marker == self.marker_text => Ok(()),
            Some(marker) => {
                Err(self.invalid_source_error(&foreign_owner_message(&marker, &format!("rm {}/owner", self.root()))))
            }
            None => Err(self.missing_marker_error()),
        }
    }

    async fn has_marker(&self) -> Result<bool, Error> {
        Ok(self.read_marker().await?.as_ref() == Some(&self.marker_text))
    }

    async fn remove_marker(&self) -> Result<(), Error> {
        self.run("remove marker", self.pool_command("rm -f owner", &[])).await.map(drop)
    }

    async fn space(&self) -> Result<Space, Error> {
        let step = "measure pool";
        let output =
            // Unlike `run`, `run_as_probe` runs even while the file server is marked unreachable, and a response clears
            // that mark.
            self.run_as_probe(step, self.pool_command("stat --file-system --format '%S %b %a' .", &[])).await?;
        let [block_bytes, total_blocks, free_blocks] = self.parse_numbers(step, &output.unwrap_or_default())?;
        // Check the mount only after the probe, because the mount check can succeed while the file server is down.
        self.check_mount().await?;
        Ok(Space {
            total: total_blocks.saturating_mul(block_bytes),
            used: total_blocks.saturating_sub(free_blocks).saturating_mul(block_bytes),
        })
    }

    async fn list_keys(&self, register: &str) -> Result<Vec<u8>, Error> {
        // The NFS client caches a listing until the directory's timestamp changes, and can miss a second change within
        // one clock tick. `touch` invalidates the cache.
        let script = r#"touch --no-create "registers/$1" || :; ls "registers/$1""#;
        Ok(self.run_if_exists("read register", self.pool_command(script, &[register])).await?.unwrap_or_default())
    }

    async fn get(&self, register: &str, key: &str) -> Result<Vec<u8>, Error> {
        self.run("read register", self.pool_command(r#"cat "registers/$1/$2""#, &[register, key])).await
    }

    async fn put(&self, register: &str, key: &str, value: &[u8]) -> Result<(), Error> {
        // Try twice: another member may remove the empty directory between `mkdir` and `mv`.
        let script = r#"place() { mkdir -p "registers/$1" && mv -fT "$3" "registers/$1/$2"; }
            dd of="$3" bs=1M conv=fsync status=none && { place "$@" || place "$@"; } || { rm -f "$3"; exit 1; }
            sync "registers/$1" registers"#;
        let command = self.pool_command(script, &[register, key, &format!("registers/.{}", random_suffix())]);
        self.run("write register", command.stdin(value)).await.map(drop)
    }

    async fn remove_keys(&self, register: &str, keys: &[String]) -> Result<(), Error> {
        let script = r#"register=registers/$1; shift; for key; do rm -f "$register/$key"; done
            rmdir "$register" 2>/dev/null || :"#;
        self.run("write register", self.pool_command(script, &[register]).args(keys)).await.map(drop)
    }

    async fn remove_register(&self, register: &str) -> Result<(), Error> {
        self.run("remove register", self.pool_command(r#"rm -rf "registers/$1""#, &[register])).await.map(drop)
    }

    async fn list_images(&self) -> Result<Vec<String>, Error> {
        let listing = self.run("list images", self.pool_command("ls images", &[])).await?;
        Ok(String::from_utf8_lossy(&listing).lines().filter(|name| !name.contains('@')).map(str::to_owned).collect())
    }

    async fn create_image(&self, image: &str, size: u64) -> Result<(), Error> {
        let script = r#"truncate --size "$2" "$1"; sync "$1" images"#;
        self.run("create image", self.pool_command(script, &[&image_path(image, None), &size.to_string()]))
            .await
            .map(drop)
    }

    /// Copies a snapshot of `parent.image` to a new image. Returns the number of images on which the new image depends,
    /// which is always 0 in this backend, because the copy is independent.
    async fn clone_image(&self, parent: &State, snapshot: &str, image: &str) -> Result<u32, Error> {
        self.run("copy image", self.copy_command(&image_path(&parent.image, Some(snapshot)), &image_path(image, None)))
            .await
            .map(|_| 0)
    }

    async fn set_image_size(&self, image: &str, size: u64) -> Result<(), Error> {
        let script = r#"truncate --no-create --size "$2" "$1"; sync "$1""#;
        self.run(
            "resize image",
            self.pool_command(script, &[&image_path(image, None), &size.to_string()]).time_limit(LONG_CALL_TIMEOUT),
        )
        .await
        .map(drop)
    }

    async fn grow_image(&self, image: &str, size: u64) -> Result<(), Error> {
        // `truncate` is only the fallback for NFS 4.1, which lacks `fallocate`. It reads the size and then sets it,
        // so it can shrink the file if this host is suspended in between while another host grows the file.
        let script = r#"head -c 0 "$1"; fallocate --offset $(($2 - 1)) --length 1 "$1" || truncate --size ">$2" "$1"; sync "$1""#;
        self.run("grow image", self.pool_command(script, &[&image_path(image, None), &size.to_string()]))
            .await
            .map(drop)
    }

    async fn image_size(&self, image: &str) -> Result<u64, Error> {
        self.stat_image(image, "%s").await.map(|[size]| size)
    }

    async fn image_usage(&self, image: &str) -> Result<u64, Error> {
        self.stat_image(image, "%b %B").await.map(|[blocks, block_bytes]| blocks.saturating_mul(block_bytes))
    }

    async fn has_writer(&self, image: &str) -> Result<bool, Error> {
        self.is_locked(image).await
    }

    async fn remove_image(&self, image: &str) -> Result<(), Error> {
        // Remove the snapshots first: only the image is listed, so a retry would not find leftover snapshots.
        let command = self.pool_command(r#"rm -f "$1"@*; rm -f "$1""#, &[&image_path(image, None)]);
        self.run_without_queueing("remove image", command.time_limit(LONG_CALL_TIMEOUT)).await
    }

    async fn take_snapshot(&self, image: &str, snapshot: &str) -> Result<(), Error> {
        self.run_without_queueing(
            "take snapshot",
            self.copy_command(&image_path(image, None), &image_path(image, Some(snapshot))),
        )
        .await
    }

    async fn remove_snapshot(&self, image: &str, snapshot: &str) -> Result<(), Error> {
        let command = self.pool_command(r#"rm -f "$1""#, &[&image_path(image, Some(snapshot))]);
        self.run_without_queueing("remove snapshot", command.time_limit(LONG_CALL_TIMEOUT)).await
    }
}
