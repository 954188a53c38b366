//! Import cycles between the top-level modules of a crate, found in its source text.
//!
//! An import is a path that begins at the crate's root: `crate::x`, or as many `super::` as lead there. A name that the
//! root re-exports counts for the module that it is from. Comments, strings and items for `#[cfg(test)]` do not count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::{root, sources, workspace_crates};

/// A directory, and a module whose importers do not count. The replicated state is made of the records of all modules, and
/// each of these has the methods of the state that ask about its own records.
const STATE: (&str, &str) = ("raft/model/src", "state");

#[test]
fn modules_of_a_crate_have_no_import_cycles() {
    let mut errors = Vec::new();
    // All parts of the simulation are methods of its one `World`.
    for directory in workspace_crates()
        .keys()
        .filter(|directory| *directory != "tests/sim")
        .map(|directory| format!("{directory}/src"))
    {
        let source = root().join(&directory);
        let read = |path: &Path| std::fs::read_to_string(path).expect("a source file can be read");
        let name =
            |path: &Path| path.strip_prefix(&source).expect("it is in the directory").to_string_lossy().into_owned();
        let files = sources(&source).iter().map(|path| (name(path), read(path))).collect();
        let mut modules = Modules::read(&files);
        if directory == STATE.0 {
            modules.0.values_mut().for_each(|imports| drop(imports.remove(STATE.1)));
        }
        errors.extend(modules.cycles().iter().map(|cycle| format!("{directory}: {cycle}")));
    }
    assert!(errors.is_empty(), "move what both sides need into a lower module:\n{}", errors.join("\n"));
}

/// The top-level modules of a crate, with the modules that each imports, and one file that does.
struct Modules(BTreeMap<String, BTreeMap<String, String>>);

impl Modules {
    /// Reads the files of a source directory, by their paths in it.
    fn read(files: &BTreeMap<String, String>) -> Self {
        let parsed: BTreeMap<&str, Vec<TokenTree>> =
            files.iter().map(|(path, text)| (path.as_str(), tokens(path, text))).collect();
        let names: BTreeSet<&str> = parsed.keys().map(|path| top(path)).collect();
        let root = ["lib.rs", "main.rs"].iter().find_map(|root| parsed.get(root));
        let exports = root.map(|root| exports(root)).unwrap_or_default();
        let for_tests: Vec<String> = parsed.iter().flat_map(|(path, tokens)| test_modules(path, tokens)).collect();
        let mut modules: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
        for (path, tokens) in &parsed {
            let module = path.trim_end_matches(".rs");
            let is_test = |test: &String| module == test || module.starts_with(&format!("{test}/"));
            if ["lib", "main", "bin"].contains(&top(path)) || for_tests.iter().any(is_test) {
                continue;
            }
            let mut imports = BTreeSet::new();
            find_imports(tokens, module.split('/').count(), &mut imports);
            let origin = |name: String| match exports.get(&name) {
                Some(module) if !names.contains(name.as_str()) => module.clone(),
                Some(_) | None => name,
            };
            let is_other = |name: &String| name != top(path) && names.contains(name.as_str());
            for import in imports.into_iter().map(origin).filter(is_other) {
                modules.entry(top(path).to_owned()).or_default().entry(import).or_insert_with(|| (*path).to_owned());
            }
        }
        Modules(modules)
    }

    /// A shortest cycle through each module that is in one.
    fn cycles(&self) -> BTreeSet<String> {
        self.0.keys().filter_map(|start| self.cycle(start)).collect()
    }

