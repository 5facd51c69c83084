//! Starts a process with one `clone` and one `execve`.
//!
//! `posix_spawn` cannot set a parent-death signal or a limit, and a `pre_exec` hook makes the
//! standard library copy the guard's page tables. This module does what `posix_spawn` does in glibc
//! and musl: the child runs in the guard's memory, on its own stack, while the calling thread is
//! suspended (clone(2), `CLONE_VM | CLONE_VFORK`).
//!
//! The guard's other threads keep running, so the code in the child follows these rules:
//!
//! - It makes only direct system calls. It does not allocate, lock, log, panic or recurse.
//! - It writes only to its stack, to the [`Report`], and to the suspended thread's `errno`.
//! - It runs no signal handler. Signals stay blocked until the handlers are reset.
//!
//! A child that switches users gets a copy of the memory instead. Otherwise an unprivileged process
//! would share memory with the guard, and the kernel would mark the guard as not dumpable.

#![expect(unsafe_code, reason = "no safe interface sets up a child between `vfork` and `exec`")]

use std::convert::Infallible;
use std::ffi::{CStr, CString, c_char, c_int, c_long, c_uint, c_void};
use std::fs::File;
use std::mem::{self, MaybeUninit};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicI32, AtomicU8, Ordering};
use std::{fs, io, ptr};

use nix::libc;
use rustix::fs::{FileType, Mode, OFlags, fchown, open, stat};
use rustix::io::{Errno, write};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, chdir, getpid, getppid, getuid, set_parent_process_death_signal,
    setpgid, setrlimit,
};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_thread_groups, set_thread_res_gid,
    set_thread_res_uid,
};

use crate::worker::user::Credentials;

/// Size of the child's stack. The child needs one path buffer and a few small frames.
const STACK_BYTES: usize = 32 << 10;

/// Linux's limit for a path, including its NUL.
const PATH_BYTES_MAX: usize = libc::PATH_MAX as usize;

/// Linux's limit for one argument or variable, including its NUL (`MAX_ARG_STRLEN`).
pub(super) const ARGUMENT_PAGES_MAX: usize = 32;

/// The child's exit code on failure. The guard ignores it.
const EXIT_FAILED: c_int = 127;

pub(super) const OOM_FILE: &CStr = c"/proc/self/oom_score_adj";

