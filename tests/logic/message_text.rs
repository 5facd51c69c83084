//! No code decides anything from the wording of a message, except each language's phrases module.
//!
//! The check reads tokens, not types. It rejects a search or comparison that has a sentence as an
//! operand, directly or through a constant, and any search in a value that is named like a message.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const FOLDERS: [&str; 3] = ["src", "clients/python/raftq", "clients/node/src"];

const PHRASE_MODULES: [&str; 3] =
    ["src/phrases.rs", "clients/python/raftq/_core/_phrases.py", "clients/node/src/phrases.ts"];

/// The accepted matches: the end of a file's path, and text in the match's line.
const EXCEPTIONS: &[(&str, &str)] = &[
    // Messages of other software that has no field for this: clap, serde, libc, OpenSSL, Python.
    ("cli/run.rs", "ContextKind::Usage"),
    ("cli/submit/payload_template.rs", " at line "),
    ("client/json/mod.rs", "UNKNOWN_VALUE_ERRORS"),
    ("format/new_job.rs", "why."),
    ("node/prerequisites.rs", "TEMPORARY_LOOKUP_ERRORS"),
    ("_core/_frames.py", "reason"),
    ("_values/_signature.py", "missing"),
    ("django/_history.py", "_HEADER"),
    ("django/_history.py", "_LINKS"),
    // Compares a copy of the application's error with the original, whatever its wording.
    ("_job/_restored_errors.py", r#"record["text"]"#),
    // Looks for a value that the message quotes, whatever its wording.
    ("cli/submit/array.rs", "Code::AlreadyExists"),
    ("cli/submit/mod.rs", "id.to_string()"),
    ("client/connection/dial_errors.rs", "addr"),
    ("client/worker/failure.rs", "&cause"),
    ("sim/actors/client.rs", "status.as_str()"),
    // Only rewords advice for people.
    ("cli/worker/commands.rs", "\"the worker\""),
    // Not messages: markers, keys and a line of /proc.
    ("sim/cluster/operator.rs", "node.down_reason"),
    ("worker/guard/process_mark.rs", "LIMIT"),
    ("_core/_selftest.py", "hex of bytes"),
    ("_core/_worker.py", "END_OF_HEARTBEATS"),
    ("celery/_broadcasts.py", "part_of"),
    // Not a message: the source of a function, which shows whether it has been wrapped.
    ("cluster/connect.ts", "String(request)"),
];

/// The functions of the three languages that look for text.
const SEARCHES: &str = "contains starts_with ends_with strip_prefix strip_suffix split_once \
    rsplit_once split rsplit find rfind matches match_indices replace replacen eq \
    eq_ignore_ascii_case trim_start_matches trim_end_matches startswith endswith removeprefix \
    removesuffix partition rpartition index count includes startsWith endsWith indexOf lastIndexOf \
    replaceAll";

/// Those whose pattern may be the receiver, or one of several arguments.
const PATTERN_SEARCHES: &str = "match matchAll fullmatch search findall finditer sub compile \
    fnmatch fnmatchcase test exec RegExp";

/// The last word in the name of a value that holds a message.
const MESSAGE_NAMES: &str = "error err exc message msg why reason refusal cause warning";

/// Conversions after which a message is still that message.
const CONVERSIONS: &str = "as_str as_ref as_deref as_bytes to_string to_lowercase \
    unwrap_or_default clone trim args lower strip toLowerCase toString";

fn is_listed(word: &str, list: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Language {
    Rust,
    Python,
    Script,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Word,
    /// The content of a string or a regular expression.
    Literal,
    Mark,
}

#[derive(Clone, Copy)]
struct Token<'a> {
    kind: Kind,
    text: &'a str,
    /// The offset in the file.
    at: usize,
}

impl Token<'_> {
    fn is(self, list: &str) -> bool {
        self.kind != Kind::Literal && is_listed(self.text, list)
    }
}

/// Returns the length of the text before `end`.
fn length_before(text: &str, end: &str, has_escapes: bool) -> usize {
    let mut chars = text.char_indices();
    while let Some((at, char)) = chars.next() {
        if text[at..].starts_with(end) {
            return at;
        } else if char == '\\' && has_escapes {
            chars.next();
        }
    }
    text.len()
}

