//! A node's startup warnings and reported settings.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use crate::support::binary::raftq_binary;
use crate::support::local_auth::prove;
use crate::support::ports::free_addr;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A single-node cluster. Dropping it kills the process and removes its directory.
struct Node {
    child: Child,
    dir: PathBuf,
    log: Receiver<String>,
}

impl Node {
    fn start(name: &str, listen: &str, own: &str) -> Self {
        let dir = std::env::temp_dir().join(format!("raftq-{name}-{}", std::process::id()));
        let mut child = Command::new(raftq_binary())
            .args(["node", "--id", "1", "--listen", listen, "--peers", &format!("1={own}")])
            .args(["--slots", "0", "--data"])
            .arg(&dir)
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (tell, log) = channel();
        let read = move || {
            stderr.lines().map_while(Result::ok).for_each(|line| {
                tell.send(line).ok();
            });
        };
        std::thread::Builder::new().name("log".into()).spawn(read).unwrap();
        Self { child, dir, log }
    }

    /// Returns the log up to the "listens on" line.
    fn startup_log(&self) -> String {
        let mut words = String::new();
        loop {
            let line = self.log.recv_timeout(WAIT_TIMEOUT).unwrap();
            words.push_str(&line);
            words.push('\n');
            if line.contains("node 1 listens on") {
                return words;
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        std::fs::remove_dir_all(&self.dir).ok();
    }
}

#[test]
fn listen_address_that_differs_from_the_peers_entry_warns() {
    let (listen, own) = (free_addr(), free_addr());
    let log = Node::start("elsewhere", &listen, &own).startup_log();
    let warning = log.lines().find(|line| line.contains("WARN")).unwrap_or_default();
    for word in [listen.as_str(), &own, "--listen", "--peers", "NAT"] {
        assert!(warning.contains(word), "{word:?} is missing: {log}");
    }
}

#[test]
fn node_starts_without_warnings_and_config_lists_each_setting_once() {
    let addr = free_addr();
    let node = Node::start("settings", &addr, &addr);
    let log = node.startup_log();
    assert!(!log.contains("WARN"), "{log}");
    let mut stream = TcpStream::connect(&addr).unwrap();
    let _proof = prove(&stream);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(b"config\nquit\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let keys: Vec<&str> =
        text.lines().filter_map(|line| line.split_once('=')).map(|(key, _)| key).collect();
    let once: BTreeSet<&str> = keys.iter().copied().collect();
    assert_eq!(keys.len(), once.len(), "a setting stands there twice:\n{text}");
    for key in ["node", "listen", "data", "peers", "slots"] {
        assert!(once.contains(key), "{key} is missing:\n{text}");
    }
    let values = text.lines().filter_map(|line| line.split_once('=')).map(|(_, value)| value);
    assert_eq!(values.filter(|value| *value == addr).count(), 1, "{text}");
}
