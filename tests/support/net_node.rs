//! A node with only the network layer. The test reads its lanes and responds in place of the Raft
//! thread.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use raftq::net::auth::Auth;
use raftq::net::inbox::{Ask, Outlets, ReplyTo, lanes};
use raftq::net::metrics::Metrics;
use raftq::net::server::{self, Net};
use raftq::net::shared::{
    Info, Leaders, NetConfig, Patience, Shared, Site, SnapshotFile, SnapshotFiles, ViewCell,
};
use raftq::net::tls::Tls;
use raftq::queue::machine::Machine;
use raftq::raft::message::{Configuration, SnapshotMeta, Voter};
use raftq::replica::view::View;
use raftq::transport::dns::Names;
use raftq::types::{ClusterId, DirId, Index, Millis, NodeId, TICK_MS, Term, Ticks};
use raftq::wire::message::LeaderHint;

/// A deadline that only a failing test reaches, even on a busy machine.
pub const LONG: Duration = Duration::from_secs(20);

/// The checksum of the peer list in all of these tests.
pub const PEERS_CRC: u32 = 0xABCD;

#[expect(clippy::disallowed_methods, reason = "the clock of the tests")]
pub fn now() -> Instant {
    Instant::now()
}

fn clock() -> Ticks {
    static START: OnceLock<Instant> = OnceLock::new();
    let elapsed = now().duration_since(*START.get_or_init(now));
    Ticks(u64::try_from(elapsed.as_millis()).unwrap() / TICK_MS)
}

pub fn until(what: &str, condition: impl Fn() -> bool) {
    let start = now();
    while !condition() {
        assert!(start.elapsed() < LONG, "{what} never came true");
        std::thread::sleep(Duration::from_millis(2));
    }
}

pub fn dir_of(id: u64) -> DirId {
    DirId([u8::try_from(id).unwrap(); 16])
}

/// Settings of a test's node.
pub struct Plan {
    /// Whether the node has not joined a cluster yet.
    pub is_blank: bool,
    pub id: u64,
    pub listen: String,
    pub peers: Vec<(NodeId, String)>,
    pub connections_max: usize,
    pub patience: Patience,
    pub names: Names,
    pub files: Arc<Files>,
    /// The access rules. `None` allows every caller.
    pub auth: Option<Arc<Auth>>,
    pub tls: Option<Arc<Tls>>,
    pub site: Option<Arc<dyn Site>>,
}

impl Default for Plan {
    fn default() -> Self {
        // A single-node cluster dials no peers.
        let peers = vec![(NodeId(1), "127.0.0.1:1".to_owned())];
        Self {
            id: 1,
            listen: "127.0.0.1:0".into(),
            peers,
            connections_max: 1000,
            // Allow for a busy machine. Tests of these timeouts set their own values.
            patience: Patience {
                request: LONG,
                handshake: LONG,
                look: LONG,
                ..Patience::default()
            },
            names: Names::default(),
            files: Arc::default(),
            is_blank: false,
            auth: None,
            tls: None,
            site: None,
        }
    }
}

pub struct Node {
    pub net: Option<Net>,
    pub outlets: Outlets,
    pub shared: Arc<Shared>,
    pub addr: SocketAddr,
}

impl Plan {
    /// Returns the settings of a node whose only peer is unreachable.
    pub fn of_two() -> Self {
        let peers = (1..=2).map(|id| (NodeId(id), "127.0.0.1:1".to_owned())).collect();
        Self { peers, ..Self::default() }
    }

    pub fn start(self) -> Node {
        let (inbox, outlets) = lanes();
        let mut view = leader_view(self.id);
        if self.is_blank {
            view.configuration.cluster = ClusterId::default();
        }
        let shared = Arc::new(Shared {
            leaders: Leaders::default(),
            view: ViewCell::new(view),
            inbox,
            clock,
            wall: || Millis(1_700_000_000_000),
            snapshots: self.files,
            info: Info {
                version: "9.9.9".into(),
                data: "/data dir".into(),
                config: vec![("slots".into(), "4".into())],
                started: Millis(1_699_999_990_000),
            },
            metrics: Arc::new(Metrics::default()),
            outputs: None,
            site: self.site,
            relay: None,
            tls: self.tls,
            auth: self.auth.unwrap_or_else(|| Arc::new(Auth::open())),
        });
        let config = NetConfig {
            node: NodeId(self.id),
            dir: dir_of(self.id),
            listen: self.listen,
            peers: self.peers,
            peers_crc: PEERS_CRC,
            level_max: raftq::types::Level::NEWEST,
            connections_max: self.connections_max,
            patience: self.patience,
        };
        // The port of a node that has just stopped may still be in use.
        let start = now();
        let net = loop {
            match server::start(config.clone(), Arc::clone(&shared), self.names.clone()) {
                Ok(net) => break net,
                Err(error) => assert!(start.elapsed() < LONG, "{error}"),
            }
            std::thread::sleep(Duration::from_millis(2));
        };
        let addr = net.local_addr();
        Node { net: Some(net), outlets, shared, addr }
    }
}

impl Node {
    pub fn start() -> Self {
        Plan::default().start()
    }

    pub fn net(&self) -> &Net {
        self.net.as_ref().unwrap()
    }

    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Changes the published view.
    pub fn publish(&self, change: impl FnOnce(&mut View)) {
        let mut view = (*self.shared.view.load()).clone();
        change(&mut view);
        self.shared.view.set(view);
    }