/// Everything that the child needs, prepared in advance because the child cannot allocate.
pub(super) struct SpawnPlan<'a> {
    pub(super) argv: &'a [CString],
    /// The variables, each as `NAME=VALUE`.
    pub(super) env: &'a [CString],
    /// The directories to search for a program name without a slash, separated by colons.
    pub(super) path: &'a [u8],
    /// The working directory. An empty path means the guard's directory.
    pub(super) dir: &'a CStr,
    /// stdin, stdout and stderr. All must be above 2.
    pub(super) stdio: [BorrowedFd<'a>; 3],
    /// The files that replace stdout and stderr, relative to `dir`.
    pub(super) output_paths: [Option<&'a CStr>; 2],
    /// For each of those files, the line for the log if the file had content.
    pub(super) emptied_notices: [Option<&'a str>; 2],
    /// The result of [`inherited_descriptors`].
    pub(super) inherited: &'a [c_uint],
    /// Whether those descriptors stay open.
    pub(super) keeps_inherited: bool,
    /// The result of [`signals_to_reset`].
    pub(super) signals: &'a [c_int],
    /// A limit that cannot be set is skipped.
    pub(super) limits: &'a [(Resource, Rlimit)],
    /// The new `oom_score_adj` in decimal. A failure to set it is ignored.
    pub(super) oom_score: Option<&'a str>,
    /// The `cgroup.procs` file of the cgroup that the child joins.
    pub(super) cgroup: Option<BorrowedFd<'a>>,
    pub(super) user: Option<&'a Credentials>,
    /// Whether `user` gets a new session keyring in place of the guard's, if the guard has one.
    pub(super) has_own_keyring: bool,
    pub(super) without_home: Option<&'a WithoutHome>,
}

/// Replaces a plan's directory and variables if the user finds no directory at `home`.
pub(super) struct WithoutHome {
    pub(super) home: CString,
    pub(super) dir: CString,
    pub(super) env: Vec<CString>,
}

/// The step at which a child failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum SpawnStep {
    /// Setting up the process group, the descriptors or the parent-death signal.
    Setup,
    JoinKeyring,
    SwitchUser,
    LinkKeyrings,
    Chdir,
    OpenStdout,
    OpenStderr,
    Exec,
}

/// A child process, which the caller must reap.
pub(super) struct Spawned {
    pub(super) pid: Pid,
    /// Why the child exited without executing the program.
    pub(super) failure: Option<(SpawnStep, Errno)>,
}

/// The end of a child, with its usage and that of the descendants that it has reaped.
pub(in crate::worker) struct Reaped {
    pub(super) status: ExitStatus,
    pub(super) cpu_ms: u64,
    /// The peak of the largest single process.
    pub(super) resident_bytes_max: u64,
    /// The faults that needed no disk.
    pub(super) page_faults: u64,
}

/// Waits for a child with wait4(2), which neither rustix nor nix offers.
pub(super) fn reap(child: Pid) -> Result<Reaped, Errno> {
    let mut status = 0;
    // SAFETY: `rusage` has only integer fields, so zeroes are a valid value.
    let mut usage: libc::rusage = unsafe { mem::zeroed() };
    // SAFETY: both pointers refer to variables that outlive the call.
    if unsafe { libc::wait4(child.as_raw_pid(), &raw mut status, 0, &raw mut usage) } < 0 {
        return Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::CHILD));
    }
    let micros =
        |time: libc::timeval| i128::from(time.tv_sec) * 1_000_000 + i128::from(time.tv_usec);
    let cpu_ms = (micros(usage.ru_utime) + micros(usage.ru_stime)) / 1000;
    Ok(Reaped {
        status: ExitStatus::from_raw(status),
        cpu_ms: cpu_ms.try_into().unwrap_or_default(),
        resident_bytes_max: u64::try_from(usage.ru_maxrss).unwrap_or_default().saturating_mul(1024),
        page_faults: u64::try_from(usage.ru_minflt).unwrap_or_default(),
    })
}

/// The requests `_IO(0xb7, 2)` and `_IO(0xb7, 4)` of ioctl_ns(2).
const NS_GET_PARENT: c_long = 0xb702;
const NS_GET_OWNER_UID: c_long = 0xb704;

/// Returns the uid that created a user namespace.
pub(super) fn namespace_owner(namespace: &File) -> Option<u32> {
    let (fd, mut uid): (_, libc::uid_t) = (namespace.as_raw_fd(), 0);
    // SAFETY: The request writes one `uid_t`, and `uid` outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_ioctl, fd, NS_GET_OWNER_UID, &raw mut uid) };
    (result == 0).then_some(uid)
}

pub(super) fn parent_namespace(namespace: &File) -> Option<File> {
    // SAFETY: The request has no argument.
    let result = unsafe { libc::syscall(libc::SYS_ioctl, namespace.as_raw_fd(), NS_GET_PARENT) };
    let fd = c_int::try_from(result).ok().filter(|fd| *fd >= 0)?;
    // SAFETY: The descriptor is new, so nothing else owns it.
    Some(unsafe { File::from_raw_fd(fd) })
}

/// Receives a child's pid from the kernel before the child runs. Other threads can then kill a
/// child that hangs before its `exec`, for example on an unreachable file server.
#[derive(Debug, Default)]
pub(super) struct PidSlot(AtomicI32);

impl PidSlot {
    pub(super) fn get(&self) -> Option<Pid> {
        Pid::from_raw(self.0.load(Ordering::Relaxed))
    }

    #[cfg(test)]
    pub(super) fn set(&self, pid: Pid) {
        self.0.store(pid.as_raw_pid(), Ordering::Relaxed);
    }
}

/// The child's failure. All zeros mean that the child has not failed.
#[derive(Default)]
struct Report {
    step: AtomicU8,
    errno: AtomicI32,
}

