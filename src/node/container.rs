//! Recognizes a worker that is the main process of a container, and checks its health.
//!
//! A worker has no port. It answers `raftq health` on an abstract socket instead, which only the
//! processes of its container look for.

use std::convert::Infallible;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{self, SocketAddr};
use std::time::Duration;
use std::{fs, io};

use async_std::future::timeout;
use async_std::os::unix::net::{UnixListener, UnixStream};
use futures::future::RemoteHandle;
use futures::{AsyncReadExt, AsyncWriteExt, FutureExt};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use rustix::process::getppid;

use crate::tasks::{self, Probe};

/// The response of a healthy worker.
const HEALTHY: &[u8; 3] = b"ok\n";

/// The pause after each health check, so that checks cannot keep a worker busy.
const CHECK_PAUSE: Duration = Duration::from_millis(10);

/// Returns whether process 1 is an init that was started to run this process, such as raftq's own
/// or `docker run --init`. Its command line then ends with this process's arguments.
pub(crate) fn is_container_main_process() -> bool {
    let own = read_proc_cmdline("self");
    getppid().is_some_and(|parent| parent.is_init())
        && own
            .split_first()
            .is_some_and(|(_, own)| !own.is_empty() && read_proc_cmdline("1").ends_with(own))
}

fn read_proc_cmdline(process: &str) -> Vec<Vec<u8>> {
    let line = fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    line.split_inclusive(|byte| *byte == 0).map(<[u8]>::to_vec).collect()
}

/// The containers of a pod share abstract sockets, so the name includes the PID namespace.
fn health_socket_name() -> io::Result<String> {
    Ok(format!("raftq-worker-health-{}", fs::metadata("/proc/self/ns/pid")?.ino()))
}

/// Answers health checks until the handle is dropped.
pub(crate) fn start_health_server(probe: Probe) -> io::Result<RemoteHandle<Infallible>> {
    let address = SocketAddr::from_abstract_name(health_socket_name()?)?;
    let listener = net::UnixListener::bind_addr(&address)?.into();
    let (run, task) = serve_health_checks(listener, probe).remote_handle();
    tasks::spawn(run);
    Ok(task)
}

async fn serve_health_checks(listener: UnixListener, probe: Probe) -> Infallible {
    loop {
        if let Ok((mut caller, _)) = listener.accept().await {
            probe().await;
            let _caller_has_left = caller.write_all(HEALTHY).await.is_err();
        }
        tasks::sleep(CHECK_PAUSE).await;
    }
}

/// Checks the worker that is the main process of this container. Returns `None` if there is none.
pub(crate) fn probe_worker_health(patience: Duration) -> Option<Result<(), String>> {
    if !read_proc_cmdline("1").iter().any(|word| word == b"worker\0") {
        return None;
    }
    let address = SocketAddrUnix::new_abstract_name(health_socket_name().ok()?.as_bytes()).ok()?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None).ok()?;
    match connect(&socket, &address) {
        Ok(()) => {}
        Err(Errno::CONNREFUSED) => return None,
        Err(error) => return Some(Err(format!("cannot connect: {error}"))),
    }
    let (mut stream, mut response) = (UnixStream::from(net::UnixStream::from(socket)), [0; 3]);
    let read = tasks::block_on(timeout(patience, stream.read_exact(&mut response)));
    Some(match read {
        Ok(Ok(())) if response == *HEALTHY => Ok(()),
        Ok(_) => Err("it closed the connection".into()),
        Err(_late) => Err("no response in time".into()),
    })
}
