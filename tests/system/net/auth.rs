//! Authentication and authorization: every request in every role, revocation and expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftq::jobs::access::{KeyChange, NewToken, QueuePattern, Right, Role, Secret};
use raftq::jobs::command::{Command, Registration, Stamped};
use raftq::jobs::dependencies::inputs::ReadInputs;
use raftq::jobs::job::{Body, NewJob, Serves};
use raftq::jobs::options::Tags;
use raftq::jobs::token_format;
use raftq::net::auth::{Auth, Caller, Trust};
use raftq::net::text::command::{VERBS, parse};
use raftq::queue::machine::Machine;
use raftq::queue::tokens::Keys;
use raftq::types::{Fence, Incarnation, Index, JobId, Level, Millis, NodeId, QueueName, WorkerId};
use raftq::wire::hello::Hello;
use raftq::wire::kind;
use raftq::wire::message::{Code, Filter, Refusal, Reply, Request, Watch};

use crate::support::net_client::{Client, exchange, job};
use crate::support::net_node::{Node, Plan};
use crate::support::samples::{Any, samples};

/// The fixed time of the test nodes' clock.
const NOW: Millis = Millis(1_700_000_000_000);

/// A cluster's token set.
struct TokenSet {
    machine: Machine,
    rng: fastrand::Rng,
}

impl TokenSet {
    /// Creates the empty set of a new cluster, which requires tokens.
    fn new() -> Self {
        let mut machine = Machine::new();
        machine.apply_level(Index(1), Level::NEWEST);
        Self { machine, rng: fastrand::Rng::with_seed(5) }
    }

    fn apply(&mut self, change: KeyChange) {
        let stamped = Stamped { now: NOW, command: Command::ChangeKeys(change) };
        self.machine.apply(self.machine.applied_index().next(), &stamped);
    }

    fn add(&mut self, role: Role, change: impl FnOnce(&mut NewToken)) -> Secret {
        let token = token_format::make(|| self.rng.u8(..));
        let mut new = NewToken {
            id: token_format::id(&token).unwrap(),
            digest: token_format::digest(&token).into(),
            name: format!("a {}", role.as_str()),
            role,
            queues: Vec::new(),
            commands: false,
            expires_ms: None,
        };
        change(&mut new);
        self.apply(KeyChange::Add(Box::new(new)));
        token
    }

    fn keys(&self) -> Arc<Keys> {
        Arc::clone(self.machine.keys())
    }

    fn start(&self) -> Node {
        let trust = Trust { socket_owner: true, ..Trust::default() };
        let auth = Some(Arc::new(Auth::new(trust, self.keys())));
        Plan { auth, ..Plan::default() }.start()
    }
}

fn hello(token: &Secret) -> Hello {
    Hello { token: Some(token.clone()), ..Hello::client("a test") }
}

fn with(node: &Node, token: &Secret) -> Client {
    let mut client = Client::greeting(node.addr, &hello(token));
    let greeting = client.read_greeting();
    assert!(matches!(greeting, raftq::wire::hello::Greeting::Welcome(_)), "{greeting:?}");
    client
}

fn worker() -> WorkerId {
    WorkerId::new("w").unwrap()
}

/// Returns one request for each kind and for each right that the kind can need.
fn requests() -> Vec<Request> {
    let mut requests = BTreeMap::new();
    for (_, _, sample) in samples() {
        if let Any::Request(request) = sample {
            let request = request.plain().clone();
            requests.entry((request.kind(), request.call().needs)).or_insert(request);
        }
    }
    let without_fence = [
        Request::ReadInputs(ReadInputs::new(JobId([1; 16]), None)),
        Request::ReadCheckpoints { id: JobId([1; 16]), fence: None, name: None },
    ];
    requests.into_values().chain(without_fence).collect()
}

/// Returns the requests in a row of the table of roles in `wire-spec.md`.
fn specified(role: &str) -> BTreeSet<&'static str> {
    let spec = include_str!("../../../wire-spec.md");
    let (_, table) = spec.split_once("| role | allowed requests |").unwrap();
    let row = table.lines().find(|row| row.starts_with(&format!("| {role} |"))).unwrap();
    row.split(|c: char| c != '_' && !c.is_ascii_uppercase()).filter(|it| !it.is_empty()).collect()
}

/// Sends a request, and returns the error code if it is rejected immediately.
fn refused(client: &mut Client, request: &Request) -> Option<Code> {
    client.send(1, request);
    client.send(2, &Request::Ping);
    let mut code = None;
    loop {
        match client.reply() {
            (2, Reply::Pong) => return code,
            (_, Reply::Refused(refusal)) => code = Some(refusal.code),
            _ => {}
        }
    }
}

