//! Encodes bodies as maps with named keys, and decodes them strictly.
//!
//! `rmp-serde` does not distinguish arrays from structs, or bytes from strings. A protocol that
//! accepts such input once must accept it forever. This module therefore accepts exactly what
//! `wire-spec.md` §4 allows. Structs must be maps, text must be `str`, and payloads must be `bin`.
//! The decoder skips unknown keys and treats `nil` as a missing key.

use std::marker::PhantomData;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::{Deserialize, DeserializeSeed};

use crate::msgpack;
use crate::msgpack::unpack::{Structs, unpack_seed};
use crate::wire::error::WireError;

/// Maximum values in a frame's body. A log entry must hold the body and its envelope, so this limit
/// is half of [`msgpack::ELEMENTS_MAX`].
pub const BODY_ELEMENTS_MAX: usize = msgpack::ELEMENTS_MAX / 2;

/// An empty body is decoded as this empty map.
const EMPTY_MAP: &[u8] = &[0x80];

/// Encodes a body. Pass only the plain structs of `wire/`, because encoding them cannot fail.
pub(crate) fn encode<T: Serialize>(body: &T) -> Bytes {
    let mut out = BytesMut::new();
    encode_into(body, &mut out);
    out.freeze()
}

pub(crate) fn encode_into<T: Serialize>(body: &T, out: &mut BytesMut) {
    msgpack::encode_named(body, out).expect("plain structs always have a MessagePack form");
}

/// Scans and decodes a body. `name` is the frame kind, for errors.
pub(crate) fn decode<'de, T: Deserialize<'de>>(
    name: &'static str,
    body: &'de [u8],
) -> Result<T, WireError> {
    decode_seed(name, body, PhantomData)
}

/// Like [`decode`], with a stateful deserializer.
pub(crate) fn decode_seed<'de, T: DeserializeSeed<'de>>(
    name: &'static str,
    body: &'de [u8],
    seed: T,
) -> Result<T::Value, WireError> {
    let body = if body.is_empty() { EMPTY_MAP } else { body };
    let fault = |error| WireError::Body { name, error };
    msgpack::scan_bounded(body, BODY_ELEMENTS_MAX).map_err(fault)?;
    unpack_seed(body, Structs::Named, seed).map_err(fault)
}
