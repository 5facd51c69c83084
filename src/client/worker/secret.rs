//! Draws the secret that identifies a worker process.

use std::fs::File;
use std::io::Read;

use crate::jobs::lease::ProcessSecret;

impl ProcessSecret {
    /// Returns `None` if the system has no random source. The worker then gets no long leases.
    pub(crate) fn random() -> Option<Self> {
        let mut secret = [0; 16];
        match File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut secret)) {
            Ok(()) => Some(Self(secret)),
            Err(error) => {
                log::warn!("cannot read /dev/urandom: {error}. This worker's leases stay at 3s");
                None
            }
        }
    }
}
