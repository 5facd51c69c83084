//! Encodes and decodes the commands in the log.
//!
//! An entry is the MessagePack array `[now, code, argument]`, and structs are arrays of their
//! fields. `jobs/command.rs` declares most codes and arguments. A submitted job is `[id,
//! queue, body]` or `[id, queue, body, options]`. The body is an array of strings for a command, or
//! binary for a payload. The options are a map of the non-default values.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, SeqAccess, Visitor};
use serde::ser::{Serialize, SerializeSeq, SerializeTuple, Serializer};

use crate::jobs::access::By;
use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::command::{Command, Stamped, StatusUpdate};
use crate::jobs::intake::Intake;
use crate::jobs::job::{Body, NewJob};
use crate::jobs::next_step::AttemptReport;
use crate::jobs::options::{Known, Options};
use crate::msgpack::PackError;
use crate::msgpack::unpack::{List, ListOf, Structs, unpack, unpack_seed};
use crate::queue::codec_fast_path;
use crate::types::{JobId, Millis, QueueName};

// The codes of the `custom` commands. A command that has gained an argument has several codes, and
// is written with the oldest one that can express it.
const SUBMIT_JOB: u8 = 1;
const REGISTER_WORKER: u8 = 3;
const REPORT_STATUSES: u8 = 5;
const RETRY: u8 = 12;
const CHANGE_WORKER: u8 = 23;
const SUBMIT_ATOMIC: u8 = 28;
const BY: u8 = 30;
const RETRY_IGNORING_AFTER: u8 = 31;
const REPORT_ATTEMPTS: u8 = 38;
const REGISTER_PROCESS: u8 = 43;
const RESTART: u8 = 50;
const WAIT_FOR_SIGNAL: u8 = 52;
const SUBMIT_ELEMENTS: u8 = 56;
const RETRY_KEEPING_WAITS: u8 = 57;
const WAIT_FOR_CHILD: u8 = 58;
const CALL: u8 = 61;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("malformed log command: {0}")]
    Malformed(String),
    #[error("unexpected bytes follow the command")]
    TrailingBytes,
}

/// Encodes a command deterministically.
#[must_use]
pub fn encode(stamped: &Stamped) -> Bytes {
    codec_fast_path::encode(stamped).unwrap_or_else(|| encode_with_serde(stamped))
}

fn encode_with_serde(stamped: &Stamped) -> Bytes {
    let mut bytes = Vec::with_capacity(64 + estimate_body_bytes(&stamped.command));
    let mut serializer = rmp_serde::Serializer::new(&mut bytes);
    StampedForm(stamped).serialize(&mut serializer).expect("a command fits MessagePack");
    Bytes::from(bytes)
}

/// Estimates the size of a command's bodies, so that the buffer is allocated once.
fn estimate_body_bytes(command: &Command) -> usize {
    #[expect(clippy::wildcard_enum_match_arm, reason = "other commands have no bodies")]
    match command {
        Command::SubmitJob(jobs) | Command::SubmitAtomic(jobs, _) | Command::Call(jobs, _) => {
            jobs.iter().map(|job| job.body.len() + 64).sum()
        }
        Command::BatchUpdateJobStatus(reports) => {
            reports.iter().map(|it| it.update.verdict.output.len() + 48).sum()
        }
        Command::UpdateJobStatus(update) => update.verdict.output.len(),
        Command::AssignJob(pairs) | Command::AssignAhead(pairs) => pairs.len() * 40,
        Command::AddCron(add) => add.cron.body.len(),
        Command::By(_, command) => estimate_body_bytes(command),
        _ => 0,
    }
}

/// Decodes exactly one command. Declared lengths are checked against the input before use. Payloads
/// are slices of `bytes`, so any payload keeps the whole buffer alive.
pub fn decode(bytes: &Bytes) -> Result<Stamped, DecodeError> {
    match codec_fast_path::decode(bytes) {
        Some(stamped) => Ok(stamped),
        None => decode_with_serde(bytes),
    }
}

fn decode_with_serde(bytes: &Bytes) -> Result<Stamped, DecodeError> {
    unpack_seed(bytes, Structs::Either, StampedSeed { bytes }).map_err(DecodeError::from_pack_error)
}

