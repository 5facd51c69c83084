//! How a name becomes a connection: the same for links between nodes and for clients.
//!
//! A look-up may take seconds when a name server is silent, and an address may be deaf. Neither may use up the time of
//! the other, nor that of the next address.
//!
//! - [`names`] looks names up beside everything else, and remembers what they led to.
//! - [`reach`] tries the addresses of one name until one answers.
//! - [`stream`] is a connection, in plain text or encrypted by [`tls`]; [`plain`] says where plain text will do.
//! - `local_auth` proves which user of this host opened a connection.
//! - `verification` checks certificates outside a handshake; `expiry` and `inspection` report their dates.
//! - `certificates` makes an authority, and what it says of nodes and people.

#[cfg(all(feature = "server", feature = "tls"))]
pub mod certificates;
#[cfg(feature = "tls")]
mod encryption;
#[cfg(feature = "server")]
pub(crate) mod expiry;
#[cfg(feature = "server")]
pub(crate) mod inspection;
pub(crate) mod local_auth;
pub mod names;
#[cfg(not(feature = "tls"))]
mod no_encryption;
pub mod plain;
pub mod reach;
pub(crate) mod secret_file;
pub mod stream;
pub mod tls;
#[cfg(all(feature = "server", feature = "tls"))]
mod verification;
