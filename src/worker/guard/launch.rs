//! Prepares a command's process, starts it, and classifies the errors.
//!
//! A command gets `SIGKILL` when its guard dies (prctl(2), `PR_SET_PDEATHSIG`), even if no other
//! process survives to kill the command. The command's descendants do not get this signal. A
//! process mark identifies them instead.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{CString, OsStr, c_int, c_uint};
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf, absolute};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use nix::errno::Errno;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::param::page_size;
use rustix::process::{Pid, Resource, Rlimit, getrlimit};

use crate::jobs::job::owners::AccountFault;
use crate::jobs::output_layout::Stream;
use crate::jobs::output_path;
use crate::phrases::{BAD_DIRECTORY, BAD_OUTPUT_FILE, CANNOT_START, CANNOT_SWITCH_USER};
use crate::worker::clock::Moment;
use crate::worker::emptied_files::{self, RESUMES};
use crate::worker::guard::environment::{Environment, Surroundings};
use crate::worker::guard::pipes::Pipes;
use crate::worker::guard::process_mark::AncestryMarker;
use crate::worker::guard::process_table::Shared;
use crate::worker::guard::spawn::{
    ARGUMENT_PAGES_MAX, OOM_FILE, SpawnPlan, SpawnStep, Spawned, WithoutHome,
    inherited_descriptors, signals_to_reset, spawn,
};
use crate::worker::guard::spawn_errors::{SearchContext, explain_launch_error};
use crate::worker::guard_protocol::Start;
use crate::worker::huge_pages;
use crate::worker::owner_accounts::{self, AccountError};
use crate::worker::proc;
use crate::worker::user::{Credentials, User};

/// What commands add to the worker's `oom_score_adj`, in thousandths of the host's memory. The OOM
/// killer then chooses the worker only if its usage exceeds a command's by that much.
const OOM_SCORE_INCREASE: i32 = 500;
const OOM_SCORE_MAX: i32 = 1000;

/// Maximum length of a program name quoted in an error.
const PROGRAM_BYTES_QUOTED: usize = 256;

/// Linux's limit for one argument, including its NUL (`MAX_ARG_STRLEN`: 32 pages of 4 KiB).
const ARGUMENT_BYTES_MAX: usize = 128 << 10;

/// Minimum time before the same problem with an account is logged again.
const ACCOUNT_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of such problems that are logged in that time.
const ACCOUNT_WARNINGS_MAX: usize = 256;

/// Why a command did not start.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::worker) enum LaunchError {
    /// The command is at fault, and the attempt fails.
    Command(String),
    /// This host cannot start the command now, but another host might be able to.
    Host(String),
    /// This host cannot start the commands of this owner. The cluster decides what follows.
    Account(AccountFault, String),
}

impl LaunchError {
    fn new(is_its_own: bool, text: String) -> Self {
        if is_its_own { Self::Command(text) } else { Self::Host(text) }
    }
}

/// The settings that a guard applies to every command's process.
pub(super) struct Launcher {
    surroundings: Surroundings,
    /// The guard's number, for the process mark.
    guard: u64,
    inherited: Vec<c_uint>,
    signals: Vec<c_int>,
    /// `None` if the kernel does not show the score.
    oom_score: Option<String>,
    worker_name: OnceLock<String>,
    /// When each recent problem with an account was logged.
    account_warnings: Mutex<BTreeMap<String, Moment>>,
}

/// How one command runs.
struct Identity<'a> {
    credentials: Option<&'a Credentials>,
    is_owner: bool,
    without_home: Option<WithoutHome>,
}

impl Launcher {
    /// The guard must have installed all its signal handlers before this call.
    pub(super) fn new(surroundings: Surroundings) -> io::Result<Self> {
        let score = fs::read_to_string(OsStr::from_bytes(OOM_FILE.to_bytes())).unwrap_or_default();
        // Commands do not share the protection of a negative score.
        let raise = |score: i32| (score.max(0) + OOM_SCORE_INCREASE).min(OOM_SCORE_MAX).to_string();
        Ok(Self {
            surroundings,
            guard: proc::own_guard_rlimit_marker(),
            inherited: inherited_descriptors()?,
            signals: signals_to_reset(),
            oom_score: score.trim().parse().ok().map(raise),
            worker_name: OnceLock::new(),
            account_warnings: Mutex::default(),
        })
    }

    pub(super) fn set_worker_name(&self, name: &str) {
        self.worker_name.get_or_init(|| name.into());
    }