/// Decodes a value that fills `bytes` exactly.
pub(in crate::queue) fn decode_value<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
) -> Result<T, DecodeError> {
    unpack(bytes, Structs::Either).map_err(DecodeError::from_pack_error)
}

impl DecodeError {
    fn from_pack_error(error: PackError) -> Self {
        if matches!(error, PackError::Trailing(_)) {
            Self::TrailingBytes
        } else {
            Self::Malformed(error.to_string())
        }
    }
}

/// Returns whether a report command with this code has a list, and where each report has its
/// output. Each step is the position of the next value in its array.
pub(crate) fn layout_of_reports(code: u64) -> (bool, &'static [usize]) {
    match u8::try_from(code) {
        Ok(REPORT_ATTEMPTS) => (true, &[0, 2, 2]),
        other => (other == Ok(REPORT_STATUSES), &[2, 2]),
    }
}

/// Serializes a stamped command.
struct StampedForm<'a>(&'a Stamped);

impl Serialize for StampedForm<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut form = serializer.serialize_tuple(3)?;
        form.serialize_element(&self.0.now)?;
        write_command(&mut form, &self.0.command)?;
        form.end()
    }
}

/// Writes a command's code and argument.
fn write_command<F: SerializeTuple>(form: &mut F, command: &Command) -> Result<(), F::Error> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "other encodings are derived")]
    match command {
        Command::SubmitJob(jobs) => write(form, SUBMIT_JOB, &NewJobs(jobs)),
        Command::SubmitAtomic(jobs, None) => write(form, SUBMIT_ATOMIC, &NewJobs(jobs)),
        Command::SubmitAtomic(jobs, Some(env)) => {
            write(form, SUBMIT_ELEMENTS, &(NewJobs(jobs), env))
        }
        Command::Call(jobs, call) => write(form, CALL, &(NewJobs(jobs), call)),
        Command::ChangeWorker(worker, intake) => {
            write(form, CHANGE_WORKER, &(worker, intake.code()))
        }
        Command::RegisterWorker(new, None) => write(form, REGISTER_WORKER, new),
        Command::RegisterWorker(new, Some(claim)) => write(form, REGISTER_PROCESS, &(new, claim)),
        Command::BatchUpdateJobStatus(all) if all.iter().all(AttemptReport::is_status_only) => {
            write(form, REPORT_STATUSES, &Vec::from_iter(all.iter().map(|it| &it.update)))
        }
        Command::BatchUpdateJobStatus(reports) => write(form, REPORT_ATTEMPTS, reports),
        Command::RetryJob(ids, RetryMode { ignores_after, keeps }) => match keeps {
            KeptProgress::Steps if *ignores_after => write(form, RETRY_IGNORING_AFTER, ids),
            KeptProgress::Steps => write(form, RETRY, ids),
            KeptProgress::Nothing => write(form, RESTART, &(ids, ignores_after)),
            KeptProgress::StepsAndWaits => write(form, RETRY_KEEPING_WAITS, &(ids, ignores_after)),
        },
        Command::Wait(wait, None) => write(form, WAIT_FOR_SIGNAL, wait),
        Command::Wait(wait, Some(child)) => write(form, WAIT_FOR_CHILD, &(wait, child)),
        Command::By(by, command) => write(form, BY, &OnBehalf(by, command)),
        _ => command.serialize_derived(form),
    }
}

fn write<F: SerializeTuple>(
    form: &mut F,
    code: u8,
    argument: &impl Serialize,
) -> Result<(), F::Error> {
    form.serialize_element(&code)?;
    form.serialize_element(argument)
}

/// Serializes `Command::By` as `[name, token, code, argument]`.
struct OnBehalf<'a>(&'a By, &'a Command);

impl Serialize for OnBehalf<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut form = serializer.serialize_tuple(4)?;
        form.serialize_element(&self.0.name)?;
        form.serialize_element(&self.0.token)?;
        write_command(&mut form, self.1)?;
        form.end()
    }
}

struct NewJobs<'a>(&'a [NewJob]);

