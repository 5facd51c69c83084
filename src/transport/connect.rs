//! Tries the addresses of a name in turn until one responds.

use std::fmt::Write;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use async_std::future::timeout;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::collections;
use crate::transport::dns::Names;

/// Delay before the next address is also tried (RFC 8305 §5, "Connection Attempt Delay").
pub const STAGGER: Duration = Duration::from_millis(250);

/// Maximum concurrent attempts for one name.
pub const ATTEMPTS_MAX: usize = 2;

/// Runs `attempt` on each address of `HOST:PORT` until one attempt succeeds. The remaining attempts
/// are dropped. Each attempt must enforce its own timeout; `patience` bounds only the first DNS
/// lookup.
///
/// # Errors
/// The error lists the failure of every address, and has the `ErrorKind` of the last failure.
pub async fn reach<T, A: Future<Output = io::Result<T>>>(
    names: &Names,
    name: &str,
    patience: Duration,
    attempt: impl Fn(SocketAddr) -> A,
) -> io::Result<T> {
    if let Ok(addr) = name.parse() {
        return attempt(addr).await;
    }
    let addrs = names.find(name, patience).await?;
    let attempt = &attempt;
    let mut failures = Vec::new();
    let mut attempts = FuturesUnordered::new();
    let mut rest = addrs.into_iter();
    loop {
        if attempts.len() < ATTEMPTS_MAX
            && let Some(addr) = rest.next()
        {
            attempts.push(async move { (addr, attempt(addr).await) });
        }
        let may_add = attempts.len() < ATTEMPTS_MAX && rest.len() > 0;
        let ended = match may_add {
            true => timeout(STAGGER, attempts.next()).await,
            false => Ok(attempts.next().await),
        };
        match ended {
            Ok(Some((addr, Ok(done)))) => {
                names.answered(name, addr);
                return Ok(done);
            }
            Ok(Some((addr, Err(error)))) => {
                names.failed(name, addr);
                failures.push((addr, error));
            }
            // No attempt is running, and no address is left.
            Ok(None) => return Err(combine_failures(failures)),
            Err(_stagger) => {}
        }
    }
}

/// Combines the failures in a fixed order, so that a logger can detect repeats.
fn combine_failures(mut failures: Vec<(SocketAddr, io::Error)>) -> io::Error {
    let Some(last) = failures.pop() else { return io::Error::other("the name has no address") };
    if failures.is_empty() {
        return last.1;
    }
    let kind = last.1.kind();
    failures.push(last);
    collections::sort_by_key(&mut failures, |(addr, _)| *addr);
    let mut text = String::new();
    for (addr, error) in failures {
        let comma = if text.is_empty() { "" } else { ", " };
        let _never_fails = write!(text, "{comma}{}: {error}", addr.ip()).is_err();
    }
    io::Error::new(kind, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_std::task::block_on;
    use futures::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};

    const NAME: &str = "n1:7101";

    fn addr(last: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, last], 7101))
    }

    fn names(count: u8) -> Names {
        Names::new(move |_| Ok((1..=count).map(addr).collect()))
    }

    fn refused_error() -> io::Error {
        io::ErrorKind::ConnectionRefused.into()
    }

    /// Addresses up to `deaf` never respond, the fourth succeeds, and the others refuse.
    fn connect_to_mock_addrs(names: &Names, deaf: u8) -> io::Result<SocketAddr> {
        let patience = Duration::from_secs(20);
        let attempt = |at: SocketAddr| async move {
            if (1..=deaf).any(|last| at == addr(last)) {
                return pending().await;
            }
            if at == addr(4) { Ok(at) } else { Err(refused_error()) }
        };
        block_on(timeout(patience, reach(names, NAME, patience, attempt))).expect("no end")
    }

    #[test]
    fn unresponsive_address_falls_back_to_a_working_one() {
        let names = names(4);
        assert_eq!(connect_to_mock_addrs(&names, 1).unwrap(), addr(4));
        assert_eq!(names.addrs(NAME), [addr(4), addr(1), addr(2), addr(3)]);
    }

    #[test]
    fn failures_are_reported_per_address() {
        let names = names(3);
        let error = connect_to_mock_addrs(&names, 0).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        let text = error.to_string();
        let at = |last: u8| text.find(&format!("192.0.2.{last}: ")).expect("it is named");
        assert!(at(1) < at(2) && at(2) < at(3), "{text}");
        names.failed(NAME, addr(1));
        assert_eq!(connect_to_mock_addrs(&names, 0).unwrap_err().to_string(), text);
    }

    #[test]
    fn concurrent_connection_attempts_are_bounded() {
        let (names, under_way) = (names(4), AtomicUsize::new(0));
        let attempt = |at: SocketAddr| {
            let under_way = &under_way;
            async move {
                assert!(under_way.fetch_add(1, Ordering::SeqCst) < ATTEMPTS_MAX);
                async_std::task::sleep(STAGGER * 2).await;
                under_way.fetch_sub(1, Ordering::SeqCst);
                if at == addr(4) { Ok(()) } else { Err(refused_error()) }
            }
        };
        block_on(reach(&names, NAME, Duration::from_secs(20), attempt)).unwrap();
    }

    #[test]
    fn numeric_address_skips_dns() {
        let names = Names::new(|name| panic!("{name} is looked up"));
        let done = reach(&names, "192.0.2.4:7101", Duration::ZERO, |at| async move { Ok(at) });
        assert_eq!(block_on(done).unwrap(), addr(4));
    }
}
