//! Encryption, in builds that have it; in the others, what stands in its place.

#[cfg(feature = "tls")]
pub use crate::dial::encryption::{
    Acceptor, Connector, Session, client_in, client_name, end_of, first_certificate, good_until,
    node_in, node_name, node_of,
};
#[cfg(not(feature = "tls"))]
pub use crate::dial::no_encryption::{
    Acceptor, Connector, Session, client_in, good_until, node_in, node_name, node_of,
};

#[cfg(all(feature = "server", feature = "tls"))]
pub(crate) use crate::dial::encryption::tls_failure;
#[cfg(all(feature = "server", not(feature = "tls")))]
pub(crate) use crate::dial::no_encryption::{CaBundle, inspect, tls_failure};
#[cfg(all(feature = "server", feature = "tls"))]
pub(crate) use crate::dial::verification::{CaBundle, client_of, inspect, split_certificates};
