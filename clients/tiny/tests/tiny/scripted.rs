//! The client against a node that follows a script, for faults that a real node rarely shows.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use raftq_tiny::{Body, Client, Error, JobId, new_job_id};
use serde::{Deserialize, Serialize};

use crate::ports::free_addr;

/// What the node does after it has read a submit.
enum Step {
    Send(Vec<u8>),
    Disconnect,
}

/// A submit that the node received.
struct Try {
    id: JobId,
    at: Instant,
}

fn frame(kind: u8, flags: u8, corr: u32, body: &[u8]) -> Vec<u8> {
    let length = body.len() as u32;
    let header = [length.to_be_bytes(), [kind, flags, 0, 0], corr.to_be_bytes()].concat();
    let crc = crc32fast::hash(&[&header[..], body].concat());
    [&header[..], &crc.to_be_bytes(), body].concat()
}

const EMPTY_MAP: &[u8] = &[0x80];

fn submitted() -> Vec<u8> {
    frame(0x91, 0, 1, EMPTY_MAP)
}

fn refuse(name: &str, retry_after_ms: u64) -> Step {
    #[derive(Serialize)]
    struct Refused<'a> {
        name: &'a str,
        unknown: bool,
        retry_after_ms: u64,
    }
    let body = rmp_serde::to_vec_named(&Refused { name, unknown: false, retry_after_ms }).unwrap();
    Step::Send(frame(0x80, 0, 1, &body))
}

fn read_body(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut header = [0; 16];
    stream.read_exact(&mut header)?;
    let mut body = vec![0; u32::from_be_bytes(header[..4].try_into().unwrap()) as usize];
    stream.read_exact(&mut body)?;
    Ok(body)
}

/// Serves one connection until it closes or the script ends.
fn serve(
    mut stream: TcpStream,
    script: &mut impl Iterator<Item = Step>,
    tries: &mpsc::Sender<Try>,
) -> io::Result<()> {
    #[derive(Deserialize)]
    struct Submit {
        id: JobId,
    }
    let mut preamble = [0; 8];
    stream.read_exact(&mut preamble)?;
    read_body(&mut stream)?;
    stream.write_all(&[&preamble[..], &frame(0x02, 0, 0, EMPTY_MAP)].concat())?;
    loop {
        let Submit { id } = rmp_serde::from_slice(&read_body(&mut stream)?).unwrap();
        tries.send(Try { id, at: Instant::now() }).unwrap();
        match script.next() {
            Some(Step::Send(bytes)) => stream.write_all(&bytes)?,
            Some(Step::Disconnect) | None => return Ok(()),
        }
    }
}

/// Submits one job, and checks that the node received one try per step, each with the job's id.
fn submit(script: Vec<Step>) -> (Result<(), Error>, Vec<Try>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let (steps, mut script) = (script.len(), script.into_iter());
    let (sender, tries) = mpsc::channel();
    thread::spawn(move || {
        while script.len() > 0 {
            // The client closes a connection whenever it distrusts the node.
            serve(listener.accept().unwrap().0, &mut script, &sender).ok();
        }
    });
    let id = new_job_id();
    let result = Client::new(&[&addr]).submit(id, "mail", Body::Payload(b"hello"));
    let tries: Vec<_> = tries.try_iter().collect();
    assert_eq!(tries.iter().map(|one| one.id).collect::<Vec<_>>(), vec![id; steps], "{result:?}");
    if let Err(error) = &result {
        assert_eq!(error.id, Some(id));
    }
    (result, tries)
}

#[test]
fn lost_response_is_retried_with_the_same_id() {
    submit(vec![Step::Disconnect, Step::Disconnect, Step::Send(submitted())]).0.unwrap();
}

#[test]
fn client_retries_after_a_stalled_response() {
    submit(vec![Step::Send(submitted()[..10].to_vec()), Step::Send(submitted())]).0.unwrap();
}

#[test]
fn invalid_responses_are_retried() {
    let mut wrong_checksum = submitted();
    wrong_checksum[12] ^= 1;
    let wrong_kind = frame(0x93, 0, 1, EMPTY_MAP);
    let wrong_corr = frame(0x91, 0, 2, EMPTY_MAP);
    let script = [wrong_checksum, wrong_kind, wrong_corr, submitted()];
    submit(script.map(Step::Send).into()).0.unwrap();
}

#[test]
fn response_size_is_limited() {
    let padded = |length| {
        let mut body = EMPTY_MAP.to_vec();
        body.resize(length, 0);
        Step::Send(frame(0x91, 0, 1, &body))
    };
    submit(vec![padded((4 << 20) + 1), padded(4 << 20)]).0.unwrap();
}

#[test]
fn notification_is_skipped() {
    submit(vec![Step::Send([frame(0x04, 1, 0, EMPTY_MAP), submitted()].concat())]).0.unwrap();
}

#[test]
fn backoff_grows_and_respects_retry_after() {
    let mut script = Vec::from([200, 0, 0, 0].map(|ms| refuse("RESOURCE_EXHAUSTED", ms)));
    script.push(Step::Send(submitted()));
    let (result, tries) = submit(script);
    result.unwrap();
    for (pair, min_ms) in tries.windows(2).zip([200, 20, 40, 80]) {
        assert!(pair[1].at - pair[0].at >= Duration::from_millis(min_ms));
    }
}

#[test]
fn failure_is_definite_unless_a_response_was_lost() {
    let full = || refuse("RESOURCE_EXHAUSTED", 50_000);
    let error = submit(vec![full()]).0.unwrap_err();
    assert_eq!((error.name.as_str(), error.unknown), ("RESOURCE_EXHAUSTED", false));

    let error = submit(vec![Step::Disconnect, full()]).0.unwrap_err();
    assert!(error.unknown && error.to_string().ends_with("(the outcome is unknown)"), "{error}");
}

#[test]
fn only_already_exists_resolves_an_unknown_outcome() {
    assert!(submit(vec![Step::Disconnect, refuse("PERMISSION_DENIED", 0)]).0.unwrap_err().unknown);
    assert!(!submit(vec![Step::Disconnect, refuse("ALREADY_EXISTS", 0)]).0.unwrap_err().unknown);
}

#[test]
fn unreachable_cluster_is_a_definite_failure() {
    let mut client = Client::new(&[&free_addr()]);
    client.retry_for = Duration::from_millis(100);
    let error = client.submit(new_job_id(), "mail", Body::Payload(b"")).unwrap_err();
    assert_eq!((error.name.as_str(), error.unknown), ("UNAVAILABLE", false));
}
