//! The rules for `src/` that `docs/design.md` describes: layers, determinism and the size of
//! folders.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The top-level modules, the lowest layer first. A module imports only from lower layers.
const LAYERS: [&[&str]; 11] = [
    &["mutations"],
    &["types", "collections", "phrases", "seeded_bugs", "text"],
    &["clock", "tasks", "raft", "msgpack"],
    &["jobs"],
    &["queue", "wire"],
    &["replica"],
    &["storage", "net", "worker", "client", "transport", "format"],
    &["web"],
    &["node", "sim", "bench"],
    &["cli"],
    &["main", "lib"],
];

/// The imports that are allowed within a layer.
const SAME_LAYER: [(&str, &str); 6] = [
    ("net", "transport"),
    ("client", "transport"),
    ("raft", "msgpack"),
    ("worker", "format"),
    ("worker", "client"),
    ("sim", "node"),
];

/// The modules that the simulator runs unchanged.
const DETERMINISTIC: [&str; 10] = [
    "types",
    "collections",
    "phrases",
    "text",
    "msgpack",
    "raft",
    "jobs",
    "queue",
    "wire",
    "replica",
];

/// Clocks, threads, sockets, files, random sources, and maps with a random order.
const NONDETERMINISTIC: [&str; 16] = [
    "crate::clock",
    "crate::tasks",
    "std::time",
    "std::thread",
    "std::net",
    "std::fs",
    "std::env",
    "std::process",
    "std::io::std",
    "HashMap",
    "HashSet",
    "async_std",
    "fastrand",
    "crossbeam_channel",
    "Instant",
    "SystemTime",
];

/// The modules that may use async-std. It is no longer developed, so replacing it must stay cheap.
const ASYNC: [&str; 7] = ["tasks", "net", "worker", "client", "transport", "node", "web"];

/// The modules whose central type is implemented in several files, which import each other.
const MAY_HAVE_CYCLES: [&str; 4] = ["raft", "queue", "replica", "sim"];

/// The state machine's tests. They may import from any layer, and use clocks and random sources.
const QUEUE_TESTS: &str = "queue/tests";

const FILES_PER_FOLDER_MAX: usize = 25;

const UNFINISHED: [&str; 8] =
    ["todo!(", "unimplemented!(", "dbg!(", "#[allow(", "#![allow(", "TODO", "FIXME", "XXX"];

/// A Rust file of `src/`.
pub(crate) struct Source {
    /// Relative to `src/`.
    pub(crate) path: PathBuf,
    /// Its top-level module.
    module: String,
    pub(crate) text: String,
}

impl Source {
    fn is_queue_test(&self) -> bool {
        self.path.starts_with(QUEUE_TESTS)
    }

    /// Returns the lines without comments, each with its location. A `//` in a string also ends a
    /// line.
    fn code(&self) -> impl Iterator<Item = (String, &str)> {
        self.text.lines().zip(1..).map(|(line, number)| {
            let code = line.split_once("//").map_or(line, |(code, _comment)| code);
            (format!("{}:{number}", self.path.display()), code)
        })
    }
}

pub(crate) fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut folders = vec![root.clone()];
    let mut sources = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                let path = path.strip_prefix(&root).unwrap().to_owned();
                let first = path.iter().next().unwrap().to_str().unwrap();
                let module = first.trim_end_matches(".rs").to_owned();
                sources.push(Source { path, module, text });
            }
        }
    }
    assert!(sources.len() > 10, "only {} files found below {}", sources.len(), root.display());
    sources.sort_by(|one, other| one.path.cmp(&other.path));
    sources
}

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|modules| modules.contains(&module))
}

/// Returns the top-level modules that a line names as `crate::MODULE` or `raftq::MODULE`.
fn modules_named(line: &str) -> Vec<&str> {
    let rests = ["crate::", "raftq::"].into_iter().flat_map(|prefix| line.split(prefix).skip(1));
    rests.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()).collect()
}

/// Fails with all violations, so that one run shows them.
pub(crate) fn assert_none(violations: Vec<String>, rule: &str) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}

/// Returns the lines that contain one of `words` in the files that `is_checked` selects.
fn uses_of(words: &[&str], is_checked: impl Fn(&Source) -> bool) -> Vec<String> {
    let sources = sources();
    let lines = sources.iter().filter(|source| is_checked(source)).flat_map(Source::code);
    let uses = lines.filter(|(_, line)| words.iter().any(|word| line.contains(word)));
    uses.map(|(location, line)| format!("{location}: {}", line.trim())).collect()
}

