//! No crate has an import cycle between its directories.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{File, find_words, is_word};

/// A module or an item, as its crate's directory followed by its path in the crate.
type Path = Vec<String>;

/// The siblings that each module imports.
type Edges<'p> = BTreeMap<&'p [String], BTreeSet<&'p [String]>>;

/// Sibling directories do not import each other, even through other siblings or their parent's re-exports.
pub(crate) fn directories_have_no_import_cycles(files: &[File]) -> Vec<String> {
    let files = files.iter().filter(|file| !file.is_test());
    let modules: BTreeMap<Path, Vec<Path>> =
        files.map(|file| (module(file), imports(file))).collect();
    let mut edges = Edges::new();
    for (from, imports) in &modules {
        for to in imports.iter().map(|path| definition(&modules, path)) {
            let shared = from.iter().zip(to).take_while(|(a, b)| a == b).count();
            if let (Some(from), Some(to)) = (from.get(..=shared), to.get(..=shared))
                && modules.contains_key(to)
            {
                edges.entry(from).or_default().insert(to);
            }
        }
    }
    let directories: BTreeSet<_> = modules.keys().map(|path| &path[..path.len() - 1]).collect();
    let mut violations = Vec::new();
    for &first in &directories {
        for second in reachable(&edges, first) {
            let is_pair = first < second && directories.contains(second);
            if is_pair && reachable(&edges, second).contains(first) {
                let [first, second] = [first, second].map(|path| path.join("/"));
                violations.push(format!("{first} and {second} import each other"));
            }
        }
    }
    violations
}

fn reachable<'p>(edges: &Edges<'p>, start: &'p [String]) -> BTreeSet<&'p [String]> {
    let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(next) = pending.pop() {
        let targets = edges.get(next).into_iter().flatten().copied();
        pending.extend(targets.filter(|to| seen.insert(*to)));
    }
    seen
}

/// Follows `path` through the module that re-exports it, if there is one.
fn definition<'p>(modules: &'p BTreeMap<Path, Vec<Path>>, path: &'p Path) -> &'p Path {
    let exported = (1..path.len()).rev().find_map(|len| {
        let imports = modules.get(&path[..len])?;
        Some(imports.iter().find(|it| it.last() == Some(&path[len])))
    });
    exported
        .flatten()
        .filter(|_| !modules.contains_key(path))
        .unwrap_or(path)
}

fn module(file: &File) -> Path {
    let (root, rest) = file.path.split_once("src/").expect("a product file");
    let names = rest.trim_end_matches(".rs").split('/');
    let names = names.filter(|name| !["mod", "lib", "main"].contains(name));
    [format!("{root}src")]
        .into_iter()
        .chain(names.map(str::to_owned))
        .collect()
}

/// The paths in its own crate that a file names.
fn imports(file: &File) -> Vec<Path> {
    let (code, own) = (file.production(), module(file));
    let mut paths = Vec::new();
    for start in ["crate::", "super::", "self::"] {
        let is_path = |at: &usize| !code[..*at].ends_with("::") && !code[..*at].ends_with("(in ");
        for at in find_words(&code, start).filter(is_path) {
            expand(&mut &code[at..], own.clone(), &mut paths);
        }
    }
    paths
}

/// Consumes `a::b` or `a::{b, c::{d, e}}`, and adds each of its paths, relative to `path`.
fn expand(text: &mut &str, mut path: Path, paths: &mut Vec<Path>) {
    loop {
        if text.starts_with('{') {
            while let Some(rest) = text.strip_prefix(['{', ',']) {
                *text = rest.trim_start();
                expand(text, path.clone(), paths);
                *text = text.trim_start_matches(|c| c != ',' && c != '}');
            }
            *text = text.strip_prefix('}').unwrap_or(text);
            return;
        }
        let (name, rest) = text.split_at(text.bytes().take_while(|byte| is_word(*byte)).count());
        match name {
            "crate" => path.truncate(1),
            "super" => path.truncate(path.len().max(2) - 1),
            "self" | "" => {}
            name => path.push(name.to_owned()),
        }
        *text = rest.strip_prefix("::").unwrap_or(rest);
        if !rest.starts_with("::") {
            return paths.push(path);
        }
    }
}

#[test]
fn a_cycle_between_directories_is_caught() {
    for (text, caught) in [
        ("use crate::b::y::Y;", true),
        ("use super::super::{c::{Other, More}, b::{self, y}};", true),
        ("fn f() { crate::b::y::g(); }", true),
        ("use crate::Exported;", true),
        ("use crate::bridge::Bridge;", true),
        ("use crate::{Root, c::Other};", false),
        ("#[cfg(test)]\nmod tests { use crate::b::y::Y; }", false),
    ] {
        let files = [
            ("lib.rs", "pub use self::b::y::Exported;"),
            ("a/mod.rs", ""),
            ("a/x.rs", text),
            ("b.rs", ""),
            ("b/y.rs", "use crate::a::x::X;"),
            ("bridge.rs", "use crate::b::y::Y;"),
            ("c.rs", ""),
        ];
        let files = files.map(|(path, text)| File::new(&format!("crates/n/src/{path}"), text));
        let violations = directories_have_no_import_cycles(&files);
        assert_eq!(!violations.is_empty(), caught, "{text} {violations:?}");
    }
}
