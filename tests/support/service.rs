//! Config files, processes and a fake service manager, for tests of raftq as a service.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::harness::{WAIT_TIMEOUT, scratch, until};
use crate::support::binary::raftq_binary;

/// A minimal valid config file.
pub const NODE: &str = "id = 1\nlisten = '127.0.0.1:1'\npeers = ['1=127.0.0.1:1']\ndata = 'dätä'\n";

/// A directory with the config file `f.toml`.
pub struct Folder(pub PathBuf);

impl Folder {
    pub fn with(config: impl AsRef<[u8]>) -> Self {
        let dir = scratch("service");
        fs::write(dir.join("f.toml"), config).unwrap();
        Self(dir)
    }

    pub fn raftq(&self, line: &str) -> Command {
        let mut command = Command::new(raftq_binary());
        command.args(line.split(' ')).current_dir(&self.0);
        command.env("XDG_CONFIG_HOME", &self.0).env_remove("RAFTQ_ADDRS");
        command
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

/// A process that is killed on drop.
pub struct Running(pub Child);

impl Running {
    pub fn start(command: &mut Command) -> Self {
        Self(command.stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

/// The socket of a service manager.
pub struct Manager {
    pub socket: UnixDatagram,
    pub name: String,
}

impl Manager {
    pub fn new() -> Self {
        let name = format!("raftq-manager-{}", fastrand::u64(..));
        let socket =
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        Self { socket, name: format!("@{name}") }
    }

    pub fn start(&self, node: &mut Command) -> Running {
        Running::start(node.env("NOTIFY_SOCKET", &self.name).env("WATCHDOG_USEC", "400000"))
    }

    pub fn next(&self) -> String {
        let mut bytes = [0; 4096];
        let count = self.socket.recv(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }

    pub fn wait_for_message(&self, start: &str) -> String {
        until(start, || Some(self.next()).filter(|message| message.starts_with(start)))
    }
}

/// Asserts the exit code. Returns stdout if the code is 0, and stderr otherwise.
pub fn assert_exit(code: i32, command: &mut Command) -> String {
    let done = command.output().unwrap();
    assert_eq!(done.status.code(), Some(code), "{command:?}: {done:?}");
    String::from_utf8(if code == 0 { done.stdout } else { done.stderr }).unwrap()
}

/// A process whose standard error goes to a file.
pub struct Logged {
    pub process: Running,
    log: PathBuf,
}

impl Logged {
    pub fn start(command: &mut Command, dir: &Path) -> Self {
        let log = dir.join("stderr.log");
        let file = fs::File::create(&log).unwrap();
        Self { process: Running(command.env_remove("RUST_LOG").stderr(file).spawn().unwrap()), log }
    }

    pub fn text(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub fn wait_for(&mut self, words: &str) {
        until(words, || {
            let has_ended = self.process.0.try_wait().unwrap().is_some();
            let is_logged = self.text().contains(words);
            assert!(is_logged || !has_ended, "it ended without {words:?}: {}", self.text());
            is_logged.then_some(())
        });
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }

    pub fn wait_exit(&mut self) -> ExitStatus {
        until("the exit", || self.process.0.try_wait().unwrap())
    }
}
