//! The structure of `storage`: the layers of `log/`, import cycles, and the parts of `Log`.
//!
//! A file imports another if it names an item that the other defines, in a `use` or in a path.
//! Re-exports are followed to the definition. A `mod` declaration is no import, and neither is a
//! re-export of an item that the file does not use. Tests and comment lines do not count. A method
//! call names no file, so an `impl` block of a type from another file is not seen as imported.

use std::collections::{BTreeMap, BTreeSet};

use super::{has_word, read, repository, tracked};

/// The files of `log/`. A file may import only those after it. `DIRECTORY/` stands for the files
/// in that directory that are not listed, which may import each other.
const LOG_LAYERS: [&str; 7] = [
    // Re-exports, and users of a log that is not open.
    "mod patch/ patch salvage",
    // The methods of `Log`.
    "upload/reader upload lookup scrub beginnings epoch_holders read work writing deferred append \
        full_disk clean/mod retention tiered",
    // `Log`, its jobs, and loading.
    "log graveyard io truncate recover/ recover load/ load",
    // Its parts.
    "side_files recovery_point start_offsets sync_state truncation_state remote_part hints sealed \
        stalls",
    // Work on segments.
    "clean/ jobs reindex segment_reader read_ahead producers error cold",
    // One segment, and the manifest.
    "first_use index_search segment verify files tracker provenance tail evidence scan",
    // Plain data.
    "write/ pieces epochs types config",
];
/// The groups of fields of `Log`, and their files.
const PARTS: [(&str, &str); 5] = [
    ("StartOffsets", "start_offsets"),
    ("SyncState", "sync_state"),
    ("RecoveryPoint", "recovery_point"),
    ("SideFiles", "side_files"),
    ("TruncationState", "truncation_state"),
];
const LOG_FIELDS_MAX: usize = 32;
const CYCLE_FILES_MAX: usize = 5;

/// The code of each file, by its path in `src` without `.rs`.
type Sources = BTreeMap<String, String>;
/// The files that each file imports.
type Imports = BTreeMap<String, BTreeSet<String>>;
type Segments<'a> = Vec<&'a str>;

fn sources() -> Sources {
    let root = repository().join("storage/src");
    let sources = tracked(&["rs"]).into_iter().filter_map(|file| {
        let name = file.strip_prefix(&root).ok()?.with_extension("").to_str()?.to_owned();
        let text = read(&file);
        let lines = text.split("\nmod tests {").next()?.lines();
        let code = Vec::from_iter(lines.filter(|line| !line.trim_start().starts_with("//")));
        let is_test = name.split('/').any(|part| part == "suite" || part.ends_with("tests"));
        (!is_test).then(|| (name, code.join("\n")))
    });
    sources.collect()
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Words, `::`, and single other characters.
fn tokens(mut code: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = code.chars().next() {
        let length = match code.find(|c| !is_word(c)).unwrap_or(code.len()) {
            0 if code.starts_with("::") => 2,
            0 => first.len_utf8(),
            word => word,
        };
        tokens.extend((!first.is_whitespace()).then_some(&code[..length]));
        code = &code[length..];
    }
    tokens
}

/// The paths in a file.
#[derive(Default)]
struct Module<'a> {
    file: &'a str,
    /// The names that `use` binds, and their paths.
    bound: Vec<(&'a str, Segments<'a>)>,
    /// All paths but those of re-exports. A lone word is a path too.
    named: Vec<Segments<'a>>,
}

impl<'a> Module<'a> {
    fn parse(file: &'a str, code: &'a str) -> Self {
        let (tokens, mut module) = (tokens(code), Self { file, ..Self::default() });
        let (mut at, mut path) = (0, Vec::new());
        while let Some(&token) = tokens.get(at) {
            if token == "use" && tokens[at + 1] != "<" {
                let length = tokens[at..].iter().position(|it| *it == ";").expect("a statement");
                let is_reexport = at > 0 && ["pub", ")"].contains(&tokens[at - 1]);
                module.bind(&tokens[at + 1..=at + length], is_reexport);
                at += length;
            } else if token.starts_with(is_word) {
                path.push(token);
                if tokens.get(at + 1) != Some(&"::") {
                    module.named.push(std::mem::take(&mut path));
                }
            } else if token != "::" && !path.is_empty() {
                module.named.push(std::mem::take(&mut path));
            }
            at += 1;
        }
        module
    }