impl Report {
    fn store_failure(&self, step: SpawnStep, errno: Errno) {
        self.step.store(step as u8, Ordering::Relaxed);
        self.errno.store(errno.raw_os_error(), Ordering::Release);
    }

    fn failed_step_and_errno(&self) -> Option<(SpawnStep, Errno)> {
        let errno = Some(self.errno.load(Ordering::Acquire)).filter(|errno| *errno != 0)?;
        let number = self.step.load(Ordering::Relaxed);
        let steps = [
            SpawnStep::JoinKeyring,
            SpawnStep::SwitchUser,
            SpawnStep::LinkKeyrings,
            SpawnStep::Chdir,
            SpawnStep::OpenStdout,
            SpawnStep::OpenStderr,
            SpawnStep::Exec,
        ];
        let step = steps.into_iter().find(|step| *step as u8 == number);
        Some((step.unwrap_or(SpawnStep::Setup), Errno::from_raw_os_error(errno)))
    }
}

/// A [`Report`] in a shared mapping, for a child that has its own copy of all other memory.
struct SharedReport(*mut c_void);

impl SharedReport {
    fn new() -> io::Result<Self> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_SHARED | libc::MAP_ANONYMOUS;
        // SAFETY: A new anonymous mapping at an address of the kernel's choice aliases nothing.
        let page =
            unsafe { libc::mmap(ptr::null_mut(), size_of::<Report>(), access, flags, -1, 0) };
        if page == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(Self(page)) }
    }

    fn report(&self) -> &Report {
        // SAFETY: The page is aligned and lives as long as `self`. Zeros are a valid `Report`.
        unsafe { &*self.0.cast() }
    }
}

impl Drop for SharedReport {
    fn drop(&mut self) {
        // SAFETY: `new` made this mapping, and no reference to it outlives `self`.
        unsafe { libc::munmap(self.0, size_of::<Report>()) };
    }
}

/// Returns the descriptors above 2 that survive an `exec`, in ascending order. The guard inherited
/// them from the node's launcher.
pub(super) fn inherited_descriptors() -> io::Result<Vec<c_uint>> {
    let mut inherited = Vec::new();
    for entry in fs::read_dir("/proc/self/fd")? {
        let number = entry?.file_name().to_str().and_then(|name| name.parse::<c_int>().ok());
        // SAFETY: `F_GETFD` only reads a flag, and fails if the descriptor is closed.
        let survives = |fd: &c_int| *fd > 2 && unsafe { libc::fcntl(*fd, libc::F_GETFD) } == 0;
        inherited.extend(number.filter(survives).map(c_int::cast_unsigned));
    }
    inherited.sort_unstable();
    Ok(inherited)
}

/// Undoes two settings that survive `exec`. A blocked `SIGTERM` would never stop this process, and
/// an ignored `SIGCHLD` would discard the exit status of its children (wait(2)).
///
/// Call this before starting a thread, because each thread has its own mask.
pub(crate) fn reset_inherited_signals() {
    if signal_disposition(libc::SIGCHLD) == Some(libc::SIG_IGN) {
        set_default_action(libc::SIGCHLD);
    }
    // SAFETY: Zeros are a valid `sigset_t`, and on Linux they are the empty set.
    set_signal_mask(&unsafe { mem::zeroed() });
}

/// Returns the signals that may be handled or ignored, which a child resets to their default
/// actions. The process must not install a handler after this call.
pub(super) fn signals_to_reset() -> Vec<c_int> {
    (1..=libc::SIGRTMAX())
        .filter(|signal| signal_disposition(*signal) != Some(libc::SIG_DFL))
        .collect()
}

/// Returns `None` for a signal that the C library reserves for itself.
fn signal_disposition(signal: c_int) -> Option<libc::sighandler_t> {
    // SAFETY: Zeros are a valid `sigaction`, and the call writes only to `action`.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        (libc::sigaction(signal, ptr::null(), &raw mut action) == 0).then_some(action.sa_sigaction)
    }
}