/// Returns the delimiters of the comment or literal at the start of `rest`, and whether it is a
/// comment.
fn delimiters(
    rest: &str,
    language: Language,
    previous: Option<&Token<'_>>,
) -> Option<(&'static str, &'static str, bool)> {
    if !matches!(rest.as_bytes(), [b'#' | b'/' | b'"' | b'\'' | b'`', ..] | [b'r', b'#', ..]) {
        return None;
    }
    let may_be_regex = previous.is_none_or(|it| it.is("( , = [ ! && || ? : return =>"));
    let is_char = rest.starts_with("'\\") || rest.chars().nth(2) == Some('\'');
    let all = [
        ("#", "\n", true, language == Language::Python),
        ("//", "\n", true, language != Language::Python),
        ("/*", "*/", true, language != Language::Python),
        ("\"\"\"", "\"\"\"", false, language == Language::Python),
        ("r#\"", "\"#", false, language == Language::Rust),
        ("\"", "\"", false, true),
        ("'", "'", false, language != Language::Rust || is_char),
        ("`", "`", false, language == Language::Script),
        ("/", "/", false, language == Language::Script && may_be_regex),
    ];
    let found = all.into_iter().find(|(start, _, _, applies)| *applies && rest.starts_with(start));
    found.map(|(start, end, is_comment, _)| (start, end, is_comment))
}

fn tokens(source: &str, language: Language) -> Vec<Token<'_>> {
    let (mut tokens, mut at) = (Vec::new(), 0);
    while let Some(first) = source[at..].chars().next() {
        let rest = &source[at..];
        let is_word = |char: char| char.is_ascii_alphanumeric() || char == '_';
        let mut length = first.len_utf8();
        if first.is_ascii_whitespace() {
            length = rest.len() - rest.trim_ascii_start().len();
            // A Python statement ends where the next one starts in the first column.
            if language == Language::Python && rest[..length].ends_with('\n') {
                tokens.push(Token { kind: Kind::Mark, text: ";", at });
            }
        } else if let Some((start, end, is_comment)) = delimiters(rest, language, tokens.last()) {
            let inner = &rest[start.len()..];
            let text = &inner[..length_before(inner, end, !is_comment && start != "r#\"")];
            tokens.extend((!is_comment).then_some(Token { kind: Kind::Literal, text, at }));
            length = start.len() + text.len() + if end == "\n" { 0 } else { end.len() };
        } else if is_word(first) {
            length = rest.find(|char| !is_word(char)).unwrap_or(rest.len());
            let is_prefix = rest[length..].starts_with(['"', '\'']) && length <= 2;
            let word = Token { kind: Kind::Word, text: &rest[..length], at };
            tokens.extend((!is_prefix).then_some(word));
        } else {
            length = match rest.as_bytes() {
                [b'=' | b'!', b'=', b'=', ..] => 3,
                [b'=' | b'!', b'=', ..] | [b'=', b'>', ..] | [b'?', b'.', ..] => 2,
                [one @ (b'&' | b'|' | b':'), other, ..] if one == other => 2,
                _ => length,
            };
            tokens.push(Token { kind: Kind::Mark, text: &rest[..length], at });
        }
        at = (at + length).min(source.len());
    }
    tokens
}

/// Returns the length of the operand at the start of `tokens`, such as `a.b(c)["d"]`.
fn operand_length<'a>(tokens: impl Iterator<Item = &'a Token<'a>>, is_reversed: bool) -> usize {
    let (opening, closing) = if is_reversed { (") ]", "( [") } else { ("( [", ") ]") };
    let (mut depth, mut length, mut follows_value) = (0, 0, false);
    for token in tokens {
        let is_value = token.kind != Kind::Mark;
        if token.is(opening) {
            depth += 1;
        } else if depth > 0 {
            depth -= usize::from(token.is(closing));
        } else if token.is("if else and or not in return")
            || !(is_value && !follows_value || token.is(". ?. :: & * !"))
        {
            break;
        }
        (length, follows_value) = (length + 1, is_value);
    }
    length
}

