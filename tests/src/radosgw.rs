//! A real S3 server, Ceph's RADOS Gateway, in the namespace of a testbed's fabric.

use std::fs::File;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::imageserver::Authority;
use crate::{host, wait};

/// The credentials that it accepts.
pub const KEY: &str = "AKIDEXAMPLE";
pub const SECRET: &str = "not/so+secret";

/// The server. It stops when this is dropped.
#[derive(Debug)]
pub struct Radosgw {
    pub url: String,
    /// The option of `nsenter` for its namespace.
    netns: String,
    process: Child,
    directory: tempfile::TempDir,
}

impl Radosgw {
    /// Starts a server without buckets.
    ///
    /// # Errors
    /// It does not answer; the error has its output.
    pub fn start(authority: &Authority, netns: &str, address: SocketAddr) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let netns = format!("--net=/run/netns/{netns}");
        let (certificate, key) = authority.issue(address.ip())?;
        std::fs::write(directory.path().join("server.pem"), certificate.pem() + &key.serialize_pem())?;
        let output = File::create(directory.path().join("output"))?;
        let process = Command::new("nsenter")
            .args([&netns, "setpriv", "--pdeathsig", "KILL"])
            .args(["bash", "-c", include_str!("radosgw/run.sh"), "run.sh"])
            .arg(directory.path())
            .args([&address.to_string(), KEY, SECRET])
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()?;
        let mut server = Radosgw { url: format!("https://{address}"), netns, process, directory };
        let is_decided = || Ok(server.process.try_wait()?.is_some() || server.request("GET", "", &[]).is_ok());
        wait::until_true("radosgw answers", Duration::from_secs(120), is_decided)
            .and_then(|()| server.request("GET", "", &[]))
            .with_context(|| std::fs::read_to_string(server.directory.path().join("output")).unwrap_or_default())?;
        Ok(server)
    }

    /// Sends a signed request with these options of `curl`, and returns the body of the answer.
    ///
    /// # Errors
    /// The server refuses it.
    pub fn request(&self, method: &str, path: &str, options: &[&str]) -> Result<String> {
        let login = format!("{KEY}:{SECRET}");
        let url = format!("{}/{path}", self.url);
        let curl = ["nsenter", &self.netns, "curl", "-fsSk", "--noproxy", "*", "--max-time", "60", "-X", method, &url];
        let signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", &login];
        let headers = ["-H", "x-amz-content-sha256:UNSIGNED-PAYLOAD", "-H", "content-type:application/xml"];
        host::run(&[&curl[..], &signed, &headers, options].concat())
    }
}

impl Drop for Radosgw {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