    /// Starts a command that is in the table, and waits for its `exec`. The calling thread must
    /// outlive the command, because the parent-death signal fires when that thread exits.
    pub(super) fn launch(
        &self,
        start: &Start,
        table: &Shared,
        cgroup: Option<BorrowedFd<'_>>,
    ) -> Result<(Pid, Pipes), LaunchError> {
        let not_started = || LaunchError::Command("not started".into());
        if table.lock().kill_reason(start.fence).is_some() {
            return Err(not_started());
        }
        let Some(program) = start.argv.first() else {
            return Err(LaunchError::Command(format!("{CANNOT_START}an empty command")));
        };
        let program = truncate(program, PROGRAM_BYTES_QUOTED);
        let (owner, credentials) = self.find_owner_account(start, program)?.unzip();
        let user = owner.as_ref().or(self.surroundings.user.as_ref());
        let hidden_home = owner.as_ref().and_then(User::home_if_hidden);
        let found = self.surroundings.environment_for(start, user, hidden_home);
        let cannot_start = |error: &io::Error| {
            let reason =
                describe_launch_error_with_advice(error, &start.argv, &found, user.is_some());
            format!("{CANNOT_START}'{program}': {reason}")
        };
        let credentials =
            credentials.map(Ok).or_else(|| user.map(User::reload_credentials)).transpose();
        let spawned = credentials.and_then(|credentials| {
            let without_home = hidden_home.map(|home| self.plan_without_home(start, user, home));
            let identity = Identity {
                credentials: credentials.as_ref(),
                is_owner: owner.is_some(),
                without_home: without_home.transpose()?,
            };
            self.spawn(start, &found, &identity, table, cgroup)
        });
        let (Spawned { pid, failure }, mut pipes) = match spawned {
            Ok(spawned) => spawned.ok_or_else(not_started)?,
            Err(error) => {
                // Invalid or oversized arguments are the job's fault. Any other error means that
                // this host is short of resources.
                let is_its_own = matches!(
                    error.kind(),
                    io::ErrorKind::ArgumentListTooLong | io::ErrorKind::InvalidInput
                );
                return Err(LaunchError::new(is_its_own, cannot_start(&error)));
            }
        };
        table.lock().record_pid(start.fence, pid);
        let Some((step, errno)) = failure else { return Ok((pid, pipes)) };
        // The child is still exiting. Wait for it without the lock.
        proc::await_exit(pid);
        if let Err(error) = table.lock().kill_group_and_reap(start.fence, pid) {
            log::warn!("cannot wait for a command that did not start: {error}");
        }
        let error = io::Error::from(errno);
        // A fault of one account must not pause the worker for everybody.
        if let (SpawnStep::SwitchUser | SpawnStep::LinkKeyrings, Some(owner)) = (step, &owner) {
            return Err(self.owner_error(program, &owner.to_string(), switch_error(step, &error)));
        }
        let mut text = if step == SpawnStep::Chdir {
            let folder = working_dir(&found).display().to_string();
            let folder = truncate(&folder, PROGRAM_BYTES_QUOTED);
            format!(
                "{CANNOT_START}'{program}{BAD_DIRECTORY}{folder}: {error}. The directory must \
                 exist on every node that may run the job"
            )
        } else if matches!(step, SpawnStep::OpenStdout | SpawnStep::OpenStderr) {
            let [stdout, stderr] = output_paths(start).unwrap_or_default();
            let (name, path) =
                if step == SpawnStep::OpenStdout { ("stdout", stdout) } else { ("stderr", stderr) };
            let path = working_dir(&found).join(path.unwrap_or_default()).display().to_string();
            format!(
                "{CANNOT_START}'{program}{BAD_OUTPUT_FILE}{name} to {}: {error}. The command's \
                 user must be able to create the file on every node that may run the job",
                truncate(&path, PROGRAM_BYTES_QUOTED)
            )
        } else if step == SpawnStep::SwitchUser {
            format!("{CANNOT_SWITCH_USER}: {error}. Check the node's privileges")
        } else if step == SpawnStep::JoinKeyring {
            format!(
                "{CANNOT_START}a session keyring: {error}. Check root's quota in /proc/key-users"
            )
        } else {
            cannot_start(&error)
        };
        // The attempt has no log, but it may have emptied a file.
        pipes.read(|_, log| {
            text.extend(emptied_files::leading_file_emptied_notices(log).flat_map(|it| ["; ", it]))
        });
        let is_its_own =
            !matches!(step, SpawnStep::Setup | SpawnStep::JoinKeyring | SpawnStep::SwitchUser);
        Err(LaunchError::new(is_its_own && !is_transient_exec_error(errno.raw_os_error()), text))
    }

