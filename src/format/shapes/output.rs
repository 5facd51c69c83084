//! A job's output as a sequence of JSON objects, for `logs --json` and server-sent events.

use serde::Serialize;

use crate::format::json::base64_unless_text;
use crate::format::number::Number;
use crate::jobs::job::output_event::Heard;

/// What text output says for [`Heard::Missed`].
pub(crate) const MISSED_NOTICE: &str =
    "output may be missing here: an attempt ended before it was read";

/// One part of the output.
#[derive(Debug, Default, Serialize)]
pub(crate) struct PartShape {
    attempt: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    output_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dropped: Option<Number>,
    /// An unknown amount of output may be missing here.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    missed: bool,
    /// The attempt's stored output follows, which may repeat what came before.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stored: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
}

/// Converts a reader's events to parts.
#[derive(Debug, Default)]
pub(crate) struct PartEncoder {
    /// The number of the current attempt, or 0.
    attempt: u32,
    /// The start of a UTF-8 character, up to 3 bytes, whose rest may come with the next event.
    unfinished: Vec<u8>,
}

impl PartEncoder {
    pub(crate) fn encode(&mut self, event: &Heard) -> impl Iterator<Item = PartShape> + use<> {
        [self.encode_bytes(event), self.encode_notice(event)].into_iter().flatten()
    }

    fn encode_bytes(&mut self, event: &Heard) -> Option<PartShape> {
        let mut bytes = std::mem::take(&mut self.unfinished);
        if let Heard::Bytes(more) = event {
            bytes.extend_from_slice(more);
            let last = bytes.utf8_chunks().last().map(|chunk| chunk.invalid()).unwrap_or_default();
            if str::from_utf8(last).is_err_and(|error| error.error_len().is_none()) {
                self.unfinished = bytes.split_off(bytes.len() - last.len());
            }
        }
        (!bytes.is_empty()).then(|| PartShape {
            attempt: self.attempt,
            output: Some(String::from_utf8_lossy(&bytes).into_owned()),
            output_base64: base64_unless_text(&bytes),
            ..PartShape::default()
        })
    }

    fn encode_notice(&mut self, event: &Heard) -> Option<PartShape> {
        let part = PartShape { attempt: self.attempt, ..PartShape::default() };
        match event {
            Heard::Attempt { attempt, fence, worker } => {
                self.attempt = *attempt;
                let (worker, fence) = (worker.as_ref().map(ToString::to_string), Number(fence.0));
                Some(PartShape { attempt: *attempt, worker, fence: Some(fence), ..part })
            }
            Heard::Dropped(count) => Some(PartShape { dropped: Some(Number(*count)), ..part }),
            Heard::Missed => Some(PartShape { missed: true, ..part }),
            Heard::End => Some(PartShape { missed: true, stored: true, ..part }),
            Heard::Over(status) => Some(PartShape { status: Some(status.as_str()), ..part }),
            Heard::Bytes(_) | Heard::Waits | Heard::Later | Heard::Lost { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::Status;

    #[test]
    fn partial_character_is_buffered() {
        let mut encoder = PartEncoder::default();
        let mut hear =
            |event| encoder.encode(&event).next().map(|it| (it.output.unwrap(), it.output_base64));
        assert_eq!(hear(Heard::Bytes(b"caf\xc3"[..].into())), Some(("caf".into(), None)));
        assert_eq!(hear(Heard::Bytes(b"\xa9"[..].into())), Some(("é".into(), None)));
        assert_eq!(hear(Heard::Bytes(b"\xe9"[..].into())), None);
        assert_eq!(
            hear(Heard::Over(Status::Completed)),
            Some(("\u{fffd}".into(), Some("6Q==".into())))
        );
    }
}