/// Bypasses the C library, which rejects its reserved signals. For `SIGABRT`, musl and glibc 2.41
/// also take a lock in the guard's memory, and a killed child would never release it.
fn set_default_action(signal: c_int) {
    let set_bytes = c_long::from((libc::SIGRTMAX() + 1) / 8);
    // SAFETY: The kernel only reads `action`. Its own `sigaction` is no larger than the C
    // library's, and zeros mean `SIG_DFL` in both.
    unsafe {
        let action: libc::sigaction = mem::zeroed();
        let old = ptr::null_mut::<c_void>();
        libc::syscall(libc::SYS_rt_sigaction, signal, &raw const action, old, set_bytes);
    }
}

/// Starts a process in a new process group, and blocks until it has executed its program or exited.
/// The process gets `SIGKILL` when the calling thread exits.
///
/// An error means that no process was created.
pub(super) fn spawn(plan: &SpawnPlan<'_>, slot: &PidSlot) -> io::Result<Spawned> {
    assert!(plan.stdio.iter().all(|fd| fd.as_raw_fd() > 2), "`dup2` would overwrite a source");
    let pointers = |words: &[CString]| -> Vec<_> {
        words.iter().map(|word| word.as_ptr()).chain([ptr::null()]).collect()
    };
    let (argv, env) = (pointers(plan.argv), pointers(plan.env));
    let env_without_home = plan.without_home.map(|it| pointers(&it.env)).unwrap_or_default();
    let (local, shared) = (Report::default(), plan.user.map(|_| SharedReport::new()).transpose()?);
    let report = shared.as_ref().map_or(&local, SharedReport::report);
    let memory = if shared.is_some() { 0 } else { libc::CLONE_VM };
    let flags = memory | libc::CLONE_VFORK | libc::CLONE_PARENT_SETTID | libc::SIGCHLD;
    let mut stack = MaybeUninit::<Stack>::uninit();
    let top = stack.as_mut_ptr().wrapping_add(1).cast();
    let guard = getpid();
    let mask = block_signals();
    let child = Child {
        plan,
        argv: &argv,
        env: &env,
        env_without_home: &env_without_home,
        report,
        guard,
        mask,
    };
    let argument = ptr::from_ref(&child).cast_mut().cast();
    // SAFETY: `CLONE_VFORK` suspends this thread until the child has executed a program or exited.
    // `stack`, `child` and everything that `child` borrows therefore outlive the child's use of
    // them. Only the child uses `stack`. The child follows the rules at the top of this file. The
    // kernel stores the pid in `slot` with one aligned write.
    let pid = unsafe { libc::clone(child_main, top, flags, argument, slot.0.as_ptr()) };
    let error = io::Error::last_os_error();
    set_signal_mask(&mask);
    let pid = Pid::from_raw(pid.max(0)).ok_or(error)?;
    Ok(Spawned { pid, failure: report.failed_step_and_errno() })
}

/// The child's stack, which grows down from the end.
#[repr(C, align(16))]
struct Stack([u8; STACK_BYTES]);

/// The child's view of the suspended thread's data.
struct Child<'a> {
    plan: &'a SpawnPlan<'a>,
    /// Pointers to the strings of `plan.argv` and `plan.env`, each followed by a null pointer.
    argv: &'a [*const c_char],
    env: &'a [*const c_char],
    /// The same for `plan.without_home`.
    env_without_home: &'a [*const c_char],
    report: &'a Report,
    guard: Pid,
    /// The signal mask from before all signals were blocked.
    mask: libc::sigset_t,
}

