//! One network namespace per node, joined by a bridge. Each namespace's packet filter cuts links.
//!
//! The nemesis and its clients connect from the bridge, so faults do not separate them from a node.
//! Deleting the namespaces and the bridge removes everything that this module creates.

use std::process::{Command, Stdio};

use crate::net::{Link, Links};

/// The port that every node listens on in its namespace.
const PORT: u16 = 7100;

/// The maximum time that a packet waits in the queue of a rate-limited link.
const QUEUE_LATENCY: &str = "400ms";

#[derive(Debug)]
pub struct Netns {
    /// The prefix of all namespace and interface names.
    name: String,
    /// The first three octets of every address, from the range reserved for network tests (RFC
    /// 2544).
    subnet: String,
    nodes: usize,
    /// Whether setup completed. If not, most of what cleanup deletes does not exist.
    is_whole: bool,
}

impl Netns {
    /// Creates the namespaces of a cluster, and cleans up on failure.
    pub fn new(nodes: usize) -> Result<Self, String> {
        let own = std::process::id();
        let subnet = format!("198.{}.{}", 18 + (own / 250) % 2, own % 250);
        let mut netns = Self { name: format!("rqn{own}"), subnet, nodes, is_whole: false };
        netns.make()?;
        netns.is_whole = true;
        Ok(netns)
    }

    fn make(&self) -> Result<(), String> {
        let bridge = self.bridge();
        run("ip", &["link", "add", &bridge, "type", "bridge"])?;
        run("ip", &["addr", "add", &format!("{}.254/24", self.subnet), "dev", &bridge])?;
        run("ip", &["link", "set", &bridge, "up"])?;
        for node in 1..=self.nodes {
            let (space, outer) = (self.namespace(node), self.host_interface(node));
            run("ip", &["netns", "add", &space])?;
            let inner = ["peer", "name", "eth0", "netns", &space];
            run("ip", &[&["link", "add", &outer, "type", "veth"][..], &inner].concat())?;
            run("ip", &["link", "set", &outer, "master", &bridge, "up"])?;
            let addr = format!("{}.{node}/24", self.subnet);
            run("ip", &["-n", &space, "addr", "add", &addr, "dev", "eth0"])?;
            run("ip", &["-n", &space, "link", "set", "eth0", "up"])?;
            run("ip", &["-n", &space, "link", "set", "lo", "up"])?;
            // Check that the filter works before any fault relies on it.
            self.filter(node, &[])?;
        }
        Ok(())
    }

    fn bridge(&self) -> String {
        format!("{}b", self.name)
    }

    fn namespace(&self, node: usize) -> String {
        format!("{}-{node}", self.name)
    }

    fn host_interface(&self, node: usize) -> String {
        format!("{}v{node}", self.name)
    }

    pub fn addr(&self, node: usize) -> String {
        format!("{}.{node}:{PORT}", self.subnet)
    }

    /// Returns the arguments to put before a node's command.
    pub fn prefix(&self, node: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.namespace(node)].map(ToString::to_string).to_vec()
    }

    /// Applies these faults, and heals all other links.
    pub fn set(&self, links: &Links) -> Result<(), String> {
        for node in 1..=self.nodes {
            let into: Vec<(usize, Link)> = links
                .iter()
                .filter(|((_, to), _)| *to == node)
                .map(|((from, _), link)| (*from, *link))
                .collect();
            self.filter(node, &into)?;
            let rates = links.iter().filter(|((from, _), _)| *from == node);
            let bytes_s = rates.map(|(_, link)| link.bytes_s).max().unwrap_or_default();
            self.limit_rate(node, bytes_s)?;
        }
        Ok(())
    }

    /// Replaces a node's filter rules atomically.
    fn filter(&self, node: usize, into: &[(usize, Link)]) -> Result<(), String> {
        let mut rules = String::from(
            "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n:OUTPUT ACCEPT [0:0]\n",
        );
        for (from, link) in into {
            let source = format!("-A INPUT -s {}.{from}", self.subnet);
            if link.blocked {
                rules.push_str(&format!("{source} -j DROP\n"));
            } else if link.loss_percent > 0 {
                let share = f64::from(link.loss_percent) / 100.0;
                let chance = format!("-m statistic --mode random --probability {share:.2}");
                rules.push_str(&format!("{source} {chance} -j DROP\n"));
            }
        }
        rules.push_str("COMMIT\n");
        let words = ["netns", "exec", &self.namespace(node), "iptables-restore"];
        run_with("ip", &words, rules.as_bytes())
    }

    /// Limits a node's outgoing rate. 0 means no limit.
    fn limit_rate(&self, node: usize, bytes_s: u64) -> Result<(), String> {
        let outer = self.namespace(node);
        let base = ["-n", &outer, "qdisc"];
        // This fails if there is no qdisc to delete, which is harmless.
        let _none = run("tc", &[&base[..], &["del", "dev", "eth0", "root"]].concat()).is_err();
        if bytes_s == 0 {
            return Ok(());
        }
        let rate = format!("{}kbit", bytes_s * 8 / 1000);
        let limit = ["tbf", "rate", &rate, "burst", "16kb", "latency", QUEUE_LATENCY];
        run("tc", &[&base[..], &["add", "dev", "eth0", "root"], &limit].concat())
    }

    /// Resets every connection between nodes.
    pub fn reset(&self) -> Result<(), String> {
        for node in 1..=self.nodes {
            for other in (1..=self.nodes).filter(|other| *other != node) {
                let to = format!("{}.{other}", self.subnet);
                run("ip", &["netns", "exec", &self.namespace(node), "ss", "-K", "dst", &to])?;
            }
        }
        Ok(())
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        let take_away = |words: [&str; 3]| match run("ip", &words) {
            Err(why) if self.is_whole => eprintln!("nemesis: {why}"),
            Ok(()) | Err(_) => {}
        };
        for node in 1..=self.nodes {
            // The kernel destroys a namespace and its link asynchronously, so delete the link
            // first.
            take_away(["link", "del", &self.host_interface(node)]);
            take_away(["netns", "del", &self.namespace(node)]);
        }
        take_away(["link", "del", &self.bridge()]);
    }
}

fn run(program: &str, words: &[&str]) -> Result<(), String> {
    run_with(program, words, b"")
}

fn run_with(program: &str, words: &[&str], input: &[u8]) -> Result<(), String> {
    use std::io::Write as _;
    let said = |why: String| format!("{program} {}: {why}", words.join(" "));
    let mut child = Command::new(program)
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| said(error.to_string()))?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input).map_err(|error| said(error.to_string()))?;
    }
    let output = child.wait_with_output().map_err(|error| said(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(said(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