impl Serialize for NewJobs<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut jobs = serializer.serialize_seq(Some(self.0.len()))?;
        for job in self.0 {
            let (queue, body) = (job.queue.as_str(), BodyForm(&job.body));
            match &job.options {
                None => jobs.serialize_element(&(&job.id, queue, body))?,
                Some(options) => jobs.serialize_element(&(&job.id, queue, body, &**options))?,
            }
        }
        jobs.end()
    }
}

struct BodyForm<'a>(&'a Body);

impl Serialize for BodyForm<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Body::Command(words) => words.serialize(serializer),
            Body::Payload(bytes) => serializer.serialize_bytes(bytes),
        }
    }
}

/// Deserializes a stamped command.
#[derive(Clone, Copy)]
struct StampedSeed<'a> {
    /// The whole entry.
    bytes: &'a Bytes,
}

impl<'de> DeserializeSeed<'de> for StampedSeed<'_> {
    type Value = Stamped;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Stamped, D::Error> {
        deserializer.deserialize_tuple(3, self)
    }
}

impl StampedSeed<'_> {
    /// Reads the argument of the command with this code.
    fn read_command<'de, A: SeqAccess<'de>>(
        self,
        code: u8,
        seq: &mut A,
    ) -> Result<Command, A::Error> {
        let jobs = || ListOf(NewJobSeed::new(self.bytes));
        let retry = |keeps| {
            move |(ids, ignores_after)| Command::RetryJob(ids, RetryMode { ignores_after, keeps })
        };
        let command = match code {
            SUBMIT_JOB => seq.next_element_seed(jobs())?.map(Command::SubmitJob),
            SUBMIT_ATOMIC => {
                seq.next_element_seed(jobs())?.map(|it| Command::SubmitAtomic(it, None))
            }
            SUBMIT_ELEMENTS => {
                let build = |jobs, env| Command::SubmitAtomic(jobs, Some(env));
                seq.next_element_seed(JobsSeed(self.bytes, build))?
            }
            CALL => seq.next_element_seed(JobsSeed(self.bytes, Command::Call))?,
            CHANGE_WORKER => {
                let (worker, intake) = next_element(seq)?;
                let intake = Intake::from_code(intake).ok_or_else(unknown_intake_error)?;
                Some(Command::ChangeWorker(worker, intake))
            }
            REGISTER_WORKER => seq.next_element()?.map(|new| Command::RegisterWorker(new, None)),
            REGISTER_PROCESS => {
                seq.next_element()?.map(|(new, claim)| Command::RegisterWorker(new, Some(claim)))
            }
            REPORT_STATUSES => seq.next_element::<List<StatusUpdate>>()?.map(|List(updates)| {
                Command::BatchUpdateJobStatus(updates.into_iter().map(Into::into).collect())
            }),
            REPORT_ATTEMPTS => {
                seq.next_element()?.map(|List(all)| Command::BatchUpdateJobStatus(all))
            }
            RETRY => seq.next_element()?.map(Command::retrying),
            RETRY_IGNORING_AFTER => seq
                .next_element()?
                .map(|List(ids)| Command::RetryJob(ids, RetryMode::IGNORING_AFTER)),
            RESTART => seq.next_element()?.map(retry(KeptProgress::Nothing)),
            RETRY_KEEPING_WAITS => seq.next_element()?.map(retry(KeptProgress::StepsAndWaits)),
            WAIT_FOR_SIGNAL => seq.next_element()?.map(|wait| Command::Wait(wait, None)),
            WAIT_FOR_CHILD => {
                seq.next_element()?.map(|(wait, child)| Command::Wait(wait, Some(child)))
            }
            _ => Command::deserialize_by_code(code, seq)?,
        };
        command.ok_or_else(missing_element_error)
    }
}

/// Deserializes a command that has jobs and one more argument, from a part of this entry.
struct JobsSeed<'a, T>(&'a Bytes, fn(Vec<NewJob>, T) -> Command);

