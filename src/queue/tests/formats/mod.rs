//! The encoding of commands and images, cluster levels, and the replay of old logs.

mod codec;
mod image;
mod level;
pub(super) mod replay;