    /// Takes the tokens after `use`, with the semicolon.
    fn bind(&mut self, tree: &[&'a str], is_reexport: bool) {
        let (mut path, mut prefixes, mut name) = (Vec::new(), Vec::new(), None);
        for (at, &token) in tree.iter().enumerate() {
            match token {
                "*" => panic!("{}: a glob hides what is imported", self.file),
                "::" | "as" => {}
                "{" => prefixes.push(path.len()),
                "," | "}" | ";" => {
                    if let Some(name) = name.take() {
                        self.bound.push((name, path.clone()));
                        self.named.extend((!is_reexport).then(|| path.clone()));
                    }
                    prefixes.pop_if(|_| token == "}");
                    path.truncate(prefixes.last().copied().unwrap_or(0));
                }
                "self" if !path.is_empty() => name = path.last().copied(),
                _ if at > 0 && tree[at - 1] == "as" => name = Some(token),
                _ => {
                    path.push(token);
                    name = Some(token);
                }
            }
        }
    }
}

/// The file that defines what `path` names in the module `at`. `None` for a module, and for an item
/// of another crate.
fn definition<'a>(
    modules: &BTreeMap<Segments<'a>, Module<'a>>,
    at: &[&'a str],
    path: &[&'a str],
) -> Option<&'a str> {
    let (&first, rest) = path.split_first()?;
    let (module, child) = (&modules[at], [at, &[first]].concat());
    let bound = module.bound.iter().filter(|(name, path)| *name == first && path[0] != first);
    let bound = Vec::from_iter(bound.map(|(_, path)| [path, rest].concat()));
    match first {
        "crate" => definition(modules, &[], rest),
        "self" => definition(modules, at, rest),
        "super" => definition(modules, at.split_last()?.1, rest),
        _ if modules.contains_key(&child) => definition(modules, &child, rest),
        _ if !bound.is_empty() => bound.iter().find_map(|path| definition(modules, at, path)),
        _ => (rest.is_empty() || first.starts_with(char::is_uppercase)).then_some(module.file),
    }
}

fn imports(sources: &Sources) -> Imports {
    let modules = BTreeMap::from_iter(sources.iter().map(|(file, code)| {
        let path = Vec::from_iter(file.split('/').filter(|it| !["lib", "mod"].contains(it)));
        (path, Module::parse(file, code))
    }));
    let imports = modules.iter().map(|(at, module)| {
        let files = module.named.iter().filter_map(|path| definition(&modules, at, path));
        (module.file.to_owned(), files.filter(|it| *it != module.file).map(str::to_owned).collect())
    });
    imports.collect()
}

/// The largest sets of files that all import each other, directly or not.
fn cycles(imports: &Imports) -> BTreeSet<Vec<&str>> {
    let reached = BTreeMap::from_iter(imports.iter().map(|(file, direct)| {
        let (mut reached, mut open) = (BTreeSet::new(), Vec::from_iter(direct));
        while let Some(next) = open.pop() {
            if reached.insert(next.as_str()) {
                open.extend(&imports[next]);
            }
        }
        (file.as_str(), reached)
    }));
    let cycles = reached.iter().map(|(file, others)| {
        Vec::from_iter(others.iter().copied().filter(|other| reached[other].contains(file)))
    });
    cycles.filter(|cycle| !cycle.is_empty()).collect()
}

/// The text between `start` and the next `end`.
fn between<'a>(code: &'a str, start: &str, end: &str) -> &'a str {
    let found = code.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    found.unwrap_or_else(|| panic!("no `{start}`")).0
}

