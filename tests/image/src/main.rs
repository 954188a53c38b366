//! Makes a small busybox image: `basalt-image FILE.tar.gz` for containers, with `--vm` for virtual machines.

use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "\
Make a small busybox image for `basalt image import`, from the busybox of this host (Debian package busybox-static).

Usage: basalt-image [--vm] FILE.tar.gz

Options:
  --vm    Make the image of a virtual machine, which needs root and downloads 70 MB of Debian packages the first time
  -h, --help";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let made = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["-h" | "--help"] => {
            println!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        ["--vm", file] if !file.starts_with('-') => basalt_image::machine(Path::new(file)),
        [file] if !file.starts_with('-') => basalt_image::busybox(Path::new(file)),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match made {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("basalt-image: {error:#}");
            ExitCode::FAILURE
        }
    }
}
