//! The lint against file calls on async workers.
//!
//! A file call waits as long as its disk hangs. A few such calls occupy all workers, and the agent then neither renews nor
//! grants leases. Most of these calls are deep inside synchronous functions, where the source text does not show who calls
//! them, so this test reads the call graph of the unoptimised `basaltd` from its relocations.
//!
//! The graph has no edges for calls through a vtable. `spawn_blocking` and `block_in_place` call their work in that way, so
//! it is not reached. In return, the methods of our own traits are checked as if async code called them.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::{BTreeSet, VecDeque};
use std::io::{Cursor, Write};
use std::ops::Range;

use object::elf::{STT_FUNC, STT_SECTION};
use object::read::elf::{ElfFile64, SectionHeader, Sym};
use object::{Endianness, Object};

/// The prefixes of the functions that wait for a disk, or for a thread that may do so.
const BLOCKING: &[&str] = &[
    "std::fs::",
    "std::os::unix::fs::",
    "<std::fs::File>::create",
    "<std::fs::File>::lock",
    "<std::fs::File>::metadata",
    "<std::fs::File>::open",
    "<std::fs::File>::set_",
    "<std::fs::File>::sync_",
    "<std::fs::File as alloc::io::read::Read>::read",
    "<std::fs::File as core::io::write::Write>::write",
    "<std::fs::File as core::io::seek::Seek>::",
    "<std::fs::File as std::os::unix::fs::FileExt>::",
    "<&std::fs::File as alloc::io::read::Read>::read",
    "<&std::fs::File as core::io::write::Write>::write",
    "<std::fs::OpenOptions>::open",
    "<std::fs::DirBuilder>::create",
    "<std::fs::DirEntry>::metadata",
    "<std::fs::ReadDir as core::iter::traits::iterator::Iterator>::next",
    "<std::path::Path>::canonicalize",
    "<std::path::Path>::exists",
    "<std::path::Path>::is_dir",
    "<std::path::Path>::is_file",
    "<std::path::Path>::is_symlink",
    "<std::path::Path>::metadata",
    "<std::path::Path>::read_",
    "<std::path::Path>::symlink_metadata",
    "<std::path::Path>::try_exists",
    "std::thread::functions::sleep",
    "std::thread::scoped::scope",
    "rustix::backend::fs::syscalls::",
    "rustix::backend::mount::syscalls::",
    "rustix::ioctl::ioctl",
    "nix::fcntl::open",
    "nix::mount::",
    "nix::sys::stat",
    "nix::unistd::chown",
    "nix::unistd::mkfifo",
    "<nix::unistd::User>::from_",
    "<nix::unistd::Group>::from_",
];

/// The modules and functions whose calls are not followed.
const IGNORED: &[&str] = &[
    // A backtrace reads the program's file.
    "std::panicking::",
    "core::panicking::",
    // These use `File` for pipes and event descriptors, which are non-blocking.
    "mio::",
    "tokio::process::",
    // This reads only files of `/proc` that never wait.
    "basalt_driver::host::process::Process>::children",
    // Only tests use this engine.
    "basalt_driver::fake::",
];

/// Traits that are documented as blocking. Their callers must be on a blocking thread, which this test cannot check.
const BLOCKING_TRAITS: &[&str] = &["basalt_storage::dir::limits::Limits>", "basalt_storage::dir::trees::Trees>"];

/// The compiler calls this from the body of every async function and block.
const ASYNC_MARKER: &str = "core::panicking::panic_const::panic_const_async_fn_resumed";

/// Names with their generic arguments can have many kilobytes.
const MAX_NAME_LENGTH: usize = 300;

struct Function {
    name: String,
    addresses: Range<u64>,
    /// Indexes of the functions that call this one or take its address.
    callers: Vec<usize>,
}

impl Function {
    /// Whether the path of the function, or of the type that it is a method of, has this prefix.
    fn is_in(&self, module: &str) -> bool {
        self.name.trim_start_matches(['<', '&']).starts_with(module)
    }

    fn is_ours(&self) -> bool {
        self.is_in("basalt")
    }

    /// Whether async code may call this through a vtable.
    fn is_trait_method(&self) -> bool {
        let Some((_, method)) = self.name.split_once(" as ") else { return false };
        let is_checked_trait =
            method.starts_with("basalt") || method.contains(">::poll") || method.ends_with("Drop>::drop");
        let is_blocking_trait = BLOCKING_TRAITS.iter().any(|name| method.starts_with(name));
        let is_closure = method.contains("{closure") || self.name.len() == MAX_NAME_LENGTH;
        self.name.starts_with("<basalt") && is_checked_trait && !is_blocking_trait && !is_closure
    }
}

fn demangle(symbol: &[u8]) -> String {
    let mut name = Cursor::new([0; MAX_NAME_LENGTH]);
    // This fails when the buffer is full.
    let _ = write!(name, "{:#}", rustc_demangle::demangle(str::from_utf8(symbol).unwrap()));
    String::from_utf8_lossy(&name.get_ref()[..name.position() as usize]).into_owned()
}

