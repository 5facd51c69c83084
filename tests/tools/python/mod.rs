//! The Python client and worker, `scripts/raftq.py`.

mod addresses;
mod client;
mod released;
mod worker;

use crate::needs::Test;

pub(crate) fn tests() -> Vec<Test> {
    [addresses::tests(), client::tests(), released::tests(), worker::tests()].concat()
}