/// The child's entry point. After a return, `clone` exits the child without running exit handlers.
extern "C" fn child_main(argument: *mut c_void) -> c_int {
    // SAFETY: `spawn` passes a `Child` that stays valid and unchanged while the child runs.
    let child = unsafe { &*argument.cast::<Child<'_>>() };
    let Err((step, errno)) = child.set_up_and_exec();
    child.report.store_failure(step, errno);
    EXIT_FAILED
}

impl Child<'_> {
    fn set_up_and_exec(&self) -> Result<Infallible, (SpawnStep, Errno)> {
        self.set_up().map_err(|errno| (SpawnStep::Setup, errno))?;
        // Switch users after the setup, which needs the node's privileges.
        if let Some(user) = self.plan.user {
            let has_joined = self.plan.has_own_keyring
                && replace_session_keyring(user)
                    .map_err(|errno| (SpawnStep::JoinKeyring, errno))?;
            switch_user(user).map_err(|errno| (SpawnStep::SwitchUser, errno))?;
            // The worker's own keyring must never get these links.
            if has_joined {
                link_user_keyrings().map_err(|errno| (SpawnStep::LinkKeyrings, errno))?;
            }
            // Switching users clears the parent-death signal.
            self.die_with_guard().map_err(|errno| (SpawnStep::Setup, errno))?;
        }
        // The remaining steps can hang on a file system, so let signals through.
        set_signal_mask(&self.mask);
        // Change directory after switching users, so that the new user's permissions apply.
        let is_dir = |path| stat(path).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_dir());
        let (dir, env) = match self.plan.without_home.filter(|it| !is_dir(it.home.as_c_str())) {
            Some(without) => (without.dir.as_c_str(), self.env_without_home),
            None => (self.plan.dir, self.env),
        };
        if !dir.is_empty() {
            chdir(dir).map_err(|errno| (SpawnStep::Chdir, errno))?;
        }
        let [stdout, stderr] = self.plan.output_paths;
        let [stdout_notice, stderr_notice] = self.plan.emptied_notices;
        if let Some(path) = stdout {
            let file = open_output_file(path, stdout_notice);
            file.and_then(dup2_stdout).map_err(|errno| (SpawnStep::OpenStdout, errno))?;
        }
        if let Some(path) = stderr {
            let file = open_output_file(path, stderr_notice);
            file.and_then(dup2_stderr).map_err(|errno| (SpawnStep::OpenStderr, errno))?;
        }
        Err((SpawnStep::Exec, self.search_and_exec(env)))
    }

    fn set_up(&self) -> Result<(), Errno> {
        self.die_with_guard()?;
        setpgid(None, None)?;
        let [stdin, stdout, stderr] = self.plan.stdio;
        dup2_stdin(stdin)?;
        dup2_stdout(stdout)?;
        dup2_stderr(stderr)?;
        if let Some(cgroup) = self.plan.cgroup {
            write(cgroup, b"0")?;
        }
        self.close_descriptors();
        self.plan.signals.iter().copied().for_each(set_default_action);
        // The kernel copies this score to all processes that share memory, except after `vfork`.
        if let Some(score) = self.plan.oom_score
            && let Ok(file) = open(OOM_FILE, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())
        {
            let _unraised = write(&file, score.as_bytes());
        }
        for (resource, limit) in self.plan.limits {
            let _unchanged = setrlimit(*resource, *limit);
        }
        Ok(())
    }

    /// Requests `SIGKILL` on the guard's death. Fails if the guard died before the request.
    fn die_with_guard(&self) -> Result<(), Errno> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() == Some(self.guard) { Ok(()) } else { Err(Errno::SRCH) }
    }

    /// Closes the guard's descriptors, so that a child that hangs does not keep the pipes of the
    /// node and of other commands open. Before Linux 5.9 this fails, and `exec` closes them.
    fn close_descriptors(&self) {
        let mut inherited = self.plan.inherited;
        if !self.plan.keeps_inherited {
            // `exec` would not close these, so do not rely on `close_range`.
            for fd in mem::take(&mut inherited) {
                // SAFETY: The child has its own descriptor table, and does not use this descriptor.
                unsafe { libc::syscall(libc::SYS_close, *fd) };
            }
        }
        let mut first: c_uint = 3;
        for kept in inherited.iter().copied().chain([c_uint::MAX]) {
            if first < kept {
                // SAFETY: The child has its own descriptor table, and never again uses a descriptor
                // above 2 that it got from the guard.
                unsafe { libc::syscall(libc::SYS_close_range, first, kept - 1, 0) };
            }
            first = kept.saturating_add(1);
        }
    }

    /// Executes the program, searching for it as `posix_spawnp` does. Unlike `execvp`, this never
    /// passes a file to a shell. Returns only on failure.
    fn search_and_exec(&self, env: &[*const c_char]) -> Errno {
        let Some(program) = self.plan.argv.first() else { return Errno::NOENT };
        if program.is_empty() || program.as_bytes().contains(&b'/') {
            return self.exec(program, env);
        }
        let elsewhere = [Errno::NOENT, Errno::NOTDIR, Errno::NODEV, Errno::STALE, Errno::TIMEDOUT];
        let (mut buffer, mut last) = ([0; PATH_BYTES_MAX], Errno::NOENT);
        for dir in self.plan.path.split(|byte| *byte == b':') {
            let file = join_path(&mut buffer, dir, program);
            let errno = file.map_or(Errno::NAMETOOLONG, |file| self.exec(file, env));
            if errno == Errno::ACCESS {
                // Keep searching, but report this error in preference to `ENOENT`.
                last = errno;
            } else if !elsewhere.contains(&errno) {
                return errno;
            }
        }
        last
    }

    fn exec(&self, file: &CStr, env: &[*const c_char]) -> Errno {
        // SAFETY: Both arrays end with a null pointer, and their strings live as long as `plan`.
        unsafe { libc::execve(file.as_ptr(), self.argv.as_ptr(), env.as_ptr()) };
        Errno::from_raw_os_error(nix::errno::Errno::last_raw())
    }
}

