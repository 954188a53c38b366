//! A command line client that is set up: with its own configuration directory, trusted by the cluster, run in the
//! namespace of the fabric, from where it reaches the nodes over the network.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::Client;
use crate::testbed::{self, Node, Options, Testbed};
use crate::{facility, host, image};

/// Seconds that one command may take; this covers a whole playbook or test script as well.
const LIMIT: &str = "600";

/// One of the command line clients, with its namespace and directory.
#[derive(Debug, Clone)]
pub struct Cli {
    pub client: Client,
    program: PathBuf,
    netns: String,
    home: PathBuf,
}

impl Cli {
    /// Why a client cannot be tested with real containers here; `None` if it can.
    pub fn missing(client: Client) -> facility::Missing {
        let program = client.program();
        let absent = || client != Client::Basalt && host::which(program).is_none();
        facility::containers().or_else(|| absent().then(|| format!("{program} is not installed")))
    }

    /// Starts a cluster of three real nodes with the image `busybox`.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn cluster() -> Result<Testbed> {
        let bed = Testbed::cluster(&Options::real(3))?;
        let file = bed.dir().join("busybox.tar.gz");
        image::busybox(&file)?;
        let file = file.to_str().context("a plain path")?;
        bed.nodes[0].basalt(&["image", "import", file, "--alias", "busybox"])?;
        Ok(bed)
    }

    /// A client without any configuration.
    ///
    /// # Errors
    /// If its directory cannot be created.
    pub fn new(client: Client, bed: &Testbed) -> Result<Self> {
        Self::named(client, bed, client.program())
    }

    /// Another such client, with its own certificate.
    ///
    /// # Errors
    /// If its directory cannot be created.
    pub fn named(client: Client, bed: &Testbed, name: &str) -> Result<Self> {
        let home = bed.dir().join(format!("home-{name}"));
        std::fs::create_dir_all(&home).context("the client's directory")?;
        let program = match client {
            Client::Basalt => testbed::basalt().to_owned(),
            Client::Lxc | Client::Incus => PathBuf::from(client.program()),
            Client::Pylxd | Client::Ansible => bail!("{client} is not a program"),
        };
        Ok(Self { client, program, netns: bed.fabric.netns(), home })
    }

    /// A trusted client that talks to a follower, with the cluster as its default remote `basalt`.
    ///
    /// # Errors
    /// If the token is refused.
    pub fn connect(client: Client, bed: &Testbed) -> Result<Self> {
        let cli = Self::new(client, bed)?;
        cli.trust(bed.follower()?, &token(bed, client.program())?)?;
        Ok(cli)
    }

    /// Redeems a token at that node, and makes the node the default remote, `basalt`.
    ///
    /// # Errors
    /// If the token is refused.
    pub fn trust(&self, node: &Node, token: &str) -> Result<()> {
        let option = if self.client == Client::Lxc { "--password" } else { "--token" };
        self.try_run(&["remote", "add", "basalt", &node.url(), "--accept-certificate", option, token])?;
        self.try_run(&["remote", "switch", "basalt"]).map(drop)
    }

    /// The client's directory, also used for scratch files.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// The command that runs the client, without a time limit.
    pub fn command<S: AsRef<std::ffi::OsStr>>(&self, arguments: &[S]) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.netns)).arg(&self.program).args(arguments);
        self.environment(&mut command);
        command
    }

    /// Any program, in the client's namespace and environment; it is killed after a time limit.
    pub fn tool(&self, argv: &[&str]) -> Command {
        self.service(&[&["timeout", "--kill-after=10", LIMIT], argv].concat())
    }

    /// Like [`Cli::tool`], without a time limit.
    pub fn service(&self, argv: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.netns)).args(argv);
        self.environment(&mut command);
        command
    }

    fn environment(&self, command: &mut Command) {
        command
            .current_dir(&self.home)
            .env("HOME", &self.home)
            .env("LXD_CONF", self.home.join("conf"))
            .env("INCUS_CONF", self.home.join("conf"))
            .env("BASALT_CONF", self.home.join("conf"))
            .env_remove("BASALT_DIR")
            .env("TERM", "xterm")
            .stdin(Stdio::null());
        // Clients in the testbed must ignore this host's proxies and certificates.
        for name in ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE", "SSL_CERT_DIR"] {
            command.env_remove(name);
        }
        if self.client != Client::Basalt {
            // Otherwise, a stock client parses all of the system's certificates for each command.
            command.env("SSL_CERT_FILE", "/dev/null").env("SSL_CERT_DIR", self.home.join("authorities"));
        }
        for name in ["http_proxy", "https_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"] {
            command.env_remove(name);
        }
    }

    /// Runs the client and returns its output, whether it succeeds or not.
    pub fn output(&self, arguments: &[&str]) -> Output {
        let program = self.program.display().to_string();
        let line: Vec<&str> = [program.as_str()].into_iter().chain(arguments.iter().copied()).collect();
        self.tool(&line).output().expect("nsenter can be started")
    }

    /// Like [`Cli::output`], with `input` on standard input.
    pub fn output_with_input(&self, arguments: &[&str], input: &[u8]) -> Output {
        let mut child = self
            .command(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("nsenter can be started");
        // A client may exit before it has read everything; its exit status indicates whether that is an error.
        let _ = child.stdin.take().expect("it is piped").write_all(input);
        child.wait_with_output().expect("a child can be waited for")
    }

    /// Runs the client and returns what it prints.
    ///
    /// # Errors
    /// If it fails; the error holds its output.
    pub fn try_run(&self, arguments: &[&str]) -> Result<String> {
        let output = self.output(arguments);
        let out = String::from_utf8_lossy(&output.stdout);
        let err = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            bail!("{} {}: {}: {out}{err}", self.client, arguments.join(" "), output.status);
        }
        Ok(out.into_owned())
    }

    /// Runs the client and returns what it prints.
    ///
    /// # Panics
    /// If it fails.
    pub fn run(&self, arguments: &[&str]) -> String {
        self.try_run(arguments).unwrap_or_else(|error| panic!("{error:#}"))
    }

    /// Like [`Cli::run`], without white space around the output.
    ///
    /// # Panics
    /// If it fails.
    pub fn line(&self, arguments: &[&str]) -> String {
        self.run(arguments).trim().to_owned()
    }

    /// Like [`Cli::run`], with `input` on standard input.
    ///
    /// # Panics
    /// If it fails.
    pub fn run_with_input(&self, arguments: &[&str], input: &str) -> String {
        let output = self.output_with_input(arguments, input.as_bytes());
        let out = String::from_utf8_lossy(&output.stdout);
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{} {}: {}: {out}{err}", self.client, arguments.join(" "), output.status);
        out.into_owned()
    }

    /// Like [`Cli::run`], with the output parsed as JSON.
    ///
    /// # Panics
    /// If it fails or prints something else.
    pub fn json(&self, arguments: &[&str]) -> Value {
        let text = self.run(arguments);
        serde_json::from_str(&text).unwrap_or_else(|e| panic!("{} {}: {e}: {text}", self.client, arguments.join(" ")))
    }

    /// Runs the client, which must fail, and returns its error output.
    ///
    /// # Panics
    /// If it succeeds.
    pub fn refused(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        let err = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{} {} did not fail", self.client, arguments.join(" "));
        err
    }
}

/// Creates a trust token.
///
/// # Errors
/// If it is refused.
pub fn token(bed: &Testbed, name: &str) -> Result<String> {
    let text = bed.nodes[0].basalt(&["trust", "token", name])?;
    text.split_whitespace().last().map(str::to_owned).context("no token was printed")
}