impl<'de, T: Deserialize<'de>> DeserializeSeed<'de> for JobsSeed<'_, T> {
    type Value = Command;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Command, D::Error> {
        deserializer.deserialize_tuple(2, self)
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for JobsSeed<'_, T> {
    type Value = Command;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[jobs, argument]")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Command, A::Error> {
        let jobs = seq.next_element_seed(ListOf(NewJobSeed::new(self.0)))?;
        Ok(self.1(jobs.ok_or_else(missing_element_error)?, next_element(&mut seq)?))
    }
}

/// Deserializes `Command::By`.
struct OnBehalfSeed<'a>(StampedSeed<'a>);

impl<'de> DeserializeSeed<'de> for OnBehalfSeed<'_> {
    type Value = Command;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Command, D::Error> {
        deserializer.deserialize_tuple(4, self)
    }
}

impl<'de> Visitor<'de> for OnBehalfSeed<'_> {
    type Value = Command;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command with its caller: [name, token, code, argument]")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Command, A::Error> {
        let by = By { name: next_element(&mut seq)?, token: next_element(&mut seq)? };
        let code = next_element(&mut seq)?;
        Ok(Command::By(by, Box::new(self.0.read_command(code, &mut seq)?)))
    }
}

impl<'de> Visitor<'de> for StampedSeed<'_> {
    type Value = Stamped;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a log command: [now, code, argument]")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Stamped, A::Error> {
        let now: Millis = next_element(&mut seq)?;
        let command = match next_element::<u8, A>(&mut seq)? {
            BY => seq.next_element_seed(OnBehalfSeed(self))?.ok_or_else(missing_element_error)?,
            code => self.read_command(code, &mut seq)?,
        };
        Ok(Stamped { now, command })
    }
}

fn next_element<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(seq: &mut A) -> Result<T, A::Error> {
    seq.next_element()?.ok_or_else(missing_element_error)
}

fn unknown_intake_error<E: serde::de::Error>() -> E {
    E::custom("unknown worker intake mode")
}

fn missing_element_error<E: serde::de::Error>() -> E {
    E::custom("an element is missing")
}

/// Deserializes submitted jobs. Consecutive jobs often have the same queue and options, and then
/// share those allocations.
struct NewJobSeed<'a> {
    /// The whole entry.
    bytes: &'a Bytes,
    /// The previous job's queue.
    queue: Option<QueueName>,
    /// The most recent options.
    options: Option<Arc<Options>>,
}

impl<'a> NewJobSeed<'a> {
    fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, queue: None, options: None }
    }
}

impl<'de> DeserializeSeed<'de> for &mut NewJobSeed<'_> {
    type Value = NewJob;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<NewJob, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for &mut NewJobSeed<'_> {
    type Value = NewJob;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a job: [id, queue, body] or [id, queue, body, options]")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<NewJob, A::Error> {
        let id: JobId = next_element(&mut seq)?;
        let queue = QueueName::new_or_shared(next_element(&mut seq)?, self.queue.as_ref())
            .map_err(serde::de::Error::custom)?;
        self.queue = Some(queue.clone());
        let body = match next_element::<DecodedBody<'de>, A>(&mut seq)? {
            DecodedBody::Command(words) => Body::Command(words),
            DecodedBody::Payload(payload) => Body::Payload(self.bytes.slice_ref(payload)),
        };
        let options =
            seq.next_element::<Known>()?.map(|Known(options)| self.reuse_previous_options(options));
        Ok(NewJob { id, queue, body, options })
    }
}

impl NewJobSeed<'_> {
    /// Reuses the previous job's options if they equal `options`.
    fn reuse_previous_options(&mut self, options: Options) -> Arc<Options> {
        match &self.options {
            Some(former) if **former == options => Arc::clone(former),
            Some(_) | None => Arc::clone(self.options.insert(Arc::new(options))),
        }
    }
}

/// A decoded body. The MessagePack type distinguishes a command from a payload.
enum DecodedBody<'de> {
    Command(Vec<String>),
    Payload(&'de [u8]),
}

impl<'de> Deserialize<'de> for DecodedBody<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(BodyVisitor)
    }
}

struct BodyVisitor;

