//! Writes MessagePack values in their shortest form, for common fixed-layout messages.

use bytes::{BufMut, BytesMut};

/// How many integers `uints` buffers before it appends them.
const BUFFERED_INTS: usize = 8;

/// Size of the widest integer encoding.
const INT_BYTES_MAX: usize = 9;

const EXPECT_ROOM: &str = "the buffer has room for the widest encoding of each value";

/// The panic message for a length that does not fit in MessagePack's 32 bits.
const EXPECT_BOUNDED: &str = "our strings, payloads and lists are far smaller than 4 GiB";

pub fn uint(out: &mut BytesMut, number: u64) {
    let [a, b, c, d, e, f, g, h] = number.to_be_bytes();
    match number {
        0..=0x7f => out.put_u8(h),
        0x80..=0xff => out.extend_from_slice(&[0xcc, h]),
        0x100..=0xffff => out.extend_from_slice(&[0xcd, g, h]),
        0x1_0000..=0xffff_ffff => out.extend_from_slice(&[0xce, e, f, g, h]),
        0x1_0000_0000.. => out.extend_from_slice(&[0xcf, a, b, c, d, e, f, g, h]),
    }
}

pub fn uints(out: &mut BytesMut, numbers: &[u64]) {
    for some in numbers.chunks(BUFFERED_INTS) {
        // Buffer the integers on the stack, because growing `out` costs more than encoding an
        // integer.
        let (mut gathered, mut len) = ([0; BUFFERED_INTS * INT_BYTES_MAX], 0);
        for number in some {
            let (tag, width) = match number {
                0..=0x7f => (None, 1),
                0x80..=0xff => (Some(0xcc), 1),
                0x100..=0xffff => (Some(0xcd), 2),
                0x1_0000..=0xffff_ffff => (Some(0xce), 4),
                0x1_0000_0000.. => (Some(0xcf), 8),
            };
            if let (Some(tag), Some(place)) = (tag, gathered.get_mut(len)) {
                *place = tag;
                len += 1;
            }
            let bytes = number.to_be_bytes();
            let place = gathered.get_mut(len..len + width);
            place.expect(EXPECT_ROOM).copy_from_slice(bytes.get(8 - width..).expect(EXPECT_ROOM));
            len += width;
        }
        out.extend_from_slice(gathered.get(..len).expect(EXPECT_ROOM));
    }
}

pub fn boolean(out: &mut BytesMut, flag: bool) {
    out.put_u8(if flag { 0xc3 } else { 0xc2 });
}

pub fn nil(out: &mut BytesMut) {
    out.put_u8(0xc0);
}

pub fn bytes(out: &mut BytesMut, bytes: &[u8]) {
    let [a, b, c, d] = length_prefix(bytes.len());
    match bytes.len() {
        0..=0xff => out.extend_from_slice(&[0xc4, d]),
        0x100..=0xffff => out.extend_from_slice(&[0xc5, c, d]),
        0x1_0000.. => out.extend_from_slice(&[0xc6, a, b, c, d]),
    }
    out.extend_from_slice(bytes);
}

pub fn text(out: &mut BytesMut, text: &str) {
    let [a, b, c, d] = length_prefix(text.len());
    match text.len() {
        0..=0x1f => out.put_u8(0xa0 | d),
        0x20..=0xff => out.extend_from_slice(&[0xd9, d]),
        0x100..=0xffff => out.extend_from_slice(&[0xda, c, d]),
        0x1_0000.. => out.extend_from_slice(&[0xdb, a, b, c, d]),
    }
    out.extend_from_slice(text.as_bytes());
}

/// Appends an array header; the caller appends the elements.
pub fn array(out: &mut BytesMut, elements: usize) {
    put_collection_header(out, elements, 0x90, 0xdc);
}

/// Appends a map header; the caller appends the entries.
pub fn map(out: &mut BytesMut, pairs: usize) {
    put_collection_header(out, pairs, 0x80, 0xde);
}

fn put_collection_header(out: &mut BytesMut, count: usize, short: u8, wide: u8) {
    let [a, b, c, d] = length_prefix(count);
    match count {
        0..=0xf => out.put_u8(short | d),
        0x10..=0xffff => out.extend_from_slice(&[wide, c, d]),
        0x1_0000.. => out.extend_from_slice(&[wide + 1, a, b, c, d]),
    }
}

fn length_prefix(count: usize) -> [u8; 4] {
    u32::try_from(count).expect(EXPECT_BOUNDED).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serialize;

    fn encoded(write: impl FnOnce(&mut BytesMut)) -> Vec<u8> {
        let mut out = BytesMut::new();
        write(&mut out);
        out.to_vec()
    }

    fn reference_encoding(value: &(impl Serialize + ?Sized)) -> Vec<u8> {
        rmp_serde::to_vec(value).unwrap()
    }

    /// Values on both sides of each boundary between encodings.
    const BOUNDARIES: [usize; 12] = [0, 1, 15, 16, 31, 32, 127, 128, 255, 256, 65_535, 65_536];

    #[test]
    fn encoding_matches_the_reference_writer() {
        for number in
            BOUNDARIES.map(|it| it as u64).into_iter().chain([u64::MAX, 1 << 32, (1 << 32) - 1])
        {
            assert_eq!(encoded(|out| uint(out, number)), reference_encoding(&number));
        }
        let numbers: Vec<u64> = BOUNDARIES.map(|it| it as u64 * 77_777_777).to_vec();
        let each = numbers.iter().flat_map(reference_encoding).collect::<Vec<u8>>();
        assert_eq!(encoded(|out| uints(out, &numbers)), each);
        for length in BOUNDARIES {
            let letters = "x".repeat(length);
            assert_eq!(encoded(|out| text(out, &letters)), reference_encoding(&letters));
            let raw = serde_bytes::Bytes::new(letters.as_bytes());
            assert_eq!(encoded(|out| bytes(out, letters.as_bytes())), reference_encoding(raw));
            let list = vec![0_u8; length];
            let heads = encoded(|out| array(out, length));
            assert_eq!([heads, list.clone()].concat(), reference_encoding(&list));
        }
        assert_eq!(encoded(|out| map(out, 2)), [0x82]);
        assert_eq!(encoded(|out| map(out, 16)), [0xde, 0, 16]);
        assert_eq!(encoded(|out| map(out, 1 << 16)), [0xdf, 0, 1, 0, 0]);
        assert_eq!(encoded(|out| boolean(out, true)), reference_encoding(&true));
        assert_eq!(encoded(|out| boolean(out, false)), reference_encoding(&false));
        assert_eq!(encoded(nil), reference_encoding(&()));
    }
}
