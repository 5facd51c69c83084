//! `--here`: gives a job the caller's directory and variables, except for likely secrets.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;
use std::sync::Arc;

use clap::{Arg, ArgAction};

use crate::cli::submit::{SubmitArgs, secrets};
use crate::cli::support::exit::{Failure, narrate};
use crate::format::job_options::JobOptions;
use crate::jobs::options::variable_fault;
use crate::worker::guard::environment::{inherited_gpu_marker_vars, is_hidden_from_commands};

pub(super) const FLAG: &str = "here";

/// These variables describe the calling process or its host. The last two are encoded copies of
/// other variables, including secret ones.
const LOCAL_NAMES: [&str; 4] = ["_", "HOSTNAME", "DIRENV_DIFF", "__MISE_DIFF"];

/// The settings of this client or of an enclosing job, and the exported functions of bash.
const LOCAL_PREFIXES: [&str; 2] = ["RAFTQ_", "BASH_FUNC_"];

pub(super) fn here_flag_definition() -> Arg {
    Arg::new(FLAG).long(FLAG).action(ArgAction::SetTrue).conflicts_with("payload").help(
        "Run the command in your current directory, with your environment variables. Likely \
         secrets are left out and named; pass one with --env NAME",
    )
}

/// Returns the arguments of `submit`, with the caller's directory and variables if `is_wanted`.
pub(in crate::cli) fn apply_here_flag(
    is_wanted: bool,
    args: &SubmitArgs,
) -> Result<SubmitArgs, Failure> {
    let mut args = args.clone();
    if is_wanted {
        inherit_caller_dir_and_env(&mut args.options)?;
    }
    Ok(args)
}

/// Adds the caller's directory and variables, and names on stderr the variables that it leaves out.
pub(in crate::cli) fn inherit_caller_dir_and_env(options: &mut JobOptions) -> Result<(), Failure> {
    let dir = env::current_dir().ok().and_then(|dir| dir.into_os_string().into_string().ok());
    if dir.is_none() && options.chdir.is_none() {
        return Err(Failure::usage(
            "the current directory no longer exists or its path is not UTF-8: use --chdir",
        ));
    }
    let is_given = |name: &str| options.env.iter().flatten().any(|given| given.name == name);
    // An empty value means the same as none, and replaces the worker's default.
    let mut kept = BTreeMap::from([("LANG".to_owned(), String::new())]);
    let mut invalid = Vec::new();
    for (name, value) in env::vars_os().filter(|(name, _)| !is_hidden_from_commands(name)) {
        let name = name.to_string_lossy().into_owned();
        let is_local = LOCAL_NAMES.contains(&name.as_str())
            || LOCAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if is_local {
            continue;
        }
        match value.into_string().ok().filter(|value| variable_fault(&name, value).is_none()) {
            None => invalid.extend((!is_given(&name)).then_some(name)),
            // The worker sets `PWD` too, but without the symbolic links that led here.
            Some(value)
                if name == "PWD" && !is_command_working_dir(&value, dir.as_deref(), options) => {}
            Some(value) => drop(kept.insert(name, value)),
        }
    }
    let secrets = secrets::variables_to_exclude(&kept, &invalid, is_given);
    kept.retain(|name, _| !secrets.contains(name) && !is_given(name));
    kept.extend(inherited_gpu_marker_vars(&kept));
    if !secrets.is_empty() {
        narrate(&format!(
            "raftq: left out as likely secrets: {}. To pass one anyway, use --env NAME",
            Vec::from_iter(secrets).join(", ")
        ));
    }
    if !invalid.is_empty() {
        narrate(&format!("raftq: left out for an invalid name or value: {}", invalid.join(", ")));
    }
    (options.inherited_dir, options.inherited_env) = (dir, Some(Arc::new(kept)));
    Ok(())
}

/// Returns whether `path` is the directory in which the command will run.
fn is_command_working_dir(path: &str, current: Option<&str>, options: &JobOptions) -> bool {
    options.chdir.is_none() && Path::new(path).canonicalize().is_ok_and(|it| it.to_str() == current)
}