#[test]
fn only_the_state_machine_and_its_checks_name_old_levels() {
    let declarations = include_str!("../../src/jobs/old_levels.rs").split(" const ").skip(1);
    let names: Vec<String> =
        declarations.map(|it| format!("Level::{}", it.split(':').next().unwrap())).collect();
    assert!(names.contains(&"Level::RESILIENCE".into()), "{names:?}");
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let uses = uses_of(&names, |it| !["queue", "sim", "bench"].contains(&it.module.as_str()));
    assert_none(uses, "no cluster accepts changes below the floor, so no other code needs a gate");
}

#[test]
fn modules_import_only_from_lower_layers() {
    let mut violations = Vec::new();
    for source in
        sources().iter().filter(|source| source.module != "lib" && !source.is_queue_test())
    {
        let own = layer(&source.module).unwrap_or_else(|| panic!("{} has no layer", source.module));
        for (location, line) in source.code() {
            for module in modules_named(line).into_iter().filter(|it| *it != source.module) {
                let is_allowed = layer(module).is_some_and(|other| other < own)
                    || SAME_LAYER.contains(&(source.module.as_str(), module));
                violations.extend((!is_allowed).then(|| format!("{location}: {module}")));
            }
        }
    }
    assert_none(violations, "a module imports only from lower layers");
}

/// Returns the other files that `crate::` paths name outside a file's tests. It does not follow
/// re-exports. A file is a part of its folder's module, so that folder's `mod.rs` does not count.
fn imported_files(source: &Source, files: &BTreeSet<&Path>) -> BTreeSet<PathBuf> {
    let lines = source.code().map(|(_, line)| line).take_while(|it| !it.starts_with("mod tests {"));
    let code = lines.collect::<Vec<_>>().join(" ").replace("(in crate::", "(");
    let is_path = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let mut imported = BTreeSet::new();
    for text in code.split("crate::").skip(1) {
        let (prefix, rest) = text.split_at(text.find(|c| !is_path(c)).unwrap_or(text.len()));
        let group = rest.strip_prefix('{').and_then(|it| it.split_once('}'));
        let names = group.map_or("self", |(names, _)| names).split(',');
        for name in names.filter_map(|it| it.split_whitespace().next()) {
            let path: PathBuf = prefix.split("::").chain(name.split("::")).collect();
            let mut candidates =
                path.ancestors().flat_map(|it| [it.with_extension("rs"), it.join("mod.rs")]);
            imported.extend(candidates.find(|it| files.contains(it.as_path())));
        }
    }
    imported.retain(|it| *it != source.path && *it != source.path.with_file_name("mod.rs"));
    imported
}

#[test]
fn imports_resolve_to_files_including_grouped_use_statements() {
    let all = ["a/mod.rs", "a/b.rs", "a/c/mod.rs", "own/mod.rs"];
    let files = all.into_iter().map(Path::new).collect();
    for (text, expected) in [
        ("use crate::a::Item;", &all[..1]),
        ("use crate::a::{\n    b as other,\n    c,\n};", &all[1..3]),
        ("use crate::a::{self, b};", &all[..2]),
        ("pub(in crate::a) fn f(_: crate::own::Item) {}", &[]),
    ] {
        let source = Source { path: "own/file.rs".into(), module: "own".into(), text: text.into() };
        let expected: BTreeSet<_> = expected.iter().map(PathBuf::from).collect();
        assert_eq!(imported_files(&source, &files), expected, "{text}");
    }
}

#[test]
fn files_have_no_import_cycles() {
    let mut sources = sources();
    sources.retain(|it| !MAY_HAVE_CYCLES.contains(&it.module.as_str()));
    let files: BTreeSet<&Path> = sources.iter().map(|it| it.path.as_path()).collect();
    let mut imports: BTreeMap<&Path, BTreeSet<PathBuf>> =
        sources.iter().map(|it| (it.path.as_path(), imported_files(it, &files))).collect();
    assert!(imports[Path::new("wire/bodies/mod.rs")].contains(Path::new("wire/request.rs")));
    // Remove files that import no remaining file, or that no remaining file imports.
    loop {
        let before = imports.clone();
        let imported: BTreeSet<&Path> = before.values().flatten().map(PathBuf::as_path).collect();
        imports.retain(|file, others| {
            imported.contains(file) && others.iter().any(|it| before.contains_key(it.as_path()))
        });
        if imports.len() == before.len() {
            break;
        }
    }
    let cyclic = imports.keys().map(|file| file.display().to_string()).collect();
    assert_none(cyclic, "files do not import each other in a cycle");
}

