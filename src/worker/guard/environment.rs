//! A command's working directory and environment variables.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use clap::Args;
use rustix::param::page_size;

use crate::collections::CollectExt;
use crate::format::variable::{INHERITED_PREFIX, Variable};
use crate::worker::emptied_files::RESUMES;
use crate::worker::guard::piped_variables::{ENV_PIPED, FLAG};
use crate::worker::guard::spawn::ARGUMENT_PAGES_MAX;
use crate::worker::guard_protocol::Start;
use crate::worker::job_variables::{
    CUDA, CUDA_ORDER, HIP, is_job_specific, is_resource_grant_variable,
};
use crate::worker::proc::{
    ENV_ADDRS, ENV_ATTEMPT, ENV_CA, ENV_CERT, ENV_FENCE, ENV_GROUP, ENV_GUARD, ENV_JOB_ID,
    ENV_QUEUE, ENV_TOKEN,
};
use crate::worker::user::User;

/// The `PATH` of a clean environment.
const PATH_CLEAN: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The search path when the environment has no `PATH`, as in the C library.
const PATH_DEFAULT: &str = "/bin:/usr/bin";

/// A clean environment keeps these, so that commands stay on the worker's GPUs.
const GPU_VARIABLES: [&str; 4] = [CUDA, CUDA_ORDER, HIP, "ROCR_VISIBLE_DEVICES"];

/// Numbers GPUs as `nvidia-smi` does. By default, CUDA puts the fastest first.
const CUDA_ORDER_DEFAULT: &str = "PCI_BUS_ID";

/// The user of this process, looked up once.
static OWN_USER: LazyLock<User> = LazyLock::new(User::current);

/// This binary's path, looked up once.
static OWN_FILE: LazyLock<Option<PathBuf>> = LazyLock::new(|| env::current_exe().ok());

/// The node's options for the environment of its commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Command environment")]
pub struct CommandDefaults {
    /// Working directory for commands. With --inherit-env, the default is the node's working
    /// directory [default: the home directory of the user that runs the commands].
    #[arg(long, value_name = "DIR", env = "RAFTQ_COMMAND_DIR")]
    pub command_dir: Option<PathBuf>,

    /// Value of PATH in a clean environment. The directory of the raftq binary is appended
    /// [default: the standard system directories].
    #[arg(long, value_name = "PATH", env = "RAFTQ_COMMAND_PATH")]
    pub command_path: Option<String>,

    /// Set an environment variable for every command. If you omit the value, it is taken from the
    /// node's environment. Other users can see a value on the command line, so put secrets in the
    /// environment or the config file. Can be repeated.
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub command_env: Vec<Variable>,

    /// Give commands the node's environment and working directory. This is the default in clusters
    /// that were created with a feature level below 5.
    #[arg(long, conflicts_with = "clean_env")]
    pub inherit_env: bool,

    /// Give commands a clean environment. This is the default in new clusters.
    #[arg(long)]
    pub clean_env: bool,
}

impl CommandDefaults {
    /// Returns an error message if these options would prevent every command from starting.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if let Some(dir) = self.command_dir.as_ref().filter(|dir| !dir.is_dir()) {
            return Some(format!("--command-dir {}: no such directory", dir.display()));
        }
        let fault = self.command_env.iter().find_map(|variable| check_variable(variable).err());
        fault.map(|why| format!("--command-env: {why}"))
    }

    /// Converts the options to flags for [`Link::open`](crate::worker::guard_link::Link::open),
    /// which keeps the variables off the guard's command line.
    #[must_use]
    pub fn flags(&self) -> Vec<String> {
        let Self { command_dir, command_path, command_env, inherit_env, clean_env } = self;
        let mut flags: Vec<String> = command_env.iter().map(|it| format!("{FLAG}{it}")).collect();
        flags.extend(command_dir.iter().map(|dir| format!("--command-dir={}", dir.display())));
        flags.extend(command_path.iter().map(|path| format!("--command-path={path}")));
        flags.extend(inherit_env.then(|| "--inherit-env".into()));
        flags.extend(clean_env.then(|| "--clean-env".into()));
        flags
    }
}

