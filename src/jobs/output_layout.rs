//! Which bytes of an output are stdout and which are stderr (`wire-spec.md` §12).

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maximum length of an encoded span: enough for a span of 64 MiB.
const SPAN_BYTES_MAX: usize = 4;

/// Maximum number of empty spans. Each stream can have one empty span. That span marks omitted
/// output if a notice did not fit.
const EMPTY_SPANS_MAX: usize = 2;

/// The fixed number of bytes charged for a layout. The value is the same on all nodes.
const LAYOUT_BYTES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// The job's result.
    Stdout,
    Stderr,
}

impl Stream {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// What a span of output contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span {
    /// Bytes that the command wrote to this stream.
    Printed(Stream),
    /// The worker's notice that part of this stream was omitted here.
    Gap(Stream),
}

impl Span {
    /// Returns the stream on which this span is shown. A notice is never part of the result.
    #[must_use]
    pub fn shown_on(self) -> Stream {
        match self {
            Self::Printed(stream) => stream,
            Self::Gap(_) => Stream::Stderr,
        }
    }

    fn code(self) -> usize {
        match self {
            Self::Printed(Stream::Stdout) => 0,
            Self::Printed(Stream::Stderr) => 1,
            Self::Gap(Stream::Stdout) => 2,
            Self::Gap(Stream::Stderr) => 3,
        }
    }

    fn from_code(code: usize) -> Self {
        let stream = if code & 1 == 0 { Stream::Stdout } else { Stream::Stderr };
        if code & 2 == 0 { Self::Printed(stream) } else { Self::Gap(stream) }
    }
}

/// The spans of an output in order, each encoded as `length * 4 + kind` in LEB128.
///
/// Bytes that no span covers are stdout, so most outputs need no layout. An empty layout occupies
/// one machine word.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout(Option<Arc<Box<[u8]>>>);

impl Layout {
    /// The empty layout. Either all of the output is stdout, or the streams were not separated.
    pub const NONE: Self = Self(None);

    /// Builds a layout from spans and their lengths, merging neighbours of the same kind.
    #[must_use]
    pub fn new(spans: impl IntoIterator<Item = (Span, usize)>) -> Self {
        let counts = |(span, len): &(Span, usize)| *len > 0 || matches!(span, Span::Gap(_));
        let mut spans = spans.into_iter().filter(counts).peekable();
        let mut encoded = Vec::new();
        while let Some((span, mut len)) = spans.next() {
            while let Some((_, more)) = spans.next_if(|(next, _)| *next == span) {
                len += more;
            }
            if span != Span::Printed(Stream::Stdout) || spans.peek().is_some() {
                put_varint(&mut encoded, len << 2 | span.code());
            }
        }
        Self::from_bytes(&encoded)
    }

    /// Wraps the encoded form without validation; see [`Layout::fits`].
    #[must_use]
    pub fn from_bytes(encoded: &[u8]) -> Self {
        Self((!encoded.is_empty()).then(|| Arc::new(Box::from(encoded))))
    }

    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |encoded| encoded)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the approximate size in memory or in a frame, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.0.as_ref().map_or(0, |encoded| LAYOUT_BYTES + encoded.len())
    }

    /// Returns whether the layout is valid. A valid layout is well formed and covers at most
    /// `output_bytes`. Its encoding must not be much longer than the output.
    #[must_use]
    pub fn fits(&self, output_bytes: usize) -> bool {
        let (mut rest, mut left) = (self.as_bytes(), output_bytes);
        while !rest.is_empty() {
            match decode_next_span(&mut rest).and_then(|(_, len)| left.checked_sub(len)) {
                Some(less) => left = less,
                None => return false,
            }
        }
        self.as_bytes().len() <= output_bytes + EMPTY_SPANS_MAX
    }

    /// Splits an output into spans. The spans cover the output exactly, even if the layout is
    /// invalid.
    pub fn split<'a>(&'a self, mut output: &'a [u8]) -> impl Iterator<Item = (Span, &'a [u8])> {
        let mut rest = self.as_bytes();
        std::iter::from_fn(move || {
            let last =
                (!output.is_empty()).then_some((Span::Printed(Stream::Stdout), output.len()));
            let (span, len) = decode_next_span(&mut rest).or(last)?;
            let (bytes, later) = output.split_at(len.min(output.len()));
            output = later;
            Some((span, bytes))
        })
    }

    /// Returns the part of an output that is shown on one stream.
    #[must_use]
    pub fn only(&self, stream: Stream, output: &Bytes) -> Bytes {
        if self.is_empty() && stream == Stream::Stdout {
            return output.clone();
        }
        let spans = self.split(output).filter(|(span, _)| span.shown_on() == stream);
        spans.flat_map(|(_, bytes)| bytes).copied().collect()
    }

    /// Returns the layout of an output without its first `skipped` bytes.
    #[must_use]
    pub fn after(&self, mut skipped: usize) -> Self {
        Self::new(self.spans().filter_map(|(span, len)| {
            let gone = len.min(skipped);
            skipped -= gone;
            (gone == 0 || gone < len).then_some((span, len - gone))
        }))
    }

    /// Returns whether part of this stream was omitted.
    #[must_use]
    pub fn has_gap(&self, stream: Stream) -> bool {
        self.spans().any(|(span, _)| span == Span::Gap(stream))
    }

    fn spans(&self) -> impl Iterator<Item = (Span, usize)> {
        let mut rest = self.as_bytes();
        std::iter::from_fn(move || decode_next_span(&mut rest))
    }
}