fn function_at(functions: &[Function], address: u64) -> Option<usize> {
    let index = functions.partition_point(|function| function.addresses.start <= address).checked_sub(1)?;
    functions[index].addresses.contains(&address).then_some(index)
}

/// Returns the functions of a program, ordered by address.
fn call_graph(program: &[u8]) -> Vec<Function> {
    let file = ElfFile64::<Endianness>::parse(program).unwrap();
    let endian = file.endian();
    let table = file.elf_symbol_table();
    let mut symbols = Vec::new();
    for (index, symbol) in table.symbols().iter().enumerate() {
        if symbol.st_type() == STT_FUNC && symbol.st_size(endian) > 0 {
            symbols.push((symbol.st_value(endian), index));
        }
    }
    symbols.sort_unstable();

    let mut functions: Vec<Function> = Vec::new();
    let mut function_of_symbol = vec![None; table.len()];
    for (start, index) in symbols {
        let symbol = &table.symbols()[index];
        // Several names can share their code.
        if functions.last().is_none_or(|last| last.addresses.start != start) {
            let name = demangle(table.symbol_name(endian, symbol).unwrap());
            functions.push(Function { name, addresses: start..start + symbol.st_size(endian), callers: Vec::new() });
        }
        function_of_symbol[index] = Some(functions.len() - 1);
    }

    let section = file.section_by_name(".rela.text").expect("build.rs keeps the relocations of an unoptimised build");
    let (relocations, _) = section.elf_section_header().rela(endian, program).unwrap().unwrap();
    let code = functions[0].addresses.start..functions[functions.len() - 1].addresses.end;
    let mut caller = 0;
    for relocation in relocations {
        let index = relocation.r_sym(endian, false) as usize;
        let symbol = &table.symbols()[index];
        let mut callee = function_of_symbol[index];
        if symbol.st_type() == STT_SECTION && code.contains(&symbol.st_value(endian)) {
            // A relative addend points up to four bytes before its target.
            let address = symbol.st_value(endian).wrapping_add_signed(relocation.r_addend.get(endian) + 4);
            callee = function_at(&functions, address);
        }
        let Some(callee) = callee else { continue };
        let address = relocation.r_offset.get(endian);
        if !functions[caller].addresses.contains(&address) {
            let Some(found) = function_at(&functions, address) else { continue };
            caller = found;
        }
        functions[callee].callers.push(caller);
    }
    functions
}

/// Describes the chain of calls from a function to the one that blocks, without the libraries' functions in between.
fn describe_chain(functions: &[Function], next_call: &[Option<usize>], start: usize) -> String {
    let mut names = vec![functions[start].name.as_str()];
    let mut current = start;
    while let Some(next) = next_call[current].filter(|next| *next != current) {
        if functions[next].is_ours() || functions[current].is_ours() || next_call[next] == Some(next) {
            names.push(&functions[next].name);
        }
        current = next;
    }
    names.join("\n    calls ")
}

#[test]
fn no_file_call_blocks_an_async_worker() {
    let functions = call_graph(&std::fs::read(env!("CARGO_BIN_EXE_basaltd")).unwrap());
    let marker = functions.iter().find(|function| function.name == ASYNC_MARKER).unwrap();
    let async_bodies: BTreeSet<usize> = marker.callers.iter().copied().collect();
    assert!(async_bodies.len() > 1000, "the compiler marks async functions in another way");

    // For each function that blocks, the call through which it does. A blocking primitive refers to itself.
    let mut next_call = vec![None; functions.len()];
    let mut queue = VecDeque::new();
    for (index, function) in functions.iter().enumerate() {
        if BLOCKING.iter().any(|prefix| function.name.starts_with(prefix)) {
            next_call[index] = Some(index);
            queue.push_back(index);
        }
    }

    let mut faults = BTreeSet::new();
    while let Some(callee) = queue.pop_front() {
        for &caller in &functions[callee].callers {
            let function = &functions[caller];
            if IGNORED.iter().any(|module| function.is_in(module)) {
                continue;
            }
            if async_bodies.contains(&caller) || function.is_trait_method() {
                faults.insert(format!(
                    "{}\n    calls {}",
                    function.name,
                    describe_chain(&functions, &next_call, callee)
                ));
            } else if next_call[caller].is_none() {
                next_call[caller] = Some(callee);
                queue.push_back(caller);
            }
        }
    }
    // The control: this function is known to block.
    let control = functions.iter().position(|function| function.name == "basalt_storage::filesystem::sync").unwrap();
    assert!(next_call[control].is_some(), "the call graph is incomplete");
    assert!(
        faults.is_empty(),
        "Use basalt_runtime::fs, block_in_place or spawn_blocking for these calls:\n{}",
        Vec::from_iter(faults).join("\n")
    );
}
