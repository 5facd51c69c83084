//! The one clock that a worker and its guard both read, so that a deadline means the same to both.
//!
//! A lease travels as the moment of its end and not as time left: a process that is frozen between computing and sending
//! would otherwise send time that is long over.

pub use crate::client::moment::Moment;
