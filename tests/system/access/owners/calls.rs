//! Makes the calls that `table.txt` describes, and classifies their responses.

use std::env;
use std::io::{Read, Write};
use std::process::Command;

use bytes::BytesMut;
use raftq::JobId;
use raftq::jobs::access::Secret;
use raftq::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec, PREAMBLE};
use raftq::wire::hello::Hello;
use raftq::wire::kind;
use raftq::wire::message::{Code, Refusal, Reply, Request};
use serde::{Serialize, Serializer};
use serde_json::Value;
use tokio_util::codec::Decoder;

use crate::support::binary::raftq_binary;
use crate::support::harness::until;
use crate::support::http::{self, Answer};
use crate::support::local_auth::prove;
use crate::support::raw::{dial, encoded, opening};

/// Names another binary for the `raftq` rows, such as that of an earlier release.
const CLIENT_VARIABLE: &str = "RAFTQ_TEST_CLIENT";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Accepted,
    Denied,
    /// Rejected for another reason.
    Error,
    /// The cluster was stalled, or had no leader.
    Unavailable,
}

/// A token, and the node to which its holder sends requests.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) addr: &'a str,
    pub(super) token: &'a str,
}

impl Caller<'_> {
    /// Makes calls that are joined by `&&`. Returns the last response, and its text.
    pub(super) fn call(self, line: &str) -> (Response, String) {
        if let Some((first, rest)) = line.split_once(" && ") {
            let first = self.call(first);
            return if first.0 == Response::Accepted { self.call(rest) } else { first };
        }
        match line.split_once(' ').unwrap() {
            ("raftq", args) => self.run_client(args),
            ("page", form) => classify(&self.http("POST", "/do", form)),
            (method @ ("POST" | "PUT" | "PATCH" | "DELETE"), rest) => {
                let (path, body) = rest.split_once(' ').unwrap();
                classify(&self.http(method, &format!("/api/v1/{path}"), body))
            }
            (name, body) => {
                let (kind, _) = kind::ALL.into_iter().find(|it| it.1 == name).expect(line);
                let body = rmp_serde::to_vec(&Packed(&serde_json::from_str(body).expect(line)));
                let frame = Frame::new(kind, 1, body.unwrap().into());
                self.request(&Request::from_frame(&frame).expect(line))
            }
        }
    }

    pub(super) fn http(self, method: &str, path: &str, body: &str) -> Answer {
        let token = format!("Authorization: Bearer {}", self.token);
        let [kind, accept] = match path {
            "/do" => ["Content-Type: application/x-www-form-urlencoded", "Accept: text/plain"],
            _ => ["Content-Type: application/json", "Accept: application/json"],
        };
        http::request(self.addr, method, path, &[&token, kind, accept], body)
    }

    /// Sends a request to the caller's node first, and follows a redirect.
    pub(super) fn request(self, request: &Request) -> (Response, String) {
        let hello = Hello { token: Some(Secret::new(self.token)), ..Hello::client("a test") };
        // A staged operation has a result only once it is done.
        let is_over = |reply: &Option<Reply>| {
            !matches!(request, Request::RunStaged { .. })
                || !format!("{reply:?}").contains("done: false")
        };
        let ask = |addr: &str| {
            until("a result", || Some(exchange(addr, &hello, request)).filter(is_over))
        };
        let mut reply = ask(self.addr);
        if let Some(Reply::Refused(Refusal {
            code: Code::NotLeader, leader: Some(leader), ..
        })) = reply.clone()
        {
            reply = ask(&leader.addr);
        }
        // Some replies have a result for each job, in types that are private.
        let text = format!("{reply:?}");
        let response = match reply {
            None => Response::Unavailable,
            Some(Reply::Refused(no)) if no.is_retryable() || no.unknown => Response::Unavailable,
            _ if text.contains("code: PermissionDenied") => Response::Denied,
            _ if text.contains("Refusal {") => Response::Error,
            _ => Response::Accepted,
        };
        (response, text)
    }

    fn run_client(self, args: &str) -> (Response, String) {
        let mut client =
            Command::new(env::var(CLIENT_VARIABLE).as_deref().unwrap_or(raftq_binary()));
        client.args(["--addrs", self.addr]).args(args.split(' ')).env("RAFTQ_TOKEN", self.token);
        let output = client.output().unwrap();
        let response = match output.status.code() {
            Some(0) => Response::Accepted,
            Some(7) => Response::Denied,
            Some(4 | 6) => Response::Unavailable,
            _ => Response::Error,
        };
        (response, format!("{output:?}"))
    }
}

/// Sends one request, without retries. Returns `None` if the node closes the connection.
fn exchange(addr: &str, hello: &Hello, request: &Request) -> Option<Reply> {
    let mut stream = dial(addr);
    let _proof = prove(&stream);
    stream.write_all(&opening(hello)).ok()?;
    stream.read_exact(&mut [0; PREAMBLE.len()]).ok()?;
    let (mut received, mut chunk) = (BytesMut::new(), [0; 4096]);
    loop {
        while let Some(frame) = FrameCodec::new(BODY_BYTES_MAX).decode(&mut received).unwrap() {
            if frame.kind == kind::WELCOME {
                stream.write_all(&encoded(&request.to_frame(1))).ok()?;
            } else if let Ok(reply) = Reply::from_frame(&frame) {
                return Some(reply);
            }
        }
        let count = stream.read(&mut chunk).ok().filter(|count| *count > 0)?;
        received.extend_from_slice(&chunk[..count]);
    }
}

fn classify(answer: &Answer) -> (Response, String) {
    let text = answer.text();
    let response = match answer.status {
        403 => Response::Denied,
        // A route for many jobs has an error for each, which may lack a code.
        200 | 207 if text.contains("\"PERMISSION_DENIED\"") => Response::Denied,
        200 | 207 if text.contains(r#""code":"#) || text.contains(r#""error":""#) => {
            Response::Error
        }
        200..300 => Response::Accepted,
        429 | 503 | 504 => Response::Unavailable,
        _ => Response::Error,
    };
    (response, text)
}

/// Serializes JSON with binary ids. A string that starts with `bin:` is binary too.
struct Packed<'a>(&'a Value);

impl Serialize for Packed<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(items) => to.collect_seq(items.iter().map(Packed)),
            Value::Object(map) => to.collect_map(map.iter().map(|(key, it)| (key, Packed(it)))),
            Value::String(text) => match (text.parse::<JobId>(), text.strip_prefix("bin:")) {
                (Ok(id), _) => id.serialize(to),
                (_, Some(bytes)) => to.serialize_bytes(bytes.as_bytes()),
                _ => to.serialize_str(text),
            },
            Value::Null | Value::Bool(_) | Value::Number(_) => self.0.serialize(to),
        }
    }
}
