//! Sends `--command-env` to the guard as the first frame on its pipe. The values may be secret, and
//! every user of a host can read a process's arguments.

use std::env;
use std::io::{self, Read};
use std::process::Command;

use crate::format::variable::Variable;
use crate::worker::guard_protocol::read_frame;

/// Set in the guard's environment if a frame of variables precedes the orders.
pub(super) const ENV_PIPED: &str = "RAFTQ_GUARD_PIPED";

/// The prefix of the arguments that are sent through the pipe.
pub(super) const FLAG: &str = "--command-env=";

/// Adds all arguments except `--command-env` to the guard's command line. Returns the frame that
/// the caller must send first, if any.
pub(in crate::worker) fn add_args_and_split_off_variables<'a>(
    arguments: &'a [String],
    guard: &mut Command,
) -> Option<Vec<&'a str>> {
    guard.args(arguments.iter().filter(|word| !word.starts_with(FLAG)));
    let variables: Vec<_> = arguments.iter().filter_map(|word| word.strip_prefix(FLAG)).collect();
    if variables.is_empty() {
        return None;
    }
    guard.env(ENV_PIPED, "1");
    Some(variables)
}

/// Reads the variables in the guard, before its first order.
pub(super) fn read_variables(orders: &mut impl Read) -> io::Result<Vec<Variable>> {
    if env::var_os(ENV_PIPED).is_none() {
        return Ok(Vec::new());
    }
    // After end of file no order can follow, so no command starts without its variables.
    let variables: Vec<String> = read_frame(orders)?.unwrap_or_default();
    variables.iter().map(|text| text.parse().map_err(io::Error::other)).collect()
}
