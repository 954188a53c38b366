//! `basalt completion`: prints the script that makes a shell ask this program for completion candidates.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, absolute};

use anyhow::{Context as _, Result};
use clap::{Args, Command};
use clap_complete::Shell;
use clap_complete::env::{Bash, Elvish, EnvCompleter, Fish, Powershell, Shells, Zsh};

use crate::output;

/// With the name of a shell in this variable, the program prints candidates instead of running a command.
pub(crate) const COMPLETION_VARIABLE: &str = "BASALT_COMPLETE";

/// The shells that support dynamic completion.
pub(crate) const SHELLS: Shells<'static> = Shells(&[
    &CustomScript { shell: Bash, script: include_str!("completion/bash.sh") },
    &CustomScript { shell: Zsh, script: include_str!("completion/zsh.sh") },
    &Elvish,
    &Fish,
    &Powershell,
]);

#[derive(Debug, Args)]
pub(crate) struct Completion {
    /// Name of the shell
    #[arg(value_enum)]
    shell: Shell,
}

pub(crate) fn completion(args: &Completion) -> Result<()> {
    let shells = SHELLS;
    let shell = shells.completer(&args.shell.to_string()).context("this shell is not supported")?;
    let mut script = Vec::new();
    shell.write_registration(COMPLETION_VARIABLE, "basalt", "basalt", &program_path()?, &mut script)?;
    output::print(&String::from_utf8_lossy(&script))
}

/// Returns the name or path by which this program was started. A relative path is made absolute.
fn program_path() -> Result<String> {
    let name = std::env::args_os().next().unwrap_or_else(|| "basalt".into());
    let path = if Path::new(&name).components().count() > 1 { absolute(&name)? } else { name.into() };
    Ok(path.to_string_lossy().into_owned())
}

/// A shell with a custom registration script, because the script of clap does not handle words with a colon, such as
/// `REMOTE:NAME`. In `script`, the placeholders `VARIABLE` and `PROGRAM` stand for [`COMPLETION_VARIABLE`] and the path
/// of this program.
struct CustomScript<S> {
    shell: S,
    script: &'static str,
}

impl<S: EnvCompleter> EnvCompleter for CustomScript<S> {
    fn name(&self) -> &'static str {
        self.shell.name()
    }

    fn is(&self, name: &str) -> bool {
        self.shell.is(name)
    }

    fn write_registration(
        &self,
        variable: &str,
        _name: &str,
        _command: &str,
        program: &str,
        writer: &mut dyn Write,
    ) -> io::Result<()> {
        let program = format!("'{}'", program.replace('\'', r"'\''"));
        writer.write_all(self.script.replace("VARIABLE", variable).replace("PROGRAM", &program).as_bytes())
    }

    fn write_complete(
        &self,
        command: &mut Command,
        words: Vec<OsString>,
        directory: Option<&Path>,
        writer: &mut dyn Write,
    ) -> io::Result<()> {
        self.shell.write_complete(command, words, directory, writer)
    }
}
