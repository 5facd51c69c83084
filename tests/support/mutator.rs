//! Deterministic mutations of known inputs.

/// Boundary values for length and number fields.
const BOUNDARY_VALUES: [u64; 12] =
    [0, 1, 0x7f, 0x80, 0xff, 0x100, 0xffff, 0x1_0000, 0x7fff_ffff, 0xffff_ffff, 1 << 63, u64::MAX];

/// MessagePack headers that are invalid or announce very large values.
const BAD_HEADERS: [&[u8]; 9] = [
    b"\xc1",
    b"\xdd\xff\xff\xff\xff",
    b"\xdf\xff\xff\xff\xff",
    b"\xc6\xff\xff\xff\xff",
    b"\xdb\xff\xff\xff\xff",
    b"\xdc\x04\x00",
    b"\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91\x91",
    b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xc7\x00\x00",
];

pub struct Mutator<'a> {
    pool: &'a [&'a [u8]],
    pub rng: fastrand::Rng,
}

impl<'a> Mutator<'a> {
    pub fn new(target: &str, pool: &'a [&'a [u8]]) -> Self {
        let seed =
            target.bytes().fold(1, |seed: u64, byte| seed.wrapping_mul(31) + u64::from(byte));
        Self { pool, rng: fastrand::Rng::with_seed(seed) }
    }

    /// Returns the index of an input in the pool, and a mutation of that input.
    pub fn next(&mut self) -> (usize, Vec<u8>) {
        let of = self.rng.usize(..self.pool.len());
        let mut bytes = self.pool[of].to_vec();
        for _ in 0..self.rng.usize(1..5) {
            self.change(&mut bytes);
        }
        (of, bytes)
    }

    fn change(&mut self, bytes: &mut Vec<u8>) {
        let at = self.rng.usize(..=bytes.len());
        match self.rng.u8(..8) {
            0 if at < bytes.len() => bytes[at] ^= 1 << self.rng.u8(..8),
            1 if at < bytes.len() => bytes[at] = self.rng.u8(..),
            2 => bytes.truncate(at),
            3 => {
                let end = self.rng.usize(at..=bytes.len()).min(at + 32);
                drop(bytes.drain(at..end));
            }
            4 => {
                let width = [1, 2, 4, 8][self.rng.usize(..4)];
                let odd = BOUNDARY_VALUES[self.rng.usize(..BOUNDARY_VALUES.len())];
                let (big, little) = (odd.to_be_bytes(), odd.to_le_bytes());
                let number = if self.rng.bool() { &big[8 - width..] } else { &little[..width] };
                let end = (at + width).min(bytes.len());
                drop(bytes.splice(at..end, number.iter().copied()));
            }
            5 => {
                let head = BAD_HEADERS[self.rng.usize(..BAD_HEADERS.len())];
                let end = (at + self.rng.usize(..=head.len())).min(bytes.len());
                drop(bytes.splice(at..end, head.iter().copied()));
            }
            6 => {
                let other = self.pool[self.rng.usize(..self.pool.len())];
                let from = self.rng.usize(..=other.len());
                let to = self.rng.usize(from..=other.len()).min(from + 256);
                drop(bytes.splice(at..at, other[from..to].iter().copied()));
            }
            _ => {
                let end = self.rng.usize(at..=bytes.len()).min(at + 64);
                let again = bytes[at..end].to_vec();
                drop(bytes.splice(at..at, again));
            }
        }
    }
}