/// Rule S10.
#[test]
fn each_role_is_allowed_only_its_permitted_requests() {
    let mut ring = TokenSet::new();
    let tokens = Role::ALL.map(|role| (role, ring.add(role, |new| new.commands = true)));
    let node = ring.start();
    let requests = requests();
    let kinds: BTreeSet<u8> = requests.iter().map(Request::kind).collect();
    let all = kind::ALL.iter().map(|(kind, _)| *kind).filter(|kind| kind::is_request(*kind));
    assert!(all.eq(kinds), "a kind of request has no sample");
    for (role, token) in &tokens {
        for request in &requests {
            let mut client = with(&node, token);
            let is_denied = refused(&mut client, request) == Some(Code::PermissionDenied);
            let needs = request.call().needs;
            assert_eq!(is_denied, !role.has(needs), "{} as {}", request.name(), role.as_str());
        }
    }
    // Only an admin may send a request that the specification does not grant to another role.
    for (right, role) in [
        (Right::Any, "every role"),
        (Right::Read, "`reader`"),
        (Right::Submit, "`submitter`"),
        (Right::Work, "`worker`"),
    ] {
        let needing = requests.iter().filter(|request| request.call().needs == right);
        assert_eq!(needing.map(Request::name).collect::<BTreeSet<_>>(), specified(role), "{role}");
    }
}

/// Submitting commands is a separate right, and a scoped token is valid only for its queues.
#[test]
fn scoped_token_is_denied_other_queues_and_command_jobs() {
    let mut ring = TokenSet::new();
    let queues: Vec<QueuePattern> = vec!["mail.*".parse().unwrap()];
    let bound = ring.add(Role::Submitter, |new| new.queues.clone_from(&queues));
    let shell = ring.add(Role::Submitter, |new| new.commands = true);
    let serving = ring.add(Role::Worker, |new| new.queues = queues);
    let node = ring.start();
    let denied = Some(Code::PermissionDenied);
    let queue = QueueName::new("mail.high").unwrap();
    let payload = Body::Payload(bytes::Bytes::from_static(b"x"));
    let of = |queue: &QueueName, body: &Body| {
        Request::SubmitJob(NewJob { queue: queue.clone(), body: body.clone(), ..job(1) })
    };
    let command = Body::Command(vec!["id".into()]);
    let mut client = with(&node, &bound);
    assert_eq!(refused(&mut client, &of(&queue, &payload)), None);
    assert_eq!(refused(&mut client, &of(&QueueName::default(), &payload)), denied);
    assert_eq!(refused(&mut client, &of(&queue, &command)), denied);
    assert_eq!(refused(&mut client, &Request::ListJobs(Box::default())), denied);
    let filter = Filter { queue: Some(queue.clone()), ..Filter::default() };
    assert_eq!(refused(&mut client, &Request::ListJobs(Box::new(filter))), None);
    assert_eq!(refused(&mut client, &Request::Watch(Watch::default())), denied);
    let groups = |queues| Request::ListGroups { queues, limit: 1 };
    assert_eq!(refused(&mut client, &groups(vec![queue.clone()])), None);
    assert_eq!(refused(&mut client, &groups(vec![queue.clone(), QueueName::default()])), denied);
    assert_eq!(refused(&mut with(&node, &shell), &of(&queue, &command)), None);
    let register = |serves| {
        let (worker, tags) = (worker(), Tags::default());
        let incarnation = Incarnation(1);
        Request::RegisterWorker(
            Registration { worker, incarnation, slots: 1, serves, tags, gave_up: None },
            None,
        )
    };
    let mut client = with(&node, &serving);
    assert_eq!(refused(&mut client, &register(Serves::Payloads(vec![queue]))), None);
    let other = Serves::Payloads(vec![QueueName::default()]);
    assert_eq!(refused(&mut client, &register(other)), denied);
    assert_eq!(refused(&mut client, &register(Serves::Commands)), denied);
}

/// Other queues are filtered out of a response, whichever code produced it.
#[test]
fn responses_hide_queues_outside_the_token_scope() {
    let mut ring = TokenSet::new();
    let bound = ring.add(Role::Reader, |new| new.queues = vec!["mail".parse().unwrap()]);
    let node = ring.start();
    let mut client = with(&node, &bound);
    client.send(1, &Request::ListQueues(raftq::wire::message::QueueFilter::default()));
    let view = |name: &str| raftq::wire::message::QueueView {
        name: QueueName::new(name).unwrap(),
        pending: 1,
        held: 0,
        running: 0,
        completed: 0,
        failed: 0,
        cancelled: 0,
        paused_ms: None,
        draining_ms: None,
        limit: None,
        rate: None,
        retain: None,
    };
    let queues = vec![view("mail"), view("payroll")];
    let waiting = crate::support::net_node::waiter(node.read());
    raftq::net::inbox::ReplyTo::answer_all(vec![(
        waiting,
        Reply::Queues { queues, more: false }.into(),
    )]);
    let (_, Reply::Queues { queues, .. }) = client.reply() else { panic!("other than queues") };
    assert_eq!(queues, [view("mail")]);
}