#[test]
fn imports_are_followed_to_their_definitions() {
    let sample = [
        ("lib", "mod a; mod d;"),
        ("a/mod", "mod b; mod c; pub use b::B; pub(crate) use self::c::{C as Renamed, f};"),
        ("a/b", "use super::{c::{self}, Renamed}; pub struct B;"),
        ("a/c", "use std::io; pub(in crate::a) fn f() { crate::d::D::<u8>::new() }"),
        ("d", "use crate::a; fn g() { a::B::new() }"),
    ];
    let imports = imports(&sample.map(|(file, code)| (file.into(), code.into())).into());
    let edges = imports.iter().flat_map(|(from, all)| all.iter().map(move |to| [from, to]));
    assert_eq!(Vec::from_iter(edges), [["a/b", "a/c"], ["a/c", "d"], ["d", "a/b"]]);
    assert_eq!(Vec::from_iter(cycles(&imports)), [["a/b", "a/c", "d"]]);
}

#[test]
fn import_cycles_are_small_and_stay_in_one_directory() {
    let imports = imports(&sources());
    for cycle in cycles(&imports) {
        println!("cycle: {cycle:?}");
        let dirs = cycle.iter().map(|file| file.rsplit_once('/').map(|(dir, _)| dir));
        assert!(
            cycle.len() <= CYCLE_FILES_MAX && BTreeSet::from_iter(dirs).len() == 1,
            "{cycle:?}"
        );
    }
}

#[test]
fn files_of_the_log_depend_downwards_only() {
    let order = Vec::from_iter(LOG_LAYERS.iter().flat_map(|layer| layer.split_whitespace()));
    let place = |file: &str| {
        let name = file.strip_prefix("log/")?;
        let in_directory = |it: &&str| it.ends_with('/') && name.starts_with(it);
        let place = order.iter().position(|it| *it == name);
        let place = place.or_else(|| order.iter().position(in_directory));
        Some(place.unwrap_or_else(|| panic!("{file} is missing from LOG_LAYERS")))
    };
    let (imports, mut wrong) = (imports(&sources()), Vec::new());
    for (file, imported) in &imports {
        let own = place(file);
        let upward = imported.iter().filter(|it| place(it).is_some() && place(it) < own);
        wrong.extend(upward.map(|imported| format!("{file}>{imported}")));
    }
    assert_eq!(wrong, [""; 0]);
    let used = BTreeSet::from_iter(imports.keys().filter_map(|file| place(file)));
    assert_eq!(used.len(), order.len(), "LOG_LAYERS names a file that does not exist");
}

#[test]
fn the_offline_tools_lie_above_the_log_directory() {
    let imports = imports(&sources());
    assert!(imports["dirs/offline/mod"].contains("dirs"));
    let is_offline = |file: &String| file.starts_with("dirs/offline/");
    for (file, imported) in imports.iter().filter(|(file, _)| !is_offline(file)) {
        assert!(!imported.iter().any(is_offline), "{file}");
    }
}

#[test]
fn the_log_has_few_fields_and_reload_names_them_all() {
    let code = &sources()["log/log"];
    let fields = between(code, "pub struct Log {", "\n}").lines().filter(|it| it.contains(": "));
    let count = fields.count();
    println!("fields: {count}");
    assert!((1..=LOG_FIELDS_MAX).contains(&count), "`Log` has {count} fields");
    let reload = between(code, "fn reload(", "\n    }");
    assert!(!between(reload, "let Self {", "} = self;").contains(".."));
    assert!(reload.contains("new.restore_epoch = *restore_epoch;"));
}

#[test]
fn the_parts_of_the_log_have_private_fields_and_do_not_know_it() {
    let sources = sources();
    for (part, file) in PARTS {
        let code = &sources[&format!("log/{file}")];
        assert!(!has_word(between(code, &format!("struct {part} {{"), "\n}"), "pub"), "{part}");
        assert!(!has_word(code, "Log"), "{part}");
        assert!(has_word(between(&sources["log/log"], "pub struct Log {", "\n}"), part), "{part}");
    }
}