    /// Creates the process and its output pipes. Returns `None` if the command was killed during
    /// the preparations, which can be slow.
    fn spawn(
        &self,
        start: &Start,
        found: &Environment,
        identity: &Identity<'_>,
        table: &Shared,
        cgroup: Option<BorrowedFd<'_>>,
    ) -> io::Result<Option<(Spawned, Pipes)>> {
        // The kernel may report a missing program first, but this error is the more useful one.
        if start.argv.iter().any(|word| word.len() >= ARGUMENT_PAGES_MAX * page_size()) {
            return Err(Errno::E2BIG.into());
        }
        let argv = start.argv.iter().map(|word| c_string(word.as_bytes()));
        let argv = argv.collect::<io::Result<Vec<_>>>()?;
        let env = variables_for_exec(found)?;
        let dir = c_string(found.dir.as_os_str().as_bytes())?;
        let [stdout_path, stderr_path] = output_paths(start)?;
        let notices = [(Stream::Stdout, &stdout_path), (Stream::Stderr, &stderr_path)];
        let notices = notices.map(|(stream, path)| {
            let path = path.as_deref().filter(|_| start.variables.contains_key(RESUMES))?;
            Some(emptied_files::file_emptied_notice(stream, truncate(path, PROGRAM_BYTES_QUOTED)))
        });
        let [stdout_path, stderr_path] =
            [stdout_path, stderr_path].map(|it| it.map(c_string).transpose());
        let (stdout_path, stderr_path) = (stdout_path?, stderr_path?);
        // Without a mark, a process is identified by its environment.
        let mut limits = vec![AncestryMarker { guard: self.guard, fence: start.fence }.to_rlimit()];
        limits.extend(self.surroundings.open_files.map(open_files_limit));
        // The write ends are dropped on return, so that the pipes can reach EOF.
        let (pipes, stdout, stderr) = Pipes::open()?;
        let stdin = start
            .setup
            .stdin
            .as_deref()
            .map_or_else(|| File::open("/dev/null"), create_stdin_memfd)?;
        let plan = SpawnPlan {
            argv: &argv,
            env: &env,
            path: found.search_path().as_bytes(),
            dir: &dir,
            stdio: [stdin.as_fd(), stdout.as_fd(), stderr.as_fd()],
            output_paths: [stdout_path.as_deref(), stderr_path.as_deref()],
            emptied_notices: notices.each_ref().map(Option::as_deref),
            inherited: &self.inherited,
            keeps_inherited: found.inherits_descriptors,
            signals: &self.signals,
            limits: &limits,
            oom_score: self.oom_score.as_deref(),
            cgroup,
            user: identity.credentials,
            has_own_keyring: identity.is_owner,
            without_home: identity.without_home.as_ref(),
        };
        if let Some(user) = identity.credentials.filter(|_| start.owner_group.is_some()) {
            table.lock().record_account(start.fence, user.uid.as_raw());
        }
        let Some(slot) = table.lock().pid_slot_unless_killed(start.fence) else { return Ok(None) };
        Ok(Some((huge_pages::with_original_thp_setting(|| spawn(&plan, &slot))?, pipes)))
    }

    /// Prepares for the case that a user cannot reach `home` either.
    fn plan_without_home(
        &self,
        start: &Start,
        user: Option<&User>,
        home: &Path,
    ) -> io::Result<WithoutHome> {
        let found = self.surroundings.environment_for(start, user, Some(Path::new("/")));
        Ok(WithoutHome {
            home: c_string(home.as_os_str().as_bytes())?,
            dir: c_string(found.dir.as_os_str().as_bytes())?,
            env: variables_for_exec(&found)?,
        })
    }

    /// Returns the owner's account if the command must run in it.
    fn find_owner_account(
        &self,
        start: &Start,
        program: &str,
    ) -> Result<Option<(User, Credentials)>, LaunchError> {
        let (Some(owner), Some(group)) = (&start.owner, &start.owner_group) else {
            return Ok(None);
        };
        let account = owner_accounts::find_account(owner.as_str(), group);
        account.map(Some).map_err(|error| self.owner_error(program, owner.as_str(), error))
    }

    /// Logs why a command cannot run as its owner, and returns the job's error.
    fn owner_error(&self, program: &str, owner: &str, error: AccountError) -> LaunchError {
        let worker = self.worker_name.get().map_or("", String::as_str);
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let why = format!("{owner:?}: {} (worker {worker} on {})", error.why, host.trim());
        let now = Moment::now();
        let mut warned = self.account_warnings.lock().unwrap_or_else(PoisonError::into_inner);
        warned.retain(|_, at| now.since(*at) < ACCOUNT_WARNING_INTERVAL);
        if warned.len() < ACCOUNT_WARNINGS_MAX && !warned.contains_key(&why) {
            log::warn!("cannot run commands as their owner {why}");
            warned.insert(why.clone(), now);
        }
        let text = format!("{CANNOT_START}'{program}' as its owner {why}");
        match error.fault {
            Some(fault) => LaunchError::Account(fault, text),
            None => LaunchError::Command(text),
        }
    }
}

