//! How the command line and `raftq.py` get access to a cluster: secret files, rotation of tokens
//! and certificates, TLS failures, rejected handshakes, and a single forwarded port.

mod forwarding;
mod handshakes;
mod program;
#[cfg(feature = "tls")]
mod tls;
mod tokens;

use crate::needs::Test;

pub(crate) fn tests() -> Vec<Test> {
    let tests = [
        forwarding::tests(),
        handshakes::tests(),
        #[cfg(feature = "tls")]
        tls::tests(),
        tokens::tests(),
    ];
    tests.concat()
}
