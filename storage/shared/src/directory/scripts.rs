//! Runs shell scripts in the pool's directory, and manages its marker: the file that names the cluster and pool that
//! own the directory. `self.link` limits the number of concurrent commands, and records whether the file server is
//! reachable. A `step` parameter names the action in error messages.

use std::io;
use std::time::Duration;

use basalt_runtime::{ExecError, Invocation};
use basalt_storage::Error;

use super::Directory;
use crate::random_suffix;

/// Deadline for a script that makes only a few requests to the file server.
pub(super) const SHORT_DEADLINE: Duration = Duration::from_secs(30);
/// Prefix of each script that checks the marker. Without the check, an unmounted directory would look like an empty
/// pool.
const CHECK_MARKER_SCRIPT: &str = r#"cd "$1" && read -r owner <owner && [ "$owner" = "$2" ] || exit 70; shift 2"#;
const WRONG_MARKER_EXIT_CODE: i32 = 70;

/// Returns a command that ends at its first failure. Paths and names are arguments, never a part of the script.
pub(super) fn shell_command(script: &str, args: &[&str]) -> Invocation {
    let command = Invocation::new("sh").args(["-ec", &format!("umask 077; {script}"), "sh"]);
    command.args(args.iter().copied()).env("LC_ALL", "C").time_limit(SHORT_DEADLINE)
}

impl Directory {
    /// Returns a command that runs in the pool's directory, if that has this pool's marker.
    pub(super) fn pool_command(&self, script: &str, args: &[&str]) -> Invocation {
        shell_command(&format!("{CHECK_MARKER_SCRIPT}; {script}"), &[&self.root(), &self.marker_text])
            .args(args.iter().copied())
    }

    /// Runs a command, and returns its output.
    pub(super) async fn run(&self, step: &str, command: Invocation) -> Result<Vec<u8>, Error> {
        self.run_if_exists(step, command).await?.ok_or_else(|| self.missing_file_error(step))
    }

    /// Runs a long command without waiting for the concurrency limit. This is for commands that must not be delayed:
    /// those for which a guest is paused, and those that free space.
    pub(super) async fn run_without_queueing(&self, step: &str, command: Invocation) -> Result<(), Error> {
        self.link.check_reachable()?;
        self.run_as_probe(step, command).await?.map(drop).ok_or_else(|| self.missing_file_error(step))
    }

    fn missing_file_error(&self, step: &str) -> Error {
        Error::not_found(format!("{}: {step}: a file in {}", self.link.error_context, self.root()))
    }

    /// Like `run`. `None` if a file does not exist.
    pub(super) async fn run_if_exists(&self, step: &str, command: Invocation) -> Result<Option<Vec<u8>>, Error> {
        let _permit = self.link.acquire_permit(&command).await?;
        self.run_as_probe(step, command).await
    }

    /// Like `run_if_exists`, but runs even while the server is marked unreachable. A response clears that mark.
    pub(super) async fn run_as_probe(&self, step: &str, command: Invocation) -> Result<Option<Vec<u8>>, Error> {
        let output = match self.link.runner.run(command).await {
            Ok(output) => Some(output.stdout),
            Err(error @ ExecError::Deadline { .. }) => return Err(self.link.mark_unreachable(step, &error)),
            Err(error) if error.exit_code() == Some(WRONG_MARKER_EXIT_CODE) => return Err(self.missing_marker_error()),
            Err(error) if error.stderr().trim_end().ends_with("No such file or directory") => None,
            Err(error) => return Err(self.classify_error(step, error)),
        };
        self.link.mark_reachable();
        Ok(output)
    }

    /// Converts the error of a script. The message omits the script's text, which would bury the reason.
    fn classify_error(&self, step: &str, error: ExecError) -> Error {
        let error_context = &self.link.error_context;
        let stderr = error.stderr().trim();
        if stderr.is_empty() {
            return Error::exec(error_context, step, error);
        }
        if stderr.ends_with("Permission denied") {
            return self
                .invalid_source_error(&format!("must be writable by root: export it with no_root_squash ({stderr})"));
        }
        let is_full = ["No space left on device", "Disk quota exceeded"].iter().any(|text| stderr.contains(text));
        Error::io(
            error_context,
            step,
            io::Error::new(if is_full { io::ErrorKind::StorageFull } else { io::ErrorKind::Other }, stderr),
        )
    }

    pub(super) fn invalid_source_error(&self, reason: &str) -> Error {
        Error::invalid(&self.link.error_context, format!("{} {reason}", self.source))
    }

    pub(super) fn missing_marker_error(&self) -> Error {
        let step = format!("cannot find this pool's marker {}/owner", self.root());
        let source = "check that the directory is mounted, from the same export as on the other members".into();
        Error::Host { location: self.link.error_context.clone(), step, source }
    }

    /// Returns the text in the marker, if there is one.
    pub(super) async fn read_marker(&self) -> Result<Option<String>, Error> {
        let content = self.run_as_probe("read marker", shell_command(r#"cat "$1/owner""#, &[&self.root()])).await?;
        Ok(content.map(|text| String::from_utf8_lossy(&text).trim_end().to_owned()))
    }

    /// Whether the directory has been used by a pool. The marker cannot show this, because an administrator removes the
    /// old cluster's marker before recovering the volumes into a new cluster.
    pub(super) async fn has_images(&self) -> Result<bool, Error> {
        Ok(self.run_as_probe("inspect pool", shell_command(r#"ls -d "$1/images""#, &[&self.root()])).await?.is_some())
    }

    /// Creates the marker, unless another member has done so. Returns the marker's text.
    pub(super) async fn create_marker(&self) -> Result<Option<String>, Error> {
        // The marker is written under a random name and then hard-linked, which fails if it already exists.
        let script = r#"mkdir -p "$1/images" "$1/registers"; cd "$1"; printf '%s\n' "$2" >"$3"; sync "$3"
            ln "$3" owner || [ -e owner ]; rm "$3"; sync . .."#;
        self.run(
            "mark pool",
            shell_command(script, &[&self.root(), &self.marker_text, &format!(".{}", random_suffix())]),
        )
        .await?;
        self.read_marker().await
    }
}