/// Describes why a child could not become its owner.
fn switch_error(step: SpawnStep, error: &io::Error) -> AccountError {
    AccountError::missing(if step == SpawnStep::LinkKeyrings {
        format!("cannot link the account's keyrings: {error}. Check /proc/key-users")
    } else {
        format!("{error}. In a user namespace, map the account and its groups")
    })
}

fn variables_for_exec(found: &Environment) -> io::Result<Vec<CString>> {
    let all = found.variables.iter();
    all.map(|(name, value)| c_string([name.as_bytes(), value.as_bytes()].join(&b'='))).collect()
}

/// Returns the files for the attempt's stdout and stderr.
fn output_paths(start: &Start) -> io::Result<[Option<String>; 2]> {
    let fill = |path: Option<&str>| {
        let filled =
            path.map(|path| output_path::expand_placeholders(path, start.job, start.attempt));
        filled.transpose().map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))
    };
    Ok([fill(start.setup.stdout_path.as_deref())?, fill(start.setup.stderr_path.as_deref())?])
}

fn c_string(bytes: impl Into<Vec<u8>>) -> io::Result<CString> {
    CString::new(bytes).map_err(|_nul| {
        io::Error::new(io::ErrorKind::InvalidInput, "nul byte found in provided data")
    })
}

/// Returns a soft limit on open files. Some programs iterate over all possible descriptors, and
/// some cannot use descriptors above 1,024.
fn open_files_limit(files: u64) -> (Resource, Rlimit) {
    (Resource::Nofile, Rlimit { current: Some(files), ..getrlimit(Resource::Nofile) })
}

/// Creates an in-memory file for a command's stdin. Unlike a pipe, the file needs no writer.
fn create_stdin_memfd(bytes: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("raftq-stdin", MemfdFlags::CLOEXEC)?);
    file.write_all(bytes)?;
    file.rewind()?;
    Ok(file)
}

/// Returns whether an `exec` error is temporary or specific to this host. Such an error comes from
/// a resource limit, or from a program file that is open for writing.
fn is_transient_exec_error(number: i32) -> bool {
    let passing = [Errno::EAGAIN, Errno::ENOMEM, Errno::EMFILE, Errno::ENFILE, Errno::ETXTBSY];
    passing.contains(&Errno::from_raw(number))
}

/// Describes a launch error, with advice if the cause can be found.
fn describe_launch_error_with_advice(
    error: &io::Error,
    argv: &[String],
    found: &Environment,
    runs_as_other_user: bool,
) -> String {
    let place = SearchContext {
        folder: &working_dir(found),
        path: found.search_path(),
        is_jobs_path: found.is_jobs_path,
        runs_as_other_user,
    };
    match explain_launch_error(error, argv, place) {
        Some(why) => format!("{error}: {why}"),
        None => describe_launch_error(error, argv),
    }
}

fn working_dir(found: &Environment) -> PathBuf {
    absolute(&found.dir).or_else(|_empty| env::current_dir()).unwrap_or_default()
}

/// Describes a launch error. If the arguments are too large, describes the exceeded limit.
fn describe_launch_error(error: &io::Error, argv: &[String]) -> String {
    if error.kind() != io::ErrorKind::ArgumentListTooLong {
        return error.to_string();
    }
    let longest = argv.iter().enumerate().max_by_key(|(_, word)| word.len());
    match longest {
        Some((place, word)) if word.len() >= ARGUMENT_BYTES_MAX => {
            let (bytes, most) = (word.len(), ARGUMENT_BYTES_MAX - 1);
            format!(
                "argument {place} is too long: {bytes} bytes, but the system allows {most} at most"
            )
        }
        Some(_) | None => {
            let bytes: usize = argv.iter().map(|word| word.len() + 1).sum();
            format!(
                "its arguments ({bytes} bytes) and the environment together exceed the system's \
                 limit, which is a quarter of the stack size (see `ulimit -s`)"
            )
        }
    }
}

/// Truncates text at a character boundary.
pub(super) fn truncate(text: &str, bytes_max: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes_max)).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate("aé", 2), "a");
        assert_eq!(truncate("aé", 3), "aé");
    }
}