impl Serialize for Layout {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Layout {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Bytes::deserialize(deserializer).map(|encoded| Self::from_bytes(&encoded))
    }
}

fn put_varint(encoded: &mut Vec<u8>, mut number: usize) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            return encoded.push(low);
        }
        encoded.push(low | 0x80);
    }
}

/// Decodes and consumes the first span. Returns `None` at the end or on malformed input.
fn decode_next_span(encoded: &mut &[u8]) -> Option<(Span, usize)> {
    let last = encoded.iter().take(SPAN_BYTES_MAX).position(|byte| byte & 0x80 == 0)?;
    let (digits, rest) = encoded.split_at_checked(last + 1)?;
    *encoded = rest;
    let number = digits.iter().rev().fold(0, |high, byte| high << 7 | usize::from(byte & 0x7f));
    Some((Span::from_code(number), number >> 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const OUT: Span = Span::Printed(Stream::Stdout);
    const ERR: Span = Span::Printed(Stream::Stderr);

    #[test]
    fn layout_encoding_matches_the_specification() {
        assert_eq!(Layout::new([(OUT, 2), (ERR, 40), (OUT, 2)]).as_bytes(), [0x08, 0xa1, 0x01]);
        assert_eq!(Layout::new([(OUT, 2), (ERR, 0), (OUT, 9)]), Layout::NONE);
    }

    #[test]
    fn malformed_or_oversized_layout_is_invalid() {
        assert!(Layout::from_bytes(&[0x09]).fits(2));
        for encoded in [&[0x0d][..], &[0x80], &[0x80, 0x80, 0x80, 0x80, 0], &[0; 5]] {
            assert!(!Layout::from_bytes(encoded).fits(2), "{encoded:?}");
        }
    }

    proptest! {
        #[test]
        fn layout_split_preserves_the_span_kind_of_each_byte(spans in vec((0..4_u8, 1..200_usize), 0..20), skip in 0..999_usize) {
            let output: Vec<u8> = spans.iter().flat_map(|(code, len)| [*code].repeat(*len)).collect();
            let kind = |code: &u8| Span::from_code(usize::from(*code));
            let rest = &output[skip.min(output.len())..];
            let layout = Layout::new(spans.iter().map(|(code, len)| (kind(code), *len))).after(skip);
            prop_assert!(layout.fits(rest.len()));
            for (span, bytes) in layout.split(rest) {
                prop_assert!(bytes.iter().all(|code| kind(code) == span));
            }
        }

        #[test]
        fn splitting_by_any_layout_preserves_output(encoded in vec(any::<u8>(), 0..20), output in vec(any::<u8>(), 0..99)) {
            let layout = Layout::from_bytes(&encoded);
            let joined: Vec<u8> = layout.split(&output).flat_map(|it| it.1).copied().collect();
            prop_assert_eq!(joined, output);
        }
    }
}