    fn cycle(&self, start: &str) -> Option<String> {
        let mut importers: BTreeMap<&str, &str> = BTreeMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(module) = queue.pop_front().filter(|_| !importers.contains_key(start)) {
            for import in self.0.get(module).into_iter().flat_map(BTreeMap::keys) {
                if !importers.contains_key(import.as_str()) {
                    importers.insert(import, module);
                    queue.push_back(import);
                }
            }
        }
        let mut cycle = vec![*importers.get(start)?];
        while let Some(module) = cycle.last().copied().filter(|module| *module != start) {
            cycle.push(importers[module]);
        }
        cycle.reverse();
        // The same cycle is found from each of its modules.
        let first = (0..cycle.len()).min_by_key(|at| cycle[*at])?;
        cycle.rotate_left(first);
        let next = cycle.iter().cycle().skip(1);
        let edge = |(from, to): (&&str, &&str)| format!("{from} imports {to} ({})", self.0[*from][*to]);
        Some(cycle.iter().zip(next).map(edge).collect::<Vec<_>>().join(", "))
    }
}

/// The top-level module that a file belongs to.
fn top(path: &str) -> &str {
    path.split('/').next().unwrap_or(path).trim_end_matches(".rs")
}

fn tokens(path: &str, text: &str) -> Vec<TokenTree> {
    let tokens: TokenStream = text.parse().unwrap_or_else(|error| panic!("{path}: {error}"));
    tokens.into_iter().collect()
}

fn is(token: Option<&TokenTree>, word: &str) -> bool {
    matches!(token, Some(TokenTree::Ident(ident)) if ident == word)
}

fn is_punct(token: Option<&TokenTree>, sign: char) -> bool {
    matches!(token, Some(TokenTree::Punct(punct)) if punct.as_char() == sign)
}

/// The content of a group with these delimiters.
fn inside(token: Option<&TokenTree>, delimiter: Delimiter) -> Option<Vec<TokenTree>> {
    match token {
        Some(TokenTree::Group(group)) if group.delimiter() == delimiter => Some(group.stream().into_iter().collect()),
        _ => None,
    }
}

/// Whether `#[cfg(test)]` is at this place.
fn is_cfg_test(tokens: &[TokenTree]) -> bool {
    let attribute = inside(tokens.get(1), Delimiter::Bracket).filter(|_| is_punct(tokens.first(), '#'));
    let condition = attribute.filter(|a| is(a.first(), "cfg")).and_then(|a| inside(a.get(1), Delimiter::Parenthesis));
    condition.is_some_and(|condition| condition.len() == 1 && is(condition.first(), "test"))
}

/// Length of an item, up to its block or semicolon.
fn item_length(tokens: &[TokenTree]) -> usize {
    let is_end = |token: &TokenTree| is_punct(Some(token), ';') || inside(Some(token), Delimiter::Brace).is_some();
    tokens.iter().position(is_end).map_or(tokens.len(), |end| end + 1)
}

/// Paths, without `.rs`, of the modules that a file declares only for tests, each in a file of its own.
fn test_modules(path: &str, tokens: &[TokenTree]) -> Vec<String> {
    let directory = match path.trim_end_matches(".rs") {
        "lib" | "main" => String::new(),
        module => format!("{module}/"),
    };
    let declared = |at: usize| {
        let item = &tokens[at..][..item_length(&tokens[at..])];
        let name = item.iter().position(|token| is(Some(token), "mod")).and_then(|at| item.get(at + 1))?;
        is_punct(item.last(), ';').then(|| format!("{directory}{name}"))
    };
    (0..tokens.len()).filter(|at| is_cfg_test(&tokens[*at..])).filter_map(declared).collect()
}

/// Names that `use` brings into the crate's root, each with the module that it is from.
fn exports(root: &[TokenTree]) -> BTreeMap<String, String> {
    let mut exports = BTreeMap::new();
    for (at, _) in root.iter().enumerate().filter(|(_, token)| is(Some(token), "use")) {
        let path = &root[at + 1..][..root[at + 1..].iter().position(|t| is_punct(Some(t), ';')).unwrap_or_default()];
        let path = if is(path.first(), "self") || is(path.first(), "crate") { &path[3..] } else { path };
        if let Some(TokenTree::Ident(module)) = path.first() {
            let mut names = BTreeSet::new();
            find_leaves(path, &mut names);
            exports.extend(names.into_iter().map(|name| (name, module.to_string())));
        }
    }
    exports
}

