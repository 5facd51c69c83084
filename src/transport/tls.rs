//! Exports the TLS implementation, or its stubs in a build without the `tls` feature.

#[cfg(feature = "tls")]
pub use crate::transport::encryption::{
    Acceptor, Connector, Session, client_in, client_name, end_of, first_certificate, good_until,
    node_in, node_name, node_of,
};
#[cfg(not(feature = "tls"))]
pub use crate::transport::no_encryption::{
    Acceptor, Connector, Session, client_in, good_until, node_in, node_name, node_of,
};

#[cfg(all(feature = "server", feature = "tls"))]
pub(crate) use crate::transport::encryption::describe_tls_failure;
#[cfg(all(feature = "server", not(feature = "tls")))]
pub(crate) use crate::transport::no_encryption::{
    CaBundle, describe_tls_failure, fetch_certificate_expiry,
};
#[cfg(all(feature = "server", feature = "tls"))]
pub(crate) use crate::transport::verification::{
    CaBundle, client_name_in, fetch_certificate_expiry, split_certificates,
};
