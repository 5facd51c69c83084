//! A minimal HTTP client that makes one request per connection and keeps the whole response.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use super::harness::{WAIT_TIMEOUT, until};
use super::local_auth::prove;
use super::repeat::is_single_try;

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn text(&self) -> String {
        String::from_utf8(self.body.clone()).unwrap()
    }

    pub fn json(&self) -> Value {
        let text = self.text();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    /// Returns whether the request had no effect because of an election.
    fn lacks_leader(&self) -> bool {
        let reasons = ["is known; retry", "is known here; retry", "confirmed the read; retry"];
        self.status == 503 && reasons.iter().any(|reason| self.text().contains(reason))
    }

    /// Returns the value of a header, ignoring the case of its name.
    pub fn header(&self, name: &str) -> Option<&str> {
        let lines = self.head.lines().filter_map(|line| line.split_once(':'));
        let named = lines.into_iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
        named.map(|(_, value)| value.trim())
    }
}

/// Sends these bytes to a node and reads to the end of the connection.
pub fn send(addr: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).unwrap();
    let _proof = prove(&stream);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    answer
}

/// Parses the first response, and also returns the remaining bytes.
pub fn parse(bytes: &[u8]) -> (Answer, &[u8]) {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
    let end = end.unwrap_or_else(|| panic!("no answer: {}", String::from_utf8_lossy(bytes)));
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let mut answer = Answer { status, head, body: Vec::new() };
    let rest = &bytes[end + 4..];
    if answer.header("transfer-encoding") == Some("chunked") {
        let (body, rest) = dechunk(rest);
        answer.body = body;
        return (answer, rest);
    }
    let length = answer.header("content-length").map_or(0, |length| length.parse().unwrap());
    let length = length.min(rest.len());
    answer.body = rest[..length].to_vec();
    (answer, &rest[length..])
}

fn dechunk(mut rest: &[u8]) -> (Vec<u8>, &[u8]) {
    let mut body = Vec::new();
    loop {
        let line = rest.iter().position(|byte| *byte == b'\n').unwrap();
        let size = std::str::from_utf8(&rest[..line]).unwrap().trim();
        let size = usize::from_str_radix(size, 16).unwrap();
        rest = &rest[line + 1..];
        body.extend_from_slice(&rest[..size]);
        rest = &rest[size + 2..];
        if size == 0 {
            return (body, rest);
        }
    }
}

/// Sends a request and reads the response, even if the connection stays open.
fn exchange(addr: &str, bytes: &[u8], is_head: bool) -> Answer {
    let mut stream = TcpStream::connect(addr).unwrap();
    let _proof = prove(&stream);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    let mut answer = Vec::new();
    loop {
        let mut chunk = [0; 65536];
        let count = stream.read(&mut chunk).unwrap();
        answer.extend_from_slice(&chunk[..count]);
        let head = answer.windows(4).position(|window| window == b"\r\n\r\n");
        let length = head.and_then(|end| {
            let head = String::from_utf8_lossy(&answer[..end]).to_ascii_lowercase();
            let named = head.lines().find_map(|line| line.strip_prefix("content-length:"));
            let length = named.and_then(|length| length.trim().parse::<usize>().ok());
            length.map(|length| end + 4 + if is_head { 0 } else { length })
        });
        if count == 0 || length.is_some_and(|length| answer.len() >= length) {
            return parse(&answer).0;
        }
    }
}

/// Makes a request with these header lines. Waits for the end of an election, as clients must,
/// unless only a single try is allowed.
pub fn request(addr: &str, method: &str, path: &str, headers: &[&str], body: &str) -> Answer {
    let mut text = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    if !headers.iter().any(|line| line.starts_with("Host:")) {
        text.push_str(&format!("Host: {addr}\r\n"));
    }
    headers.iter().for_each(|line| text.push_str(&format!("{line}\r\n")));
    text.push_str(&format!("Content-Length: {}\r\n\r\n{body}", body.len()));
    until("a leader", || {
        Some(exchange(addr, text.as_bytes(), method == "HEAD"))
            .filter(|it| is_single_try() || !it.lacks_leader())
    })
}

pub fn get(addr: &str, path: &str) -> Answer {
    request(addr, "GET", path, &[], "")
}

/// Returns all metrics of a leader. A scrape omits the last ones if a thread is slow to answer.
pub fn leader_metrics(addr: &str) -> String {
    until("a complete scrape", || {
        Some(get(addr, "/metrics").text()).filter(|it| it.contains("\nraftq_attempts_detached "))
    })
}

/// Calls the API with a JSON body.
pub fn call(addr: &str, method: &str, path: &str, body: &Value) -> Answer {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let path = format!("/api/v1/{path}");
    request(addr, method, &path, &["Content-Type: application/json"], &body)
}