/// The names at the ends of a `use` tree.
fn find_leaves(tree: &[TokenTree], names: &mut BTreeSet<String>) {
    for branch in tree.split(|token| is_punct(Some(token), ',')) {
        if let Some(TokenTree::Ident(name)) = branch.last() {
            names.insert(name.to_string());
        } else if let Some(branches) = inside(branch.last(), Delimiter::Brace) {
            find_leaves(&branches, names);
        }
    }
}

/// Finds the names that follow the crate's root in the paths of a module `depth` levels below it.
fn find_imports(tokens: &[TokenTree], depth: usize, imports: &mut BTreeSet<String>) {
    let mut at = 0;
    while at < tokens.len() {
        if is_cfg_test(&tokens[at..]) {
            at += item_length(&tokens[at..]);
            continue;
        }
        if is(tokens.get(at), "crate") && is_punct(tokens.get(at + 1), ':') {
            follow(&tokens[at + 3..], 0, imports);
        } else if is(tokens.get(at), "super") {
            follow(&tokens[at..], depth, imports);
        } else if let TokenTree::Group(group) = &tokens[at] {
            let is_module = at >= 2 && is(tokens.get(at - 2), "mod");
            let inner: Vec<TokenTree> = group.stream().into_iter().collect();
            find_imports(&inner, depth + usize::from(is_module), imports);
        }
        at += 1;
    }
}

/// Adds the first name, or names, of a path that begins `depth` levels below the crate's root, if it leads there.
fn follow(path: &[TokenTree], depth: usize, imports: &mut BTreeSet<String>) {
    if let Some(branches) = inside(path.first(), Delimiter::Brace) {
        branches.split(|token| is_punct(Some(token), ',')).for_each(|branch| follow(branch, depth, imports));
    } else if depth > 0 && is(path.first(), "super") && is_punct(path.get(1), ':') {
        follow(&path[3..], depth - 1, imports);
    } else if let (0, Some(TokenTree::Ident(name))) = (depth, path.first()) {
        imports.insert(name.to_string());
    }
}

fn cycles(files: &[(&str, &str)]) -> Vec<String> {
    let files = files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect();
    Modules::read(&files).cycles().into_iter().collect()
}

#[test]
fn a_cycle_is_named_with_its_files() {
    let files = [
        ("lib.rs", "mod low; mod middle; mod top; pub use middle::{Error, inner::*,};"),
        ("low.rs", "use std::fmt; fn f() -> Result<(), crate::Error> { Ok(()) }"),
        ("middle.rs", "use crate::{low::{self, Size}, missing};"),
        ("top.rs", "use crate::{low, middle};"),
    ];
    assert_eq!(cycles(&files), ["low imports middle (low.rs), middle imports low (middle.rs)"]);
}

#[test]
fn a_cycle_of_three_is_found_once() {
    let files = [
        ("main.rs", "mod a; mod b; mod c;"),
        ("a/deep.rs", "mod inline { use super::super::super::b::X; }"),
        ("b.rs", "use super::c;"),
        ("c/deep.rs", "use super::{other, super::a};"),
    ];
    assert_eq!(cycles(&files), ["a imports b (a/deep.rs), b imports c (b.rs), c imports a (c/deep.rs)"]);
}

#[test]
fn comments_strings_tests_and_children_do_not_count() {
    let files = [
        ("lib.rs", "mod a; mod b;"),
        ("a.rs", "use crate::b;"),
        ("b.rs", "//! See [`crate::a`].\n/* crate::a */ const X: &str = \"crate::a\"; #[cfg(test)] mod fake;"),
        ("b/child.rs", "use super::a; #[cfg(test)] mod tests { use crate::a; }"),
        ("b/fake.rs", "use crate::a;"),
    ];
    assert_eq!(cycles(&files), Vec::<String>::new());
}
