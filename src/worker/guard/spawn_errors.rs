//! Explains why a program did not start and suggests a fix, because one errno can have many causes.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::Read;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{env, io};

use nix::errno::Errno;
use rustix::fs::OFlags;

use crate::format::display::quote;

/// Number of bytes examined at the start of a program file, as in the kernel.
const HEAD_BYTES: u64 = 256;

/// Maximum length of a word quoted in advice.
const QUOTED_BYTES_MAX: usize = 256;

/// The magic number of a native executable.
const ELF: &[u8] = b"\x7fELF";

/// Some editors write these bytes at the start of UTF-8 text.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The errors that mean "not found". Using a whole shell command line as the program name can cause
/// `ENAMETOOLONG`.
const NOT_FOUND_ERRORS: [Errno; 3] = [Errno::ENOENT, Errno::ENOTDIR, Errno::ENAMETOOLONG];

/// The locations to search for a command's program.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchContext<'a> {
    /// The base for relative names such as `./fit`.
    pub(super) folder: &'a Path,
    /// The search path for bare names.
    pub(super) path: &'a OsStr,
    /// `path` is a variable of the job, so it must stay out of the error, which all readers get.
    pub(super) is_jobs_path: bool,
    /// Commands run as another user. The advice must not reveal files that this user cannot see.
    pub(super) runs_as_other_user: bool,
}

/// Returns the likely cause of a launch error, if it can be determined.
pub(super) fn explain_launch_error(
    error: &io::Error,
    argv: &[String],
    place: SearchContext<'_>,
) -> Option<String> {
    let program = argv.first()?;
    let errno = Errno::from_raw(error.raw_os_error()?);
    if place.runs_as_other_user {
        return missing_program_hint(program, argv).filter(|_| NOT_FOUND_ERRORS.contains(&errno));
    }
    let found = place.find_program(program);
    let name = match &found {
        Some(file) if !place.is_jobs_path || program.contains('/') => file.to_string_lossy(),
        Some(_) | None => program.into(),
    };
    let name = quote_word(&name);
    match (errno, found) {
        // The file exists, so its interpreter or loader is missing.
        (Errno::ENOENT, Some(file)) => explain_missing_interpreter(&file, &name),
        (errno, None) if NOT_FOUND_ERRORS.contains(&errno) => Some(
            missing_program_hint(program, argv).unwrap_or_else(|| place.not_found_message(program)),
        ),
        (Errno::ENOEXEC, Some(file)) => Some(explain_exec_format_error(&file)),
        (Errno::EACCES, Some(file)) => explain_permission_denied(&file, &name),
        _ => None,
    }
}

impl SearchContext<'_> {
    fn find_program(self, program: &str) -> Option<PathBuf> {
        if program.contains('/') {
            let file = self.folder.join(program);
            return file.exists().then_some(file);
        }
        let files =
            env::split_paths(self.path).map(|folder| self.folder.join(folder).join(program));
        files.filter(|_| !program.is_empty()).find(|file| file.is_file())
    }

    /// Describes where a program was searched for.
    fn not_found_message(self, program: &str) -> String {
        match program.contains('/') {
            true if program.starts_with('/') => "there is no such file on this host".into(),
            true => format!("the path is relative to {}", self.folder.display()),
            false if self.is_jobs_path => "not found in PATH, which the job sets".into(),
            false => format!("not found in PATH: {}", self.path.to_string_lossy()),
        }
    }
}

/// Guesses what the user meant when the named program does not exist.
fn missing_program_hint(program: &str, argv: &[String]) -> Option<String> {
    if program.ends_with('\r') {
        return Some("its name ends with a carriage return (a Windows line ending)".into());
    }
    if argv.len() == 1 && program.trim().contains(char::is_whitespace) {
        return Some(format!("to run a shell command line, use: sh -c {}", quote_word(program)));
    }
    let (name, _) = program.split_once('=')?;
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    (!name.is_empty() && name.bytes().all(is_name))
        .then(|| format!("to set a variable, use: env {} ...", quote_word(program)))
}

/// Explains `ENOENT` for an existing file: its `#!` interpreter or its loader is missing.
fn explain_missing_interpreter(file: &Path, name: &str) -> Option<String> {
    let head = read_head(file)?;
    if head.starts_with(ELF) {
        return Some("it was built for another system: its dynamic loader is not installed".into());
    }
    let line = head.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let line = String::from_utf8_lossy(line);
    let interpreter = line.split_whitespace().next()?;
    if line.ends_with('\r') {
        return Some(format!(
            "its first line ends with a carriage return (a Windows line ending); fix it with: \
             sed -i 's/\\r$//' {name}"
        ));
    }
    Some(format!("its interpreter {interpreter} does not exist"))
}

/// Explains `ENOEXEC`.
fn explain_exec_format_error(file: &Path) -> String {
    match read_head(file) {
        Some(head) if head.is_empty() => "the file is empty".into(),
        Some(head) if head.starts_with(ELF) => "it was built for another architecture".into(),
        Some(head) if head.starts_with(BYTE_ORDER_MARK) => {
            "it starts with a byte order mark: save it without one".into()
        }
        _ => "its first line must name an interpreter, such as #!/bin/sh".into(),
    }
}

