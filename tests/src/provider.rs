//! A real OpenID Connect provider, npm's `oidc-provider`, in the namespace of a testbed's fabric.
//! `api/web/tests/provider.mjs` describes its clients and users.

use std::fs::File;
use std::net::IpAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::imageserver::Authority;
use crate::{host, wait, web};

const PORT: u16 = 9443;

/// The provider. It stops when this is dropped.
#[derive(Debug)]
pub struct Provider {
    pub issuer: String,
    /// The option of `nsenter` for its namespace.
    netns: String,
    process: Child,
    directory: tempfile::TempDir,
}

impl Provider {
    /// Starts a provider that sends browsers back to `redirect`.
    ///
    /// # Errors
    /// It does not answer; the error has its output.
    pub fn start(authority: &Authority, netns: &str, address: IpAddr, redirect: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let netns = format!("--net=/run/netns/{netns}");
        let (certificate, key) = authority.issue(address)?;
        let pem = directory.path().join("server.pem");
        let output = File::create(directory.path().join("output"))?;
        std::fs::write(&pem, certificate.pem() + &key.serialize_pem())?;
        let issuer = format!("https://{address}:{PORT}");
        let process = Command::new("nsenter")
            .args([&netns, "setpriv", "--pdeathsig", "KILL", "node"])
            .arg(web::tools()?.join("tests/provider.mjs"))
            .arg(&issuer)
            .args([&pem, &pem])
            .arg(redirect)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()?;
        let mut server = Provider { issuer, netns, process, directory };
        let is_decided = || Ok(server.process.try_wait()?.is_some() || server.control("requests", &json!({})).is_ok());
        wait::until_true("the provider answers", Duration::from_secs(60), is_decided)
            .and_then(|()| server.control("requests", &json!({})))
            .with_context(|| std::fs::read_to_string(server.directory.path().join("output")).unwrap_or_default())?;
        Ok(server)
    }

    /// Calls one of the script's `controls`, and returns its result.
    ///
    /// # Errors
    /// The call fails.
    pub fn control(&self, name: &str, argument: &Value) -> Result<Value> {
        let url = format!("{}/test/{name}", self.issuer);
        let body = argument.to_string();
        let curl = ["nsenter", &self.netns, "curl", "-fsSk", "--noproxy", "*", "--max-time", "60", "-d", &body, &url];
        Ok(serde_json::from_str(&host::run(&curl)?)?)
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