/// Rule S9: revoking a token ends its sessions, including their parked requests.
#[test]
fn revoking_a_token_closes_only_its_sessions() {
    let mut ring = TokenSet::new();
    let (gone, stays) = (ring.add(Role::Worker, |_| {}), ring.add(Role::Worker, |_| {}));
    let node = ring.start();
    let mut clients = [with(&node, &gone), with(&node, &stays)];
    let (incarnation, after) = (Incarnation(1), Fence(0));
    let wait = Request::Reserve { worker: worker(), incarnation, after, max: 1, wait_ms: 30_000 };
    for client in &mut clients {
        client.send(1, &wait);
        let _parked = node.read();
    }
    ring.apply(KeyChange::Revoke(token_format::id(&gone).unwrap()));
    node.shared.auth.publish(&ring.keys());
    let [mut gone, mut stays] = clients;
    let frame = gone.frame().expect("a last word");
    let reject = raftq::wire::hello::Reject::from_frame(&frame).unwrap();
    assert_eq!(reject.code, Code::Unauthenticated);
    assert_eq!(gone.frame(), None);
    stays.ping();
}

/// Rule S7: errors do not reveal whether a token id exists. This process needs no token, so the
/// test calls [`Auth::admit`] directly as a remote caller.
#[test]
fn only_expired_tokens_get_a_distinct_error() {
    let mut ring = TokenSet::new();
    let known = ring.add(Role::Admin, |_| {});
    let old = ring.add(Role::Admin, |new| new.expires_ms = Some(NOW));
    let auth = Auth::new(Trust::default(), ring.keys());
    let elsewhere = Caller::Encrypted([192, 0, 2, 1].into());
    let told =
        |token: &Secret| -> Refusal { auth.admit(&elsewhere, Some(token), true, NOW).unwrap_err() };
    let id = token_format::id(&known).unwrap();
    let mut digits = id.as_str().chars().map(|it| u8::try_from(it.to_digit(36).unwrap()).unwrap());
    let wrong = token_format::make(|| digits.next().unwrap_or(9));
    assert_eq!(token_format::id(&wrong), Some(id));
    let unknown = token_format::make(|| 9);
    assert_eq!(told(&wrong), told(&unknown));
    let with_typo = |token: &Secret| {
        let mut text = token.expose().to_owned();
        text.replace_range(20..21, if &text[20..21] == "x" { "y" } else { "x" });
        Secret::new(&text)
    };
    assert_eq!(told(&with_typo(&known)), told(&with_typo(&unknown)));
    assert!(told(&old).message.contains("has expired"));
    assert!(auth.admit(&elsewhere, Some(&known), true, NOW).is_ok());
    // S3: a token cannot authenticate a node.
    assert!(auth.admit_node(&elsewhere, NodeId(1)).is_err());
    // A token is rejected on an unencrypted remote connection.
    let in_the_open = Caller::Remote([192, 0, 2, 1].into());
    assert!(auth.admit(&in_the_open, Some(&known), true, NOW).is_err());
}

#[test]
fn malformed_token_is_rejected_in_a_handshake_and_in_text_mode() {
    let mut ring = TokenSet::new();
    let quoted = Secret::new(&format!("\"{}\"", ring.add(Role::Reader, |_| {}).expose()));
    let node = ring.start();
    let greeting = Client::greeting(node.addr, &hello(&quoted)).read_greeting();
    let raftq::wire::hello::Greeting::Reject(reject) = greeting else { panic!("{greeting:?}") };
    assert_eq!(reject.code, Code::Unauthenticated);
    let line = format!("auth {}\n", quoted.expose());
    let answer = String::from_utf8(exchange(node.addr, line.as_bytes())).unwrap();
    assert!(answer.starts_with("ERR UNAUTHENTICATED the token is malformed"), "{answer}");
}

#[test]
fn text_commands_check_permissions() {
    let mut ring = TokenSet::new();
    let (reader, worker) = (ring.add(Role::Reader, |_| {}), ring.add(Role::Worker, |_| {}));
    let node = ring.start();
    for (verb, _, _, example) in VERBS.iter().filter(|(verb, ..)| *verb != "auth") {
        let needs = parse(example).unwrap().needs();
        let lines = format!("auth {}\n{example}\n", worker.expose());
        // An allowed command could wait for the Raft thread, which this test does not run.
        if needs != Right::Any {
            let answer = String::from_utf8(exchange(node.addr, lines.as_bytes())).unwrap();
            assert!(answer.contains("ERR PERMISSION_DENIED"), "{verb}: {answer}");
        }
    }
    let lines = format!("auth {}\nleader\n", reader.expose());
    let answer = String::from_utf8(exchange(node.addr, lines.as_bytes())).unwrap();
    assert!(answer.starts_with("OK\n") && !answer.contains("ERR"), "{answer}");
}
