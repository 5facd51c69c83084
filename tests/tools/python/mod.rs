//! The Python client and worker, `scripts/raftq.py`.

mod addresses;
mod client;
mod worker;

use crate::needs::Test;

pub(crate) fn tests() -> Vec<Test> {
    [addresses::tests(), client::tests(), worker::tests()].concat()
}