fn operand_before<'a>(tokens: &'a [Token<'a>]) -> &'a [Token<'a>] {
    &tokens[tokens.len() - operand_length(tokens.iter().rev(), true)..]
}

fn operand_after<'a>(tokens: &'a [Token<'a>]) -> &'a [Token<'a>] {
    &tokens[..operand_length(tokens.iter(), false)]
}

/// Returns the tokens before the first of `ends` that is outside brackets.
fn until<'a>(tokens: &'a [Token<'a>], ends: &str) -> &'a [Token<'a>] {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        let is_end = depth <= 0 && token.is(ends);
        depth += i32::from(token.is("( [ {")) - i32::from(token.is(") ] }"));
        is_end
    });
    &tokens[..end.unwrap_or(tokens.len())]
}

/// Returns whether a literal has two words in a row.
fn is_sentence(token: &Token<'_>) -> bool {
    let is_pair = |it: &[u8]| {
        it[0].is_ascii_alphabetic() && it[1] == b' ' && it[2..].iter().all(u8::is_ascii_lowercase)
    };
    token.kind == Kind::Literal && token.text.as_bytes().windows(4).any(is_pair)
}

fn is_message(operand: &[Token<'_>], names: &str) -> bool {
    let has_args = operand.iter().any(|it| it.is("args"));
    let is_skipped = |it: &Token<'_>| it.is(CONVERSIONS) || has_args && it.is("0");
    let name = operand.iter().rfind(|it| it.kind != Kind::Mark && !is_skipped(it));
    let name = name.map_or("", |it| it.text);
    name.rsplit('_').next().is_some_and(|word| is_listed(word, names))
}

fn is_constant(token: &Token<'_>) -> bool {
    let is_upper_case = |it: u8| it.is_ascii_uppercase() || it.is_ascii_digit() || it == b'_';
    token.kind == Kind::Word && token.text != "_" && token.text.bytes().all(is_upper_case)
}

/// Returns the names of the constants that contain a sentence.
fn sentence_constants<'a>(tokens: &'a [Token<'a>]) -> impl Iterator<Item = &'a str> {
    let defined = tokens.windows(3).enumerate().filter(|(at, window)| {
        matches!((window[0].text, window[2].text), ("const" | "static" | ";", ":" | "="))
            && is_constant(&window[1])
            && until(&tokens[at + 1..], ";").iter().take_while(|it| !it.is("{")).any(is_sentence)
    });
    defined.map(|(_, window)| window[1].text)
}

/// Returns whether the token at `at` matches on message text.
fn is_match(tokens: &[Token<'_>], at: usize, constants: &BTreeSet<&str>) -> bool {
    let (before, token, after) = (&tokens[..at], tokens[at], &tokens[at + 1..]);
    let is_wording =
        |it: &Token<'_>| is_sentence(it) || is_constant(it) && constants.contains(it.text);
    // An argument of another function is not part of the operand's value.
    let is_function = |it: &[Token<'_>]| {
        it[0].kind == Kind::Word && it[1].is("(") && !it[0].is("Some Ok Err RegExp compile")
    };
    let has_wording = |operand: &[Token<'_>]| {
        let end = operand.windows(2).position(is_function).unwrap_or(operand.len());
        operand[..end].iter().any(is_wording)
    };
    let has_letters = |operand: &[Token<'_>]| {
        operand.iter().any(|it| it.text.replace("\\n", "").contains(char::is_alphabetic))
    };
    let next = after.first().map_or("", |it| it.text);
    let is_call = token.kind == Kind::Word && next == "(";
    let receiver =
        || before.split_last().filter(|(dot, _)| dot.is(". ?.")).map(|it| operand_before(it.1));
    if is_call && token.is(PATTERN_SEARCHES) && (receiver().is_some() || !token.is("match")) {
        let (pattern, arguments) = (receiver().unwrap_or_default(), until(&after[1..], ")"));
        let subject = arguments.split(|it| it.is(",")).next_back().unwrap_or_default();
        has_wording(pattern)
            || has_wording(until(arguments, ","))
            || is_message(pattern, MESSAGE_NAMES)
            || is_message(subject, MESSAGE_NAMES)
    } else if is_call && token.is(SEARCHES) && receiver().is_some() {
        let (subject, wanted) = (receiver().unwrap_or_default(), until(&after[1..], ", )"));
        let is_closure = wanted.iter().any(|it| it.is("| =>"));
        let is_list = subject.first().is_some_and(|it| it.is("[") || is_constant(it));
        // As in `LIST.iter().any(|it| text.contains(it))`.
        let statement = before.rsplit(|it| it.is("; { }")).next().unwrap_or_default();
        let is_from_list = matches!(wanted, [it] if it.kind == Kind::Word)
            && statement.windows(3).any(|it| is_wording(&it[0]) && it[2].is("iter into_iter some"));
        !is_closure
            && (has_wording(wanted)
                || is_from_list
                || is_list && has_wording(subject)
                || is_message(subject, MESSAGE_NAMES) && has_letters(wanted))
    } else if matches!((token.kind, token.text), (Kind::Mark, "==" | "!=" | "===" | "!==")) {
        let (left, right) = (operand_before(before), operand_after(after));
        let is_typeof = before[..at - left.len()].last().is_some_and(|it| it.is("typeof"));
        let is_text = right.iter().any(|it| it.kind == Kind::Literal) && has_letters(right);
        has_wording(left)
            || has_wording(right)
            || is_text && !is_typeof && is_message(left, "error message")
    } else if matches!((token.kind, token.text), (Kind::Word, "in")) {
        let before = before.split_last().filter(|it| it.0.is("not")).map_or(before, |it| it.1);
        let (left, right) = (operand_before(before), operand_after(after));
        let is_loop =
            before.iter().rev().take_while(|it| !it.is("in if : ; {")).any(|it| it.is("for"));
        !is_loop && (has_wording(left) || has_wording(right) || is_message(right, MESSAGE_NAMES))
    } else if token.text == "matches" && next == "!" {
        has_wording(until(&after[2..], ") if"))
    } else {
        // A pattern of `match` or `switch`.
        is_wording(&token)
            && (after.iter().find(|it| !it.is(")")).is_some_and(|it| it.is("=> |"))
                || before.last().is_some_and(|it| it.is("case")))
    }
}

fn language_of(path: &Path) -> Option<Language> {
    match path.extension()?.to_str()? {
        "rs" => Some(Language::Rust),
        "py" => Some(Language::Python),
        "js" | "ts" => Some(Language::Script),
        _ => None,
    }
}

fn module_name(path: &Path) -> &str {
    let path = if path.ends_with("mod.rs") { path.parent().unwrap() } else { path };
    path.file_stem().unwrap().to_str().unwrap()
}

/// Returns the words in a file's imports, which name the modules whose constants it may use.
fn imported_words<'a>(tokens: &'a [Token<'a>]) -> BTreeSet<&'a str> {
    let starts = (0..tokens.len()).filter(|at| matches!(tokens[*at].text, "use" | "from"));
    let imports = starts.flat_map(|at| tokens[at..].iter().take_while(|it| it.text != ";"));
    imports.flat_map(|it| it.text.split(['/', '.'])).collect()
}

/// Returns the path, line number and line of each match outside the phrases modules.
fn matches_in(files: &[(PathBuf, String)]) -> BTreeSet<(&Path, usize, &str)> {
    let mut found = BTreeSet::new();
    for language in [Language::Rust, Language::Python, Language::Script] {
        let own = files.iter().filter(|(path, _)| language_of(path) == Some(language));
        let own: Vec<_> = own.map(|(path, text)| (path, text, tokens(text, language))).collect();
        let defined: Vec<_> = own
            .iter()
            .flat_map(|(path, _, tokens)| sentence_constants(tokens).map(move |name| (path, name)))
            .collect();
        for (path, text, tokens) in &own {
            if PHRASE_MODULES.iter().any(|module| path.ends_with(module)) {
                continue;
            }
            let imports = imported_words(tokens);
            let is_visible = |file: &Path| file == *path || imports.contains(module_name(file));
            let constants = defined.iter().filter(|it| is_visible(it.0)).map(|it| it.1).collect();
            for at in (0..tokens.len()).filter(|at| is_match(tokens, *at, &constants)) {
                let number = text[..tokens[at].at].matches('\n').count();
                found.insert((
                    path.as_path(),
                    number + 1,
                    text.lines().nth(number).unwrap().trim(),
                ));
            }
        }
    }
    found
}

/// Returns the product's source files, without their tests.
fn product_files(root: &Path) -> Vec<(PathBuf, String)> {
    let (mut paths, mut files) = (FOLDERS.map(|it| root.join(it)).to_vec(), Vec::new());
    while let Some(path) = paths.pop() {
        if path.file_stem().unwrap().to_str().unwrap().ends_with("tests") {
            continue;
        } else if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if language_of(&path).is_some() {
            let text = fs::read_to_string(&path).unwrap();
            let product = text.split("\nmod tests {").next().unwrap().to_owned();
            files.push((path.strip_prefix(root).unwrap().to_owned(), product));
        }
    }
    files
}

#[test]
fn only_the_phrases_modules_match_on_message_text() {
    let files = product_files(Path::new(env!("CARGO_MANIFEST_DIR")));
    let found = matches_in(&files);
    let covers = |(file, text): &(&str, &str), (path, _, line): &(&Path, usize, &str)| {
        path.ends_with(file) && line.contains(text)
    };
    let violations = found.iter().filter(|it| !EXCEPTIONS.iter().any(|known| covers(known, it)));
    let violations: Vec<_> = violations
        .map(|(path, number, line)| format!("{}:{number}: {line}", path.display()))
        .collect();
    assert!(
        violations.is_empty(),
        "decide by a field or a type, or use one of {PHRASE_MODULES:?}:\n  {}",
        violations.join("\n  ")
    );
    for exception in EXCEPTIONS {
        assert!(found.iter().any(|it| covers(exception, it)), "unused exception {exception:?}");
    }
}

fn count_matches(file: &str, code: &str) -> usize {
    matches_in(&[(file.into(), code.into())]).len()
}

#[test]
fn lint_detects_matching_on_message_text() {
    for (file, code) in [
        ("a.rs", r#"if text.contains("needs level") {}"#),
        ("a.rs", r#"job.error.as_deref().unwrap_or_default().starts_with("Timeout")"#),
        ("a.rs", "let rest = refusal\n    .message\n    .strip_prefix(start);"),
        ("a.rs", r#"const GONE: &str = "was lost"; fn f(it: &str) { it.ends_with(GONE); }"#),
        ("a.rs", r#"const ALL: [&str; 1] = ["was lost"]; fn f() { ALL.contains(&it); }"#),
        ("a.rs", r#"["a", "b"].iter().any(|it| past.error.contains(it))"#),
        ("a.rs", r#"const ALL: [&str; 1] = ["was lost"]; ALL.iter().any(|it| text.contains(it))"#),
        ("a.rs", r#"it.starts_with(&format!("job {id} was lost"))"#),
        ("a.rs", r#"if it.as_deref() == Some("given back") {}"#),
        ("a.rs", r#"if refusal.message != "full" {}"#),
        ("a.rs", r#"match it { Some("given back") => 1, _ => 0 }"#),
        ("a.rs", r#"matches!(it, "given back")"#),
        ("a.py", r#"if "no leader" in text: pass"#),
        ("a.py", r#"if "full" not in str(error): pass"#),
        ("a.py", r#"job["error"].startswith(("a", "b"))"#),
        ("a.py", "import re\n_GONE = 'was lost'\ndef f(it): return it.endswith(_GONE)"),
        ("a.py", r#"pattern = re.compile(r"worker \w+ was lost")"#),
        ("a.py", r#"re.search("full", error.args[0])"#),
        ("a.py", r#"any(it in reason for it in words)"#),
        ("a.py", r#"if text == f"job {id} is gone": pass"#),
        ("a.ts", "if (error.message.includes('reserve')) retry();"),
        ("a.ts", "if (/^timed out/.test(text)) retry();"),
        ("a.ts", "if (pattern.test(messageOf(error))) retry();"),
        ("a.ts", "const GONE = `was lost`; if (it?.endsWith(GONE)) retry();"),
        ("a.ts", "switch (it) { case 'no leader': retry(); }"),
        ("a.js", "if (text === 'Not found') reload();"),
    ] {
        assert_eq!(count_matches(file, code), 1, "{file}: {code}");
    }
}

#[test]
fn lint_follows_imported_string_constants() {
    let constant = ("src/b.rs".into(), r#"pub const GONE: &str = "was lost";"#.into());
    let user = ("src/a.rs".into(), "use crate::b::GONE; fn f() { it.contains(GONE); }".into());
    assert_eq!(matches_in(&[constant, user]).len(), 1);
}

#[test]
fn lint_accepts_code_that_does_not_match_on_message_text() {
    for (file, code) in [
        ("a.rs", r#"name.starts_with("log-") && TIMED_OUT.is_in(error)"#),
        ("a.rs", r#"fn f<'a>() { return Err("no such job"); } // error.contains("no such job")"#),
        ("a.rs", r#"refusal.code == Code::NotFound && error.ends_with('.')"#),
        ("a.py", "for text in ('one thing', 'another thing'): print(text)"),
        ("a.py", r#"if error.name != "NOT_FOUND": raise ValueError("no such job")"#),
        ("a.ts", "if (typeof error === 'string' || error.code === 'NOT_FOUND') log('it is gone');"),
        ("src/phrases.rs", r#"error.contains("was lost")"#),
    ] {
        assert_eq!(count_matches(file, code), 0, "{file}: {code}");
    }
}