/// Creates or empties a file. Appending lets both streams share one file. If the file had content,
/// `notice` goes to stderr, which is still the guard's pipe.
fn open_output_file(path: &CStr, notice: Option<&str>) -> Result<OwnedFd, Errno> {
    let notice = notice.filter(|_| {
        stat(path).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file() && it.st_size > 0)
    });
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::APPEND;
    let file = open(path, flags | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::from_raw_mode(0o666))?;
    if let Some(notice) = notice {
        write(rustix::stdio::stderr(), notice.as_bytes())?;
    }
    Ok(file)
}

/// Switches permanently to a user, which requires root. The C library's wrappers cannot be used,
/// because they would signal the guard's threads and wait for them.
fn switch_user(user: &Credentials) -> Result<(), Errno> {
    let Credentials { uid, gid, ref groups } = *user;
    // Only the owner of a pipe can open it as `/dev/stdout`.
    for output in [rustix::stdio::stdout(), rustix::stdio::stderr()] {
        fchown(output, Some(uid), Some(gid))?;
    }
    set_thread_groups(groups)?;
    set_thread_res_gid(gid, gid, gid)?;
    set_thread_res_uid(uid, uid, uid)?;
    // The switch keeps the inheritable set, and all sets under `SECBIT_NO_SETUID_FIXUP`. Emptying
    // these three also empties the ambient set (capabilities(7)).
    let none = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })
}

/// Joins a new session keyring if the process has inherited one. Returns whether it did.
///
/// A process without one falls back to the user-session keyring of its real uid (keyrings(7)). It
/// must keep that, because only a keyring's owner may replace it, as `keyctl new_session` does.
fn replace_session_keyring(user: &Credentials) -> Result<bool, Errno> {
    let find = |keyring| keyctl(libc::KEYCTL_GET_KEYRING_ID, keyring, 0).ok().flatten();
    let own_uid = getuid();
    let is_users = set_thread_res_uid(user.uid, None, None).is_ok()
        && find(libc::KEY_SPEC_SESSION_KEYRING)
            .is_some_and(|it| Some(it) == find(libc::KEY_SPEC_USER_SESSION_KEYRING));
    if is_users {
        return Ok(false);
    }
    // Root creates the keyring, because a user's quota would allow only 200 commands.
    set_thread_res_uid(own_uid, None, None)?;
    Ok(keyctl(libc::KEYCTL_JOIN_SESSION_KEYRING, 0, 0)?.is_some())
}

