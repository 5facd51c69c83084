//! The manual's links, commands and rule numbers are valid, and its prose and the comments stay
//! readable.

mod commands;
mod shell;

use std::fs;
use std::path::{Path, PathBuf};

use crate::architecture::{assert_none, sources};

/// The pages of the manual, from the root of the repository on.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let docs = fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let is_text = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "md");
    let pages: Vec<PathBuf> = docs
        .filter(is_text)
        .chain([root.join("README.md"), root.join("tests/README.md")])
        .collect();
    assert!(pages.len() > 8, "{pages:?}");
    pages
}

/// The same pages, and the specification and the changelog.
fn book_pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    pages().into_iter().chain(["wire-spec.md", "CHANGELOG.md"].map(|it| root.join(it))).collect()
}

/// A fenced code block, or the prose between two of them.
struct Block<'a> {
    /// `None` for prose.
    language: Option<&'a str>,
    text: String,
}

fn blocks(page: &str) -> Vec<Block<'_>> {
    let mut blocks = vec![Block { language: None, text: String::new() }];
    for line in page.lines() {
        let last = blocks.last_mut().unwrap();
        if let Some(language) = line.trim_start().strip_prefix("```") {
            let language = last.language.is_none().then_some(language);
            blocks.push(Block { language, text: String::new() });
        } else {
            last.text.extend([line, "\n"]);
        }
    }
    blocks
}

/// The limit for all of `docs/`, as `wc -w` counts, without code blocks and exempt pages.
const WORDS_MAX: usize = 28_000;

/// The first two pages are generated, and the others are for contributors.
const EXEMPT_PAGES: [&str; 6] =
    ["cli.md", "metrics.md", "contributing.md", "design.md", "decisions.md", "raft-rules.md"];

#[test]
fn manual_stays_within_its_word_limit() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let is_exempt = |page: &Path| EXEMPT_PAGES.iter().any(|name| page.ends_with(name));
    let mut words = 0;
    for page in pages().iter().filter(|page| page.starts_with(&docs) && !is_exempt(page)) {
        let text = fs::read_to_string(page).unwrap();
        let prose = blocks(&text).into_iter().filter(|block| block.language.is_none());
        words += prose.map(|block| block.text.split_whitespace().count()).sum::<usize>();
    }
    assert!(words > WORDS_MAX / 2, "only {words} words were counted");
    assert!(words <= WORDS_MAX, "docs/ has {words} words: move exact rules to --help or the code");
}

/// Folders of dependencies and build output. Hidden folders are skipped too.
const BUILD_FOLDERS: [&str; 5] = ["__pycache__", "build", "dist", "node_modules", "target"];

fn source_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let (name, kind) = (entry.file_name().into_string().unwrap(), entry.file_type().unwrap());
        let is_skipped = name.starts_with('.') || BUILD_FOLDERS.contains(&name.as_str());
        if kind.is_dir() {
            if !is_skipped {
                files.extend(source_files(&entry.path()));
            }
        } else if !kind.is_symlink() {
            files.push(entry.path());
        }
    }
    files
}

/// Returns the paths of the form `docs/NAME.EXTENSION` in a text.
fn docs_paths(text: &str) -> impl Iterator<Item = &str> {
    let ends_path = |c: char| !c.is_ascii_alphanumeric() && !"/-_.".contains(c);
    text.match_indices("docs/")
        .filter_map(move |(at, _)| text[at..].split(ends_path).next())
        .map(|path| path.trim_end_matches('.'))
        .filter(|path| path.contains('.'))
}

#[test]
fn pages_named_in_code_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut count, mut faults) = (0, Vec::new());
    for file in ["src", "clients", "scripts"].iter().flat_map(|it| source_files(&root.join(it))) {
        let bytes = fs::read(&file).unwrap();
        for path in docs_paths(&String::from_utf8_lossy(&bytes)) {
            count += 1;
            if !root.join(path).exists() {
                faults.push(format!("{}: {path}", file.display()));
            }
        }
    }
    assert!(count > 20, "only {count} paths were found");
    assert_none(faults, "code names only pages that exist");
}

#[test]
fn manual_links_resolve() {
    let mut faults = Vec::new();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for (at, _) in text.match_indices("](") {
            let target = text[at + 2..].split(')').next().unwrap_or_default();
            let file = target.split('#').next().unwrap_or_default();
            let is_here = file.is_empty() || page.with_file_name(file).exists();
            if !file.contains("://") && !is_here {
                faults.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert_none(faults, "a link in the manual leads to a file of the repository");
}

#[test]
fn raft_rule_numbers_in_test_names_are_documented() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let rules = fs::read_to_string(root.join("docs/raft-rules.md")).unwrap();
    let mut faults = Vec::new();
    let mut count = 0;
    for entry in fs::read_dir(root.join("tests/logic/raft")).unwrap() {
        let path = entry.unwrap().path();
        let text = if path.is_file() { fs::read_to_string(&path).unwrap() } else { String::new() };
        for name in text.split("fn r").skip(1) {
            let number: String = name.chars().take_while(char::is_ascii_digit).collect();
            if number.len() == 2 && name[2..].starts_with('_') {
                count += 1;
                if !rules.contains(&format!("| R{number} |")) {
                    faults.push(format!("{}: R{number}", path.display()));
                }
            }
        }
    }
    assert!(count > 40, "only {count} tests have a number");
    assert_none(faults, "docs/raft-rules.md has the rule of each number");
}

const COLUMNS_MAX: usize = 100;

/// Words to avoid, each with the usual term.
const AVOIDED: [(&str, &str); 9] = [
    ("anew", "again"),
    ("for good", "permanently"),
    ("mend", "fix"),
    ("mended", "fixed"),
    ("mends", "fixes"),
    ("stand still", "stall"),
    ("stands still", "stalls"),
    ("taken for", "considered"),
    ("whoever", "name the actor"),
];

/// Returns the lines of the pages and the comments of `src/`, with their locations, without code
/// blocks.
fn prose() -> Vec<(String, String)> {
    let pages = book_pages().into_iter().map(|path| (fs::read_to_string(&path).unwrap(), path, ""));
    let sources = sources().into_iter().map(|source| (source.text, source.path, "//"));
    let mut lines = Vec::new();
    for (text, path, prefix) in pages.chain(sources) {
        let mut is_code = false;
        for (line, number) in text.lines().zip(1..) {
            is_code ^= line.trim_start_matches([' ', '/', '!']).starts_with("```");
            if !is_code && line.trim_start().starts_with(prefix) {
                lines.push((format!("{}:{number}", path.display()), line.to_owned()));
            }
        }
    }
    lines
}

#[test]
fn prose_is_wrapped() {
    let cannot_wrap = |line: &str| line.trim_start_matches([' ', '/', '!']).starts_with(['|', '[']);
    let is_long = |line: &str| line.chars().count() > COLUMNS_MAX && !cannot_wrap(line);
    let long = prose().into_iter().filter(|(_, line)| is_long(line)).map(|(location, _)| location);
    assert_none(long.collect(), "wrap prose at 100 columns");
}

#[test]
fn manual_contains_no_discouraged_terms() {
    let mut uses = Vec::new();
    for (location, line) in prose() {
        let words = line.to_lowercase().replace(|c: char| !c.is_alphanumeric() && c != '_', " ");
        let words = format!(" {words} ");
        let found = AVOIDED.iter().filter(|(word, _)| words.contains(&format!(" {word} ")));
        uses.extend(found.map(|(word, better)| format!("{location}: {word} ({better})")));
    }
    assert_none(uses, "write standard English");
}