impl<'de> Visitor<'de> for BodyVisitor {
    type Value = DecodedBody<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the words of a command, or the bytes of a payload")
    }

    fn visit_borrowed_bytes<E: serde::de::Error>(
        self,
        bytes: &'de [u8],
    ) -> Result<DecodedBody<'de>, E> {
        Ok(DecodedBody::Payload(bytes))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<DecodedBody<'de>, A::Error> {
        let mut words = Vec::new();
        while let Some(word) = seq.next_element()? {
            words.push(word);
        }
        Ok(DecodedBody::Command(words))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::{Pair, StatusUpdate};
    use crate::jobs::job::Verdict;
    use crate::jobs::output_layout::Layout;
    use crate::types::{Fence, Incarnation};
    use proptest::prelude::*;

    fn submits() -> impl Strategy<Value = Stamped> {
        let payload = proptest::collection::vec(any::<u8>(), 0..300);
        let job = (any::<[u8; 16]>(), "[a-c]{1,40}", payload, 0..20_u8).prop_map(|it| {
            let (id, queue, payload, kind) = it;
            let body = match kind {
                0 => Body::Command(vec!["true".into()]),
                _ => Body::Payload(payload.into()),
            };
            let options = match kind {
                1 => Some(Options { retries: 3, ..Options::default() }),
                2..10 => Some(Options::for_group(format!("g{}", kind % 2).parse().unwrap())),
                _ => None,
            };
            let options = options.map(Arc::new);
            NewJob { options, ..NewJob::plain(JobId(id), QueueName::new(&queue).unwrap(), body) }
        });
        let jobs = proptest::collection::vec(job, 0..20);
        (any::<u64>(), jobs)
            .prop_map(|(now, jobs)| Stamped { now: Millis(now), command: Command::SubmitJob(jobs) })
    }

    fn assignments() -> impl Strategy<Value = Command> {
        let pair = (any::<[u8; 16]>(), "[a-l]", any::<u64>()).prop_map(|(id, name, number)| Pair {
            job: JobId(id),
            worker: name.parse().unwrap(),
            incarnation: Incarnation(number),
        });
        proptest::collection::vec(pair, 0..20).prop_map(Command::AssignJob)
    }

    fn reports() -> impl Strategy<Value = Command> {
        let exit_code = proptest::option::of(-1..300);
        let error = proptest::option::weighted(0.1, "[a-c]{0,3}");
        let fields = (any::<([u8; 16], u64, bool, bool)>(), exit_code, any::<Vec<u8>>(), error);
        let update =
            fields.prop_map(|((id, fence, completed, output_cut), exit_code, output, error)| {
                let (output, layout) = (output.into(), Layout::NONE);
                let verdict = Verdict { completed, exit_code, output, output_cut, error, layout };
                AttemptReport::from(StatusUpdate { job: JobId(id), fence: Fence(fence), verdict })
            });
        proptest::collection::vec(update, 0..5).prop_map(Command::BatchUpdateJobStatus)
    }

    proptest! {
        #[test]
        fn fast_path_decodes_assignments_and_error_free_reports(
            command in prop_oneof![assignments(), reports()],
        ) {
            let is_rare = |it: &AttemptReport| {
                it.update.verdict.error.is_some() || it.update.verdict.exit_code == Some(-1)
            };
            let is_left =
                matches!(&command, Command::BatchUpdateJobStatus(all) if all.iter().any(is_rare));
            let stamped = Stamped { now: Millis(7), command };
            let read = codec_fast_path::decode(&encode(&stamped));
            prop_assert_eq!(read, (!is_left).then_some(stamped));
        }

        #[test]
        fn fast_path_agrees_with_serde_on_mutated_entries(
            stamped in prop_oneof![
                submits(),
                prop_oneof![assignments(), reports()]
                    .prop_map(|command| Stamped { now: Millis(7), command }),
            ],
            change in any::<(prop::sample::Index, u8)>(),
        ) {
            let bytes = encode(&stamped);
            prop_assert_eq!(&bytes, &encode_with_serde(&stamped));
            prop_assert_eq!(decode(&bytes), Ok(stamped));
            let mut changed = bytes.to_vec();
            let at = change.0.index(changed.len());
            changed[at] = change.1;
            let changed = Bytes::from(changed);
            prop_assert_eq!(decode(&changed), decode_with_serde(&changed));
        }
    }
}
