//! Runs a program of the host that a worker consults at startup, such as `nvidia-smi`.

use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use crate::worker::clock::Moment;

/// NVIDIA's driver initializes each idle GPU first, which takes seconds.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the program's stdout, which must fit into a pipe.
pub(super) fn run_for_stdout(program: &str, args: &[&str]) -> io::Result<String> {
    let mut command = Command::new(program);
    command.args(args).env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).stdout(Stdio::piped());
    let (mut child, deadline) = (command.spawn()?, Moment::now().after(TIMEOUT));
    while child.try_wait()?.is_none() {
        if Moment::now() >= deadline {
            // Do not wait for it, because it may be stuck in a driver.
            child.kill()?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        sleep(POLL_INTERVAL);
    }
    let mut text = String::new();
    child.stdout.take().map(|mut stdout| stdout.read_to_string(&mut text)).transpose()?;
    Ok(text)
}
