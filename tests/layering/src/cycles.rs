//! Import cycles between sibling modules at every depth of a crate, found in its source text.
//!
//! An import is a path that begins with `crate::` or `super::`. A name that a parent re-exports counts for the child that
//! it is from. Comments, strings and items for `#[cfg(test)]` do not count.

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
        for (parent, mut modules) in Modules::read(&files) {
            if directory == STATE.0 && parent.is_empty() {
                modules.0.values_mut().for_each(|imports| drop(imports.remove(STATE.1)));
            }
            errors.extend(modules.cycles().iter().map(|cycle| format!("{directory}: {cycle}")));
        }
    }
    assert!(errors.is_empty(), "move what both sides need into a lower module:\n{}", errors.join("\n"));
}

/// A module or an item, from the root of its crate.
type ModulePath = Vec<String>;

/// The children of one module, with the siblings that each imports, and one file that does.
#[derive(Default)]
struct Modules(BTreeMap<String, BTreeMap<String, String>>);

impl Modules {
    /// Reads the files of a source directory, by their paths in it. Returns the children of each module.
    fn read(files: &BTreeMap<String, String>) -> BTreeMap<ModulePath, Self> {
        let parsed: BTreeMap<ModulePath, (&String, Vec<TokenTree>)> =
            files.iter().map(|(path, text)| (module_of(path), (path, tokens(path, text)))).collect();
        let for_tests: Vec<ModulePath> = parsed
            .values()
            .flat_map(|(path, tokens)| test_modules(path, tokens))
            .map(|test| module_of(&test))
            .collect();
        let exported: BTreeMap<&[String], _> =
            parsed.iter().map(|(module, (_, tokens))| (&module[..], exports(tokens))).collect();
        let exists = |parent: &[String], child: &String| {
            let module = [parent, std::slice::from_ref(child)].concat();
            parsed.keys().any(|other| other.starts_with(&module))
        };
        let mut families: BTreeMap<ModulePath, Self> = BTreeMap::new();
        for (module, (path, tokens)) in &parsed {
            if path.starts_with("bin/") || for_tests.iter().any(|test| module.starts_with(test)) {
                continue;
            }
            let mut imports = BTreeSet::new();
            find_imports(tokens, module, &mut imports);
            for import in imports {
                let depth = module.iter().zip(&import).take_while(|(ours, theirs)| ours == theirs).count();
                let (Some(from), Some(name)) = (module.get(depth), import.get(depth)) else { continue };
                let parent = &module[..depth];
                let to = if exists(parent, name) { Some(name) } else { exported.get(parent).and_then(|e| e.get(name)) };
                if let Some(to) = to.filter(|to| *to != from && exists(parent, to)) {
                    let siblings = families.entry(parent.to_vec()).or_default().0.entry(from.clone()).or_default();
                    siblings.entry(to.clone()).or_insert_with(|| (*path).clone());
                }
            }
        }
        families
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

fn module_of(path: &str) -> ModulePath {
    match path.trim_end_matches(".rs") {
        "lib" | "main" => Vec::new(),
        module => module.split('/').map(str::to_owned).collect(),
    }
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

/// Names that `use` brings into a module, each with the module that it is from.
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

/// Finds the paths with `crate::` or `super::` in a module.
fn find_imports(tokens: &[TokenTree], module: &[String], imports: &mut BTreeSet<ModulePath>) {
    let mut at = 0;
    while at < tokens.len() {
        if is_cfg_test(&tokens[at..]) {
            at += item_length(&tokens[at..]);
            continue;
        }
        let continues_path = at >= 2 && is_punct(tokens.get(at - 1), ':') && is_punct(tokens.get(at - 2), ':');
        match &tokens[at] {
            TokenTree::Ident(word) if word == "crate" && is_punct(tokens.get(at + 1), ':') => {
                follow(&tokens[at + 3..], Vec::new(), imports);
            }
            TokenTree::Ident(word) if word == "super" && !continues_path => {
                follow(&tokens[at..], module.to_vec(), imports);
            }
            TokenTree::Group(group) if !continues_path => {
                let inline = (at >= 2 && is(tokens.get(at - 2), "mod")).then(|| tokens[at - 1].to_string());
                let inner: Vec<TokenTree> = group.stream().into_iter().collect();
                find_imports(&inner, &[module, inline.as_slice()].concat(), imports);
            }
            _ => {}
        }
        at += 1;
    }
}

/// Adds the path, or the paths of the `use` tree, that begins in the module `base`.
fn follow(path: &[TokenTree], mut base: ModulePath, imports: &mut BTreeSet<ModulePath>) {
    if let Some(branches) = inside(path.first(), Delimiter::Brace) {
        branches.split(|token| is_punct(Some(token), ',')).for_each(|branch| follow(branch, base.clone(), imports));
        return;
    }
    match path.first() {
        Some(TokenTree::Ident(name)) if name == "super" => drop(base.pop()),
        Some(TokenTree::Ident(name)) => base.push(name.to_string()),
        _ => {}
    }
    if is_punct(path.get(1), ':') && is_punct(path.get(2), ':') {
        follow(&path[3..], base, imports);
    } else {
        imports.insert(base);
    }
}

fn cycles(files: &[(&str, &str)]) -> Vec<String> {
    let files = files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect();
    Modules::read(&files).values().flat_map(Modules::cycles).collect()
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

#[test]
fn a_cycle_between_nested_siblings_is_found() {
    let files = [
        ("lib.rs", "mod routes;"),
        ("routes.rs", "mod copy; mod create; use create::Record;"),
        ("routes/copy/plan.rs", "use crate::routes::Record;"),
        ("routes/create.rs", "fn post() { super::copy::post() }"),
    ];
    assert_eq!(cycles(&files), ["copy imports create (routes/copy/plan.rs), create imports copy (routes/create.rs)"]);
}