/// Lets the process find its user's keys, as it could without a session keyring.
fn link_user_keyrings() -> Result<(), Errno> {
    for keyring in [libc::KEY_SPEC_USER_KEYRING, libc::KEY_SPEC_USER_SESSION_KEYRING] {
        match keyctl(libc::KEYCTL_LINK, keyring, libc::KEY_SPEC_SESSION_KEYRING) {
            // The user has revoked the keyring, or let it expire. It offers no keys either way.
            Ok(_) | Err(Errno::KEYREVOKED | Errno::KEYEXPIRED | Errno::NOKEY) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

/// Calls keyctl(2). Returns `None` if the call is forbidden, as in most containers, or missing.
fn keyctl(operation: u32, first: i32, second: i32) -> Result<Option<c_long>, Errno> {
    let [operation, first, second] = [operation.cast_signed(), first, second].map(c_long::from);
    // SAFETY: The callers pass only numbers and null pointers.
    let result = unsafe { libc::syscall(libc::SYS_keyctl, operation, first, second) };
    if result >= 0 {
        return Ok(Some(result));
    }
    let errno = Errno::from_raw_os_error(nix::errno::Errno::last_raw());
    if [Errno::PERM, Errno::ACCESS, Errno::NOSYS].contains(&errno) { Ok(None) } else { Err(errno) }
}

/// Writes `dir/name` to `buffer`, or only `name` if `dir` is empty. Returns `None` if the path does
/// not fit.
fn join_path<'a>(buffer: &'a mut [u8], dir: &[u8], name: &CStr) -> Option<&'a CStr> {
    let slash: &[u8] = if dir.is_empty() || dir.ends_with(b"/") { b"" } else { b"/" };
    let mut rest = &mut *buffer;
    for part in [dir, slash, name.to_bytes_with_nul()] {
        rest.split_off_mut(..part.len())?.copy_from_slice(part);
    }
    CStr::from_bytes_until_nul(buffer).ok()
}

/// Blocks all signals in this thread, and returns the previous mask.
fn block_signals() -> libc::sigset_t {
    // SAFETY: Zeros are a valid `sigset_t`, and the calls write only to these two sets.
    unsafe {
        let (mut all, mut before) = (mem::zeroed(), mem::zeroed());
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
        before
    }
}

fn set_signal_mask(mask: &libc::sigset_t) {
    // SAFETY: The call only reads `mask`.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, mask, ptr::null_mut()) };
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use rustix::process::{WaitOptions, waitpid};

    use super::*;

    fn spawn_failure_for(program: &str, path: &str, dir: &CStr) -> Option<(SpawnStep, Errno)> {
        let (null, slot) = (File::open("/dev/null").unwrap(), PidSlot::default());
        let plan = SpawnPlan {
            argv: &[CString::new(program).unwrap()],
            env: &[],
            path: path.as_bytes(),
            dir,
            stdio: [null.as_fd(); 3],
            output_paths: [None; 2],
            emptied_notices: [None; 2],
            inherited: &[],
            keeps_inherited: false,
            signals: &signals_to_reset(),
            limits: &[],
            oom_score: None,
            cgroup: None,
            user: None,
            has_own_keyring: false,
            without_home: None,
        };
        let Spawned { pid, failure } = spawn(&plan, &slot).unwrap();
        assert_eq!(slot.get(), Some(pid));
        waitpid(Some(pid), WaitOptions::empty()).unwrap();
        failure
    }

    #[test]
    fn path_search_matches_libc() {
        let long = "x/".repeat(PATH_BYTES_MAX / 2);
        for (program, path, errno) in [
            ("sh", "/no/such/dir:/etc/passwd:/bin/", None),
            ("sh", "/no/such/dir:", None),
            ("sh", &long, Some(Errno::NAMETOOLONG)),
            ("", "/bin", Some(Errno::NOENT)),
            ("no-such-program", "/bin", Some(Errno::NOENT)),
            ("passwd", "/etc:/no/such/dir", Some(Errno::ACCESS)),
            ("/etc/passwd/x", "/bin", Some(Errno::NOTDIR)),
            ("/etc", "/bin", Some(Errno::ACCESS)),
        ] {
            let expected = errno.map(|errno| (SpawnStep::Exec, errno));
            assert_eq!(spawn_failure_for(program, path, c"/bin"), expected, "{program} in {path}");
        }
        assert_eq!(
            spawn_failure_for("sh", "/bin", c"/no/such/dir"),
            Some((SpawnStep::Chdir, Errno::NOENT))
        );
    }
}