#[test]
fn deterministic_modules_use_no_clock_io_or_randomness() {
    let uses = uses_of(&NONDETERMINISTIC, |it| {
        DETERMINISTIC.contains(&&*it.module) && !it.is_queue_test()
    });
    assert_none(uses, "the simulator must be able to repeat a history");
}

#[test]
fn queue_test_module_is_compiled_only_under_cfg_test() {
    let parent = sources().into_iter().find(|it| it.path == Path::new("queue/mod.rs")).unwrap();
    assert!(
        parent.text.contains("\n#[cfg(test)]\nmod tests;\n"),
        "{QUEUE_TESTS} is exempt from rules"
    );
}

#[test]
fn async_std_is_used_only_in_allowed_modules() {
    assert_none(
        uses_of(&["async_std"], |it| !ASYNC.contains(&&*it.module)),
        "async-std is used here",
    );
}

#[test]
fn only_the_tasks_module_spawns_on_async_std() {
    let mut uses = uses_of(&["task::"], |it| it.module != "tasks");
    uses.retain(|line| line.split("task::").skip(1).any(|rest| rest.contains("spawn")));
    assert_none(uses, "use `crate::tasks`, or async-std is compiled again for this task");
}

#[test]
fn blocking_pool_of_async_std_is_not_used() {
    let words = [
        "task::spawn_blocking",
        "async_std::fs",
        "async_std::path",
        "async_std::io::std",
        "async_std::net::ToSocketAddrs",
    ];
    assert_none(uses_of(&words, |_| true), "it spins if no thread can start: use `crate::tasks`");
}

#[test]
fn node_and_storage_code_never_calls_thread_yield() {
    let uses = uses_of(&["thread::yield_now", "sched_yield"], |it| {
        ["node", "storage"].contains(&&*it.module)
    });
    assert_none(uses, "on a busy host, each yield costs a time slice, and the node falls behind");
}

#[test]
fn folders_stay_small() {
    let mut counts = BTreeMap::<PathBuf, usize>::new();
    for source in sources() {
        *counts.entry(source.path.with_file_name("")).or_default() += 1;
    }
    counts.retain(|_, count| *count > FILES_PER_FOLDER_MAX);
    assert!(counts.is_empty(), "group the files of these folders by concept: {counts:?}");
}

#[test]
fn every_file_starts_with_a_doc_comment() {
    let mut faults = Vec::new();
    for source in sources() {
        let first = source.text.lines().next().unwrap_or_default();
        let sentence = first.strip_prefix("//! ").unwrap_or_default();
        if sentence.len() < 10 {
            faults.push(format!("{}: {first:?}", source.path.display()));
        }
    }
    assert_none(faults, "a file opens with `//!` and what it is for");
}

#[test]
fn source_has_no_todos_or_silenced_lints() {
    let mut faults = Vec::new();
    for source in sources() {
        for (number, line) in source.text.lines().enumerate() {
            for word in UNFINISHED.iter().filter(|word| line.contains(**word)) {
                faults.push(format!("{}:{}: {word}", source.path.display(), number + 1));
            }
        }
    }
    assert_none(faults, "no unfinished work, and lints are expected with a reason, not allowed");
}

#[test]
fn only_the_spawn_module_is_unsafe() {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    let manifest = fs::read_to_string(manifest).unwrap();
    assert!(manifest.contains(r#"unsafe_code = "deny""#));
    let exempt = sources().into_iter().filter(|source| source.text.contains("unsafe_code"));
    let mut exempt: Vec<_> = exempt.map(|source| source.path).collect();
    exempt.sort();
    assert_eq!(exempt, [Path::new("worker/guard/spawn.rs")]);
}

#[test]
fn module_paths_are_extracted_from_a_line() {
    assert_eq!(modules_named("use crate::jobs::job::Job;"), ["jobs"]);
    assert_eq!(modules_named("fn f(a: crate::wire::A, b: crate::raft::B)"), ["wire", "raft"]);
    assert_eq!(modules_named("use crate::{jobs::job::Job};"), [""], "a group hides its modules");
    assert_eq!(layer(""), None);
}