    /// Takes the next proposal.
    pub fn proposal(&self) -> Ask {
        self.outlets.proposals.recv_timeout(LONG).expect("a proposal")
    }

    /// Takes the next cancel or leadership transfer.
    pub fn control(&self) -> Ask {
        self.outlets.controls.recv_timeout(LONG).expect("a cancel or a hand-over")
    }

    /// Takes the next read.
    pub fn read(&self) -> Ask {
        self.outlets.reads.recv_timeout(LONG).expect("a read")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(net) = self.net.take() {
            async_std::task::block_on(net.close());
        }
    }
}

/// Returns the reply handle of a request.
pub fn waiter(ask: Ask) -> ReplyTo {
    match ask {
        Ask::Request { reply, .. } | Ask::Look { reply } => reply,
        Ask::Submits { jobs, .. } => {
            assert_eq!(jobs.len(), 1, "several share this ask");
            jobs.into_iter().next().unwrap().1
        }
        Ask::LocalWorker { .. } => panic!("nobody waits for this"),
    }
}

/// Returns the view of a leader.
pub fn leader_view(id: u64) -> View {
    View {
        routes: Vec::new(),
        node: NodeId(id),
        leads: true,
        term: Term(4),
        leader: Some(hint(id)),
        configuration: configuration(None),
        last_index: Index(0),
        ready: true,
        healing: false,
        stopping: false,
    }
}

pub fn hint(id: u64) -> LeaderHint {
    LeaderHint { id: NodeId(id), addr: format!("127.0.0.1:{}", 7100 + id), term: Term(4) }
}

/// Nodes 1 to 3, with the directory recorded for node 2.
pub fn configuration(dir_of_2: Option<DirId>) -> Configuration {
    let voter = |id: u64| Voter {
        id: NodeId(id),
        addr: format!("127.0.0.1:{}", 7100 + id),
        dir: if id == 2 { dir_of_2 } else { None },
    };
    Configuration {
        cluster: ClusterId([7; 16]),
        voters: (1..=3).map(voter).collect(),
        ..Configuration::default()
    }
}

/// Snapshot files in memory.
#[derive(Default)]
pub struct Files(pub Mutex<FilesState>);

#[derive(Default)]
pub struct FilesState {
    /// The snapshot that is available for sending, and its bytes.
    pub newest: Option<(SnapshotFile, Vec<u8>)>,
    /// The snapshot that is being received.
    pub partial: Option<(SnapshotFile, Vec<u8>)>,
    /// The offsets at which receiving started or resumed.
    pub begun_at: Vec<u64>,
    /// If set, every `begin` fails with this error.
    pub refuse: Option<String>,
    /// Blocks the next `finish` until the test sends a message.
    pub hold: Option<Receiver<()>>,
}

impl Files {
    /// Creates a store with one snapshot of `size` bytes.
    pub fn with_snapshot(index: u64, size: usize) -> Arc<Self> {
        let bytes: Vec<u8> = (0..size).map(|at| u8::try_from(at % 251).unwrap()).collect();
        let file = SnapshotFile {
            meta: SnapshotMeta {
                index: Index(index),
                term: Term(3),
                configuration: configuration(None),
            },
            id: [9; 16],
            bytes: u64::try_from(size).unwrap(),
        };
        let files = Self::default();
        files.0.lock().unwrap().newest = Some((file, bytes));
        Arc::new(files)
    }
}

impl SnapshotFiles for Files {
    fn newest(&self) -> Option<SnapshotFile> {
        self.0.lock().unwrap().newest.as_ref().map(|(file, _)| file.clone())
    }

    fn read_chunk(&self, id: [u8; 16], offset: u64, max: usize) -> io::Result<Option<Vec<u8>>> {
        let state = self.0.lock().unwrap();
        let Some((_, bytes)) = state.newest.as_ref().filter(|(file, _)| file.id == id) else {
            return Ok(None);
        };
        let start = usize::try_from(offset).unwrap();
        Ok(Some(bytes[start..bytes.len().min(start + max)].to_vec()))
    }

    fn begin(&self, file: &SnapshotFile) -> Result<u64, String> {
        let mut state = self.0.lock().unwrap();
        if let Some(reason) = &state.refuse {
            return Err(reason.clone());
        }
        if state.partial.as_ref().is_none_or(|(partial, _)| partial.id != file.id) {
            state.partial = Some((file.clone(), Vec::new()));
        }
        let offset = u64::try_from(state.partial.as_ref().unwrap().1.len()).unwrap();
        state.begun_at.push(offset);
        Ok(offset)
    }

    fn write_chunk(&self, _: [u8; 16], offset: u64, data: &[u8]) -> Result<u64, String> {
        let mut state = self.0.lock().unwrap();
        let (_, bytes) = state.partial.as_mut().unwrap();
        assert_eq!(offset, u64::try_from(bytes.len()).unwrap(), "no gap, nothing twice");
        bytes.extend_from_slice(data);
        Ok(u64::try_from(bytes.len()).unwrap())
    }

    fn finish(&self, _: [u8; 16]) -> Result<(SnapshotMeta, Box<Machine>), String> {
        let hold = self.0.lock().unwrap().hold.take();
        if let Some(hold) = hold {
            hold.recv_timeout(LONG).unwrap();
        }
        let state = self.0.lock().unwrap();
        let (file, _) = state.partial.as_ref().unwrap();
        Ok((file.meta.clone(), Box::new(Machine::new())))
    }
}

pub fn clock_now() -> Ticks {
    clock()
}