/// Explains `EACCES`.
fn explain_permission_denied(file: &Path, name: &str) -> Option<String> {
    let known = fs::metadata(file).ok()?;
    if known.is_dir() {
        return Some("it is a directory".into());
    }
    let is_marked = known.permissions().mode() & 0o111 != 0;
    (!is_marked).then(|| format!("it is not executable: chmod +x {name}"))
}

/// Reads the start of a regular file. Returns no bytes for a pipe or device, because reading could
/// block.
fn read_head(file: &Path) -> Option<Vec<u8>> {
    let no_wait = i32::try_from(OFlags::NONBLOCK.bits()).ok()?;
    let file = OpenOptions::new().read(true).custom_flags(no_wait).open(file).ok()?;
    let mut head = Vec::new();
    if file.metadata().ok()?.is_file() {
        file.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    }
    Some(head)
}

/// Shell-quotes a word. A long word is replaced with `'...'`, because running a truncated command
/// could be harmful.
fn quote_word(word: &str) -> String {
    if word.len() <= QUOTED_BYTES_MAX { quote(word) } else { "'...'".into() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    struct Folder(PathBuf);

    impl Folder {
        fn new(name: &str) -> Self {
            let folder = env::temp_dir().join(format!("raftq-{name}-{}", std::process::id()));
            fs::create_dir_all(&folder).unwrap();
            Self(folder)
        }

        fn file(&self, name: &str, text: &[u8], mode: u32) {
            let file = self.0.join(name);
            fs::write(&file, text).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        }

        /// Runs a command in this directory, and returns the explanation of its failure.
        fn explain_failure(&self, words: &[&str]) -> String {
            let argv: Vec<String> = words.iter().map(ToString::to_string).collect();
            let mut command = std::process::Command::new(words[0]);
            command.args(&words[1..]).current_dir(&self.0);
            let mut error = command.output().unwrap_err();
            // A child that another test forks keeps a new file open for writing until its `exec`.
            for _ in 0..2000 {
                if error.kind() != io::ErrorKind::ExecutableFileBusy {
                    break;
                }
                std::thread::sleep(Duration::from_millis(10));
                error = command.output().unwrap_err();
            }
            let path = OsStr::new("/bin:/usr/bin");
            let place = SearchContext {
                folder: &self.0,
                path,
                is_jobs_path: false,
                runs_as_other_user: false,
            };
            explain_launch_error(&error, &argv, place).unwrap_or_default()
        }
    }

    impl Drop for Folder {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).ok();
        }
    }

    #[test]
    fn advice_does_not_reveal_a_jobs_own_path() {
        let folder = Folder::new("private-path");
        folder.file("unmarked", b"#!/bin/sh\n", 0o644);
        let (path, root) = (folder.0.as_os_str(), Path::new("/"));
        let place =
            SearchContext { folder: root, path, is_jobs_path: true, runs_as_other_user: false };
        let error = io::Error::from_raw_os_error(Errno::EACCES as i32);
        let advice = explain_launch_error(&error, &["unmarked".into()], place);
        assert_eq!(advice.unwrap(), "it is not executable: chmod +x unmarked");
    }

    #[test]
    fn spawn_errors_suggest_a_fix() {
        let folder = Folder::new("unstarted");
        folder.file("windows.sh", b"#!/bin/sh\r\necho hello\r\n", 0o755);
        folder.file("strange.sh", b"#!/usr/bin/no-such-shell -e\n", 0o755);
        folder.file("unmarked.sh", b"#!/bin/sh\n", 0o644);
        folder.file("empty", b"", 0o755);
        folder.file("marked.sh", b"\xef\xbb\xbf#!/bin/sh\n", 0o755);
        let long = "rm -r old ".repeat(30);
        folder.file(
            "foreign",
            b"\x7fELF\x02\x01\x01 of another machine, and longer than that",
            0o755,
        );
        let here = folder.0.display();
        for (words, expected) in [
            (
                &["echo one && echo two"][..],
                "to run a shell command line, use: sh -c 'echo one && echo two'".into(),
            ),
            (
                &["it's one line"],
                r#"to run a shell command line, use: sh -c 'it'\''s one line'"#.into(),
            ),
            (
                &["GREETING=x ./run.sh"],
                "to run a shell command line, use: sh -c 'GREETING=x ./run.sh'".into(),
            ),
            (&[&long], "to run a shell command line, use: sh -c '...'".into()),
            (&["./marked.sh"], "it starts with a byte order mark: save it without one".into()),
            (&["GREETING=x", "sh"], "to set a variable, use: env GREETING=x ...".into()),
            (&["true\r"], "its name ends with a carriage return (a Windows line ending)".into()),
            (&["./missing.sh"], format!("the path is relative to {here}")),
            (&["no-such-program"], "not found in PATH: /bin:/usr/bin".into()),
            (&["/no/such/program"], "there is no such file on this host".into()),
            (&["./strange.sh"], "its interpreter /usr/bin/no-such-shell does not exist".into()),
            (
                &["./windows.sh"],
                format!(
                    "its first line ends with a carriage return (a Windows line ending); fix it \
                     with: sed -i 's/\\r$//' {here}/./windows.sh"
                ),
            ),
            (&["./unmarked.sh"], format!("it is not executable: chmod +x {here}/./unmarked.sh")),
            (&["./empty"], "the file is empty".into()),
            (&["./foreign"], "it was built for another architecture".into()),
            (&["./"], "it is a directory".into()),
        ] {
            assert_eq!(folder.explain_failure(words), expected, "{words:?}");
        }
    }
}