/// Checks that a variable has a value, and that the kernel will accept it.
fn check_variable(variable: &Variable) -> Result<(), String> {
    let (name, bytes) = (&variable.name, variable.value_here()?.len());
    let bytes_max = (ARGUMENT_PAGES_MAX * page_size()).saturating_sub(name.len() + "=\0".len());
    if bytes > bytes_max {
        return Err(format!(
            "{name} is too long: {bytes} bytes, but the system allows {bytes_max}. Use a file"
        ));
    }
    Ok(())
}

/// The settings that a guard applies to every command.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// The nodes of the cluster, for `RAFTQ_ADDRS`.
    pub addrs: Option<String>,
    /// The CA and node certificate files. A command receives these certificates only if it runs as
    /// the node's user.
    pub certificates: Option<[PathBuf; 2]>,
    /// The user that commands run as, or `None` for the node's user.
    pub user: Option<User>,
    /// The soft limit on open files before the node raised it. Commands get this original value.
    pub open_files: Option<u64>,
    pub defaults: CommandDefaults,
}

impl Surroundings {
    /// Builds a command's environment. Job settings override node options, which override defaults.
    /// `user` is `None` if the command runs as the guard's user. `home` overrides the user's.
    pub(in crate::worker) fn environment_for(
        &self,
        start: &Start,
        user: Option<&User>,
        home: Option<&Path>,
    ) -> Environment {
        let defaults = &self.defaults;
        let is_clean = defaults.clean_env || start.clean && !defaults.inherit_env;
        let mut found =
            if is_clean { self.minimal_base_environment() } else { Environment::inherited() };
        found.inherits_descriptors = user.is_none();
        if let Some(user) = user.or_else(|| is_clean.then(|| &*OWN_USER)) {
            let home = home.unwrap_or_else(|| user.home_or_root_dir());
            found.dir = home.into();
            user.environment(home).into_iter().for_each(|(name, value)| found.set(name, value));
        }
        if let Some(dir) = &defaults.command_dir {
            found.dir.clone_from(dir);
        }
        found.dir.extend(&start.setup.chdir);
        if let Ok(dir) = std::path::absolute(&found.dir) {
            found.set("PWD", dir);
        }
        // Python buffers output to a pipe unless this is set and not empty.
        found.variables.entry("PYTHONUNBUFFERED".into()).or_insert_with(|| "1".into());
        if let (None, Some([ca, own])) = (user, &self.certificates) {
            found.set(ENV_CA, ca);
            found.set(ENV_CERT, own);
        }
        self.addrs.iter().for_each(|addrs| found.set(ENV_ADDRS, addrs));
        for variable in &defaults.command_env {
            variable.value_here().into_iter().for_each(|value| found.set(&variable.name, value));
        }
        // The worker may itself run inside a job that has a group.
        found.variables.remove(OsStr::new(ENV_GROUP));
        let order = found.variables.get(OsStr::new(CUDA_ORDER)).cloned();
        let provided = start.variables.iter().filter(|(name, _)| *name != RESUMES);
        provided.for_each(|(name, value)| found.set(name, value));
        found.set_job_variables(&start.setup.env);
        found.is_jobs_path = start.setup.env.contains_key("PATH");
        // All jobs of a worker must mean the same device by an index.
        if start.variables.contains_key(CUDA) {
            found.set(CUDA_ORDER, order.unwrap_or_else(|| CUDA_ORDER_DEFAULT.into()));
            found.variables.remove(OsStr::new(HIP));
        }
        let granted = start.variables.iter().filter(|(name, _)| is_resource_grant_variable(name));
        granted.for_each(|(name, value)| found.set(name, value));
        identity_variables(start).into_iter().for_each(|(name, value)| found.set(name, value));
        start.group.iter().for_each(|group| found.set(ENV_GROUP, group.as_str()));
        env::var_os(ENV_GUARD).into_iter().for_each(|guard| found.set(ENV_GUARD, guard));
        found
    }

