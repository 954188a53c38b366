//! Reads an object as YAML: from the user's editor, or from standard input when that is not a terminal.
//!
//! The result replaces the object on the server, so a misspelled field or an empty input would erase settings.
//! `yaml::read` therefore refuses both. Its argument `full_object` is the object as the command `show` prints it, with
//! the read-only fields, which the input may contain too.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use basalt_client::text;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{output, yaml};

/// How long to wait for optional standard input, in milliseconds. `ssh HOST basalt launch ...` leaves standard input
/// open without ever writing to it.
const INPUT_TIMEOUT_MS: u16 = 5000;

/// Lets the user edit `object`, the writable part of `full_object`. The result may contain the other fields of
/// `full_object` too.
pub(crate) fn edit<T: Serialize + DeserializeOwned>(
    object: &T,
    full_object: &impl Serialize,
    editor: Option<&str>,
) -> Result<T> {
    let full_object = serde_json::to_value(full_object)?;
    if !io::stdin().is_terminal() {
        return yaml::read(&read_stdin()?, &full_object);
    }
    let editor_file = EditorFile::write(output::to_yaml(object)?.as_bytes())?;
    loop {
        run_editor(editor.unwrap_or("vi"), &editor_file.path)?;
        let bytes = std::fs::read(&editor_file.path).context("cannot read the edited file")?;
        match text::decode_document(&bytes)
            .map_err(anyhow::Error::from)
            .and_then(|text| yaml::read(&text, &full_object))
        {
            Ok(object) => return Ok(object),
            Err(error) => {
                output::eprint_line(format!("{error:#}\nPress Enter to edit again, or Ctrl-C to abort."));
                if io::stdin().read_line(&mut String::new())? == 0 {
                    return Err(error);
                }
            }
        }
    }
}

/// Reads a new object from standard input, or returns the default if no input arrives in time. Fields that only `show`
/// prints are accepted and ignored.
pub(crate) fn read_optional_object<T: Serialize + DeserializeOwned + Default>(
    full_object: &impl Serialize,
) -> Result<T> {
    if io::stdin().is_terminal() || is_stdin_shared() {
        return Ok(T::default());
    }
    if !wait_for_stdin()? {
        output::eprint_line(
            "Standard input is open but empty: continuing without it. Use </dev/null to avoid this wait.",
        );
        return Ok(T::default());
    }
    parse_input(full_object)
}

/// Like [`read_optional_object`], but waits for the end of standard input without a time limit.
pub(crate) fn read_object_from_stdin<T: Serialize + DeserializeOwned + Default>(
    full_object: &impl Serialize,
) -> Result<T> {
    if io::stdin().is_terminal() {
        return Ok(T::default());
    }
    if !wait_for_stdin()? {
        output::eprint_line("Waiting for the end of standard input. Use </dev/null if there is none.");
    }
    parse_input(full_object)
}

fn parse_input<T: Serialize + DeserializeOwned + Default>(full_object: &impl Serialize) -> Result<T> {
    let text = read_stdin()?;
    if text.trim().is_empty() {
        return Ok(T::default());
    }
    yaml::read(&text, &serde_json::to_value(full_object)?)
        .context("cannot read the new object from standard input (use </dev/null for none)")
}

/// Whether standard input is a file that another program has begun to read, such as the input of a shell's `while read`
/// loop, or the script that runs this command. Such input is not meant for this command.
fn is_stdin_shared() -> bool {
    let file = io::stdin().as_fd().try_clone_to_owned().map(File::from);
    file.and_then(|mut file| file.stream_position()).is_ok_and(|position| position > 0)
}

/// Waits up to `INPUT_TIMEOUT_MS`, and returns whether standard input has something to read, or has ended.
fn wait_for_stdin() -> Result<bool> {
    let stdin = io::stdin();
    let mut descriptors = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
    Ok(poll(&mut descriptors, PollTimeout::from(INPUT_TIMEOUT_MS)).context("cannot wait for standard input")? > 0)
}

/// All of standard input.
pub(crate) fn read_stdin_bytes() -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes).context("cannot read standard input")?;
    Ok(bytes)
}

/// Reads all of standard input as a document that is to be parsed, such as YAML.
pub(crate) fn read_stdin() -> Result<String> {
    Ok(text::decode_document(&read_stdin_bytes()?)?)
}

/// Reads all of standard input as the value of a configuration key, preserving line endings.
pub(crate) fn read_stdin_value() -> Result<String> {
    Ok(text::decode(&read_stdin_bytes()?)?)
}

/// Reads a file as a document that is to be parsed, such as YAML.
pub(crate) fn read_file(path: &Path) -> Result<String> {
    text::read(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Lets the user edit the content of a file.
pub(crate) fn edit_bytes(content: &[u8], editor: Option<&str>) -> Result<Vec<u8>> {
    let editor_file = EditorFile::write(content)?;
    run_editor(editor.unwrap_or("vi"), &editor_file.path)?;
    std::fs::read(&editor_file.path).context("cannot read the edited file")
}

/// A temporary file for the editor, removed on drop.
struct EditorFile {
    path: PathBuf,
}

impl EditorFile {
    fn write(content: &[u8]) -> Result<Self> {
        let timestamp = time::OffsetDateTime::now_utc().unix_timestamp_nanos();
        let path = std::env::temp_dir().join(format!("basalt-{}-{timestamp}.yaml", std::process::id()));
        let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(content)?;
        Ok(Self { path })
    }
}

impl Drop for EditorFile {
    fn drop(&mut self) {
        // A leftover in the directory for temporary files does no harm.
        let _ = std::fs::remove_file(&self.path);
    }
}

#[allow(clippy::disallowed_methods, reason = "an editor runs on the user's terminal and is not a host command")]
fn run_editor(editor: &str, path: &Path) -> Result<()> {
    let mut words = editor.split_whitespace();
    let program = words.next().unwrap_or("vi");
    let status = std::process::Command::new(program).args(words).arg(path).status();
    let status = status.with_context(|| format!("cannot run the editor {program:?}: set EDITOR"))?;
    if !status.success() {
        bail!("the editor {program:?} failed: {status}");
    }
    Ok(())
}
