//! The node of `raftq dev`, which runs as a child process.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, io};

use rustix::process::{Pid, Signal, WaitStatus};
use socket2::{Domain, Socket, Type};

use crate::cli::dev::children::{Children, Event, POLL_INTERVAL, send_signal};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Failure, narrate};
use crate::client::http::one_request;

/// Small segments make the start quick, and a short grace period makes the stop quick.
const FLAGS: [&str; 7] = ["--id", "1", "--segment", "1MiB", "--grace", "2s", "--end-with-stdin"];

/// The module `membership` warns whenever kept data starts on another port.
const LOG_DEFAULT: &str = "warn,raftq::node::membership=error";

/// Time limit for one readiness check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the node may take to stop. It is killed after that.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// A node on the loopback address. It also exits if this process is killed.
pub(super) struct LocalNode {
    addr: String,
    /// `None` once the node has been reaped. Holds the node's stdin open.
    process: Option<Child>,
    _reservation: Socket,
}

impl LocalNode {
    pub(super) fn start(raftq: &Path, data: &Path, port: u16) -> Result<Self, Failure> {
        let (reservation, addr) = reserve_port(port).map_err(|error| {
            Failure::other(format!("cannot listen on 127.0.0.1:{port}: {error}"))
                .hint("Choose another port with --port N, or a free one with --port 0")
        })?;
        if let Some(parent) = data.parent() {
            fs::create_dir_all(parent).map_err(|error| Failure::at_path(parent, error))?;
        }
        let process = Command::new(raftq)
            .args(["node", "--listen", &addr, "--peers", &format!("1={addr}")])
            .args(FLAGS)
            .arg("--trust-socket-owner")
            .arg("--data")
            .arg(Path::new(".").join(data))
            .env("RUST_LOG", env::var_os("RUST_LOG").unwrap_or_else(|| LOG_DEFAULT.into()))
            .env_remove("RAFTQ_REQUIRE_TOKEN")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // Ctrl-C must not stop the node while the command still needs it.
            .process_group(0)
            .spawn()
            .map_err(|error| Failure::other(format!("cannot start the node: {error}")))?;
        Ok(Self { addr, process: Some(process), _reservation: reservation })
    }

    pub(super) fn addr(&self) -> &str {
        &self.addr
    }

    pub(super) fn pid(&self) -> Option<Pid> {
        self.process.as_ref().map(Pid::from_child)
    }

    /// Fails if the child that has exited is the node.
    pub(super) fn fail_if_node_exited(
        &mut self,
        pid: Pid,
        status: WaitStatus,
    ) -> Result<(), Failure> {
        if Some(pid) != self.pid() {
            return Ok(());
        }
        self.process = None;
        Err(Failure::other(match status.terminating_signal() {
            Some(signal) => format!("the node was killed by signal {signal}"),
            None => format!("the node exited with code {}", status.exit_status().unwrap_or(1)),
        }))
    }

    /// Waits until the node accepts requests. Returns the signal that interrupted the wait, if any.
    pub(super) fn wait_until_ready(
        &mut self,
        children: &mut Children,
        timeout: Duration,
    ) -> Result<Option<Signal>, Failure> {
        let deadline = Deadline::after(Some(timeout));
        while !deadline.has_passed() {
            match children.next_event(Deadline::after(Some(POLL_INTERVAL))) {
                Some(Event::Exited(pid, status)) => self.fail_if_node_exited(pid, status)?,
                Some(Event::Signalled { signal, .. }) => return Ok(Some(signal)),
                None if self.is_ready() => return Ok(None),
                None => {}
            }
        }
        Err(Failure::other(format!("the node was not ready within {timeout:?}"))
            .hint("Set RUST_LOG=info to see its progress, or raise --timeout"))
    }

    fn is_ready(&self) -> bool {
        matches!(one_request::ask(&self.addr, "/readyz", None, None, CHECK_TIMEOUT), Ok((200, _)))
    }

    /// Stops the node gracefully. A further signal makes the node stop immediately.
    pub(super) fn stop(self, children: &mut Children) {
        let Some(node) = self.pid() else { return };
        let deadline = Deadline::after(Some(STOP_TIMEOUT));
        send_signal(node, Signal::TERM);
        while let Some(event) = children.next_event(deadline) {
            match event {
                Event::Exited(pid, _) if pid == node => return,
                Event::Exited(..) => {}
                Event::Signalled { .. } => send_signal(node, Signal::TERM),
            }
        }
        narrate(&format!("raftq: killing the node, which did not stop within {STOP_TIMEOUT:?}"));
        send_signal(node, Signal::KILL);
    }
}

/// Binds a port without listening on it. The node can still bind the port, because both sockets
/// have `SO_REUSEADDR`, but the kernel does not choose it for any other socket.
fn reserve_port(port: u16) -> io::Result<(Socket, String)> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
    let addr = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
    Ok((socket, addr.to_string()))
}