    fn minimal_base_environment(&self) -> Environment {
        let mut path = OsString::from(self.defaults.command_path.as_deref().unwrap_or(PATH_CLEAN));
        // Let commands call `raftq progress` and `raftq submit`, wherever raftq is installed.
        if let Some(own) = OWN_FILE.as_deref().and_then(Path::parent)
            && env::split_paths(&path).all(|dir| dir != own)
        {
            path.extend([OsStr::new(":"), own.as_os_str()]);
        }
        let mut clean = Environment::default();
        clean.set("PATH", path);
        clean.set("SHELL", "/bin/sh");
        clean.set("LANG", "C.UTF-8");
        for name in GPU_VARIABLES {
            env::var_os(name).into_iter().for_each(|value| clean.set(name, value));
        }
        clean
    }
}

/// Returns the marks for the GPU variables among those that a job inherits from its submitter.
pub(crate) fn inherited_gpu_marker_vars(
    inherited: &BTreeMap<String, String>,
) -> Vec<(String, String)> {
    let mark =
        |name: &str| Some((format!("{INHERITED_PREFIX}{name}"), inherited.get(name)?.clone()));
    GPU_VARIABLES.into_iter().filter_map(mark).collect()
}

/// Returns the variables that identify the job and attempt.
fn identity_variables(start: &Start) -> [(&'static str, String); 4] {
    [
        (ENV_JOB_ID, start.job.to_string()),
        (ENV_ATTEMPT, start.attempt.to_string()),
        (ENV_FENCE, start.fence.to_string()),
        (ENV_QUEUE, start.queue.to_string()),
    ]
}

/// Returns whether a variable must be hidden from commands. With the service manager's variables, a
/// command could send notifications in the node's name.
pub(crate) fn is_hidden_from_commands(name: &OsStr) -> bool {
    let is_managers =
        ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"].iter().any(|it| name == *it);
    is_managers || name == ENV_PIPED || name.as_encoded_bytes().starts_with(ENV_TOKEN.as_bytes())
}

#[derive(Debug, Default)]
pub(in crate::worker) struct Environment {
    /// A relative path is resolved against the guard's working directory. An empty path means the
    /// guard's working directory.
    pub(in crate::worker) dir: PathBuf,
    pub(super) variables: BTreeMap<OsString, OsString>,
    /// Whether the command gets the descriptors that the node's launcher left open.
    pub(super) inherits_descriptors: bool,
    /// Whether the job has set `PATH`.
    pub(super) is_jobs_path: bool,
}

impl Environment {
    /// Copies this process's environment, except private variables and those of an enclosing job.
    fn inherited() -> Self {
        let kept = env::vars_os()
            .filter(|(name, _)| !is_hidden_from_commands(name) && !is_job_specific(name));
        Self { variables: kept.collect_map(), ..Self::default() }
    }

    /// Returns the search path for the program.
    pub(in crate::worker) fn search_path(&self) -> &OsStr {
        self.variables.get(OsStr::new("PATH")).map_or(OsStr::new(PATH_DEFAULT), |path| path)
    }

    /// Adds a job's variables. If the worker has chosen the GPUs, the submitter's choice is
    /// dropped, because it counts the devices of another host.
    fn set_job_variables(&mut self, env: &BTreeMap<String, String>) {
        let is_set = |name: &str| self.variables.contains_key(OsStr::new(name));
        let has_chosen = GPU_VARIABLES.into_iter().any(|name| name != CUDA_ORDER && is_set(name));
        let is_gpu_variable = |name: &str| GPU_VARIABLES.contains(&name);
        for (name, value) in env {
            let is_mark = name.strip_prefix(INHERITED_PREFIX).is_some_and(is_gpu_variable);
            let is_overruled = has_chosen
                && is_gpu_variable(name)
                && env.get(&format!("{INHERITED_PREFIX}{name}")) == Some(value);
            if !is_mark && !is_overruled {
                self.set(name, value);
            }
        }
    }

    fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.variables.insert(name.into(), value.into());
    }
}
