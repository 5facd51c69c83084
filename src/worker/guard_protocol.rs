//! The frames on the two pipes between a node and its guard. A frame is a length followed by a
//! MessagePack value.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::jobs::job::attempt::Attempt;
use crate::jobs::job::owners::AccountFault;
use crate::jobs::job::{Body, Verdict};
use crate::jobs::options::Setup;
use crate::jobs::resources::{MEMORY, Resource, Usage};
use crate::types::{Fence, GroupName, JobId, QueueName};
use crate::worker::clock::Moment;
use crate::worker::emptied_files::RESUMES;
use crate::worker::job_variables;
use crate::worker::output_files::OutputDir;
use crate::worker::proc::ENV_IS_CHILD;

/// Maximum size of a frame body. The largest valid frame has 1 MiB of command, payload or output. A
/// longer frame closes the pipe.
pub const FRAME_BYTES_MAX: usize = 2 << 20;

/// The length prefix is a big-endian `u32`.
const LENGTH_BYTES: usize = 4;

/// A message from a node to its guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "orders are handled one at a time")]
pub enum Order {
    /// Starts a command. The guard sends [`Event::Started`] if the command starts, and then
    /// [`Event::Ended`].
    Start(Start),
    /// Sends `SIGTERM` to a command's process group, then `SIGKILL`. The order is ignored if the
    /// command has exited.
    Kill {
        fence: Fence,
        /// The time between the two signals.
        grace: Duration,
    },
    /// Sends `SIGKILL` to every command that has no lease of its own, because the node has lost its
    /// lease.
    KillAll,
    /// Extends the lease. The guard ignores a deadline that is earlier than its current deadline.
    Lease { until: Moment },
    /// Reads a command's output. The guard sends [`Event::Seen`] once there is output. If the
    /// guard's queue is full, it drops the response and the node retries.
    Look(Look),
    /// Stops all commands and then the guard, as closing the pipe does.
    Stop,
}

/// An order that lengthens a command's lease. The guard ignores it if the command has exited or
/// already has a longer lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Prolong {
    pub(crate) fence: Fence,
    pub(crate) lease_ms: u64,
}

/// A frame on the order pipe.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "orders are handled one at a time")]
pub(super) enum GuardRequest {
    Order(Order),
    Prolong(Prolong),
    Configure(Configure),
}

/// An order that replaces the guard's settings. A guard that has received one also sends
/// [`Measurement`]s. The enum gives the frame a name that no [`Order`] has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Configure {
    Settings(Settings),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) output: Option<OutputDir>,
    /// The cgroup in which the guard may create others.
    pub(super) cgroups: Option<OsString>,
    /// The worker's slots. An older worker that has restarted its guard omits them.
    #[serde(default)]
    pub(super) slots: u32,
    /// The worker's name, for errors.
    #[serde(default)]
    pub(super) worker: String,
}

/// A message from a guard that is not an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Measurement {
    /// What a command has used. Its [`Event::Ended`] follows.
    Usage(Fence, Usage),
    FileCreated,
    /// A command did not start because of its owner's account. Its [`Event::Ended`] follows.
    AccountFault(Fence, AccountFault),
}

/// Reads a frame of the event pipe, like [`read_frame`].
pub(super) fn read_event_or_measurement(
    pipe: &mut impl Read,
) -> io::Result<Option<Result<Event, Measurement>>> {
    read_frame_with(pipe, |body| match decode(body) {
        Ok(event) => Ok(Ok(event)),
        Err(error) => decode(body).map(Err).or(Err(error)),
    })
}

/// A request for a command's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Look {
    /// Identifies the response.
    pub ticket: u64,
    pub fence: Fence,
    /// The job id must match, so that a fence alone cannot expose another job's output.
    pub job: JobId,
    /// Offset of the first requested byte.
    pub from: u64,
    /// The node stops waiting for the response at this time.
    pub until: Moment,
}

/// A range of a command's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub attempt: u32,
    /// Offset of the first byte. This offset is higher than the requested offset if earlier bytes
    /// were dropped.
    pub from: u64,
    /// The bytes, at most [`crate::worker::guard::output_buffers::PIECE_BYTES_MAX`].
    pub bytes: Bytes,
    /// No more output follows.
    pub over: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The attempt's fencing token. The node and the guard also identify the attempt by its fence.
    pub fence: Fence,
    pub job: JobId,
    pub attempt: u32,
    /// After this time the command is killed and the attempt fails.
    pub timeout_ms: Option<u64>,
    /// The program and its arguments.
    pub argv: Vec<String>,
    pub queue: QueueName,
    /// For `worker --exec`, `stdin` is the payload, and may be as large as any payload.
    pub setup: Setup,
    /// Set if the cluster starts commands in a clean environment by default.
    pub clean: bool,
    pub group: Option<GroupName>,
    /// The job's `keep_output` option.
    pub keep_output: Option<u32>,
    /// The variables for the job's metadata, cron, resources and credentials. They are not in
    /// `setup`, which may have as many variables as its decoder accepts.
    pub variables: BTreeMap<String, String>,
    /// The attempt's lease. If it exceeds 3 s, the command outlives the node's lease.
    #[serde(default)]
    pub lease_ms: Option<u64>,
    /// The command is killed if it uses more memory.
    #[serde(default)]
    pub memory_limit_bytes: Option<u64>,
    /// The account for the command, if `owner_group` is set too.
    #[serde(default)]
    pub owner: Option<GroupName>,
    /// The worker's `--run-as-owner`.
    #[serde(default)]
    pub owner_group: Option<String>,
}

impl Start {
    /// Builds a `Start` for a command job. If `exec` is set, the `Start` runs `exec` instead, with
    /// the job's payload as stdin. Returns `None` if the job has the wrong kind of body.
    pub(crate) fn for_attempt(whole: Attempt, exec: Option<&[String]>) -> Option<Self> {
        let Attempt { id: job, queue, attempt, fence, timeout_ms, setup, clean, details, body } =
            whole;
        let asked = setup.as_deref().unwrap_or(Setup::NONE);
        let (argv, mut setup, clean) = match (body, exec) {
            (Body::Command(argv), None) => (argv, asked.clone(), clean),
            (Body::Payload(payload), Some(argv)) => {
                (argv.to_vec(), Setup { stdin: Some(payload), ..asked.for_payload() }, false)
            }
            (Body::Command(_), Some(_)) | (Body::Payload(_), None) => return None,
        };
        let mut variables =
            job_variables::metadata_and_cron_variables(&details.meta, details.cron.as_deref());
        variables.extend(job_variables::for_granted_resources(details.slots, &details.resources));
        let credentials = job_variables::CREDENTIALS.map(|name| setup.env.remove_entry(name));
        variables.extend(credentials.into_iter().flatten());
        if details.has_checkpoints && (setup.stdout_path.is_some() || setup.stderr_path.is_some()) {
            variables.insert(RESUMES.into(), String::new());
        }
        variables.extend(details.is_child.then(|| (ENV_IS_CHILD.into(), "1".into())));
        let memory_limit_bytes = details.resources.get(MEMORY).map(Resource::amount);
        Some(Self {
            fence,
            job,
            attempt,
            timeout_ms,
            argv,
            queue,
            setup,
            clean,
            group: details.group,
            keep_output: details.keep_output,
            variables,
            lease_ms: details.lease_ms,
            memory_limit_bytes,
            owner: details.run_as_owner,
            owner_group: None,
        })
    }
}

/// A message from a guard to its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Started {
        fence: Fence,
        /// The pid, which is also the process group id.
        pid: u32,
    },
    /// The command and the rest of its process group have exited.
    Ended {
        fence: Fence,
        verdict: Verdict,
        /// The guard killed the command, because the node requested it or the lease expired. The
        /// verdict is ignored.
        taken: bool,
    },
    /// The command could not start because the host ran out of processes, memory or file
    /// descriptors. The job has not failed.
    Unfit {
        fence: Fence,
        /// A description of the resource shortage.
        why: String,
    },
    /// The guard received a stop signal. The commands may have received the same signal.
    Signalled,
    /// The response to [`Order::Look`].
    Seen {
        ticket: u64,
        /// `None` if the guard has no such command.
        piece: Option<Piece>,
    },
    /// Acknowledges a lease, which shows that the guard is alive.
    Leased { until: Moment },
}

/// Writes and flushes one frame. A value above [`FRAME_BYTES_MAX`] fails with `InvalidData`, and
/// nothing is written.
pub fn write_frame<T: Serialize>(pipe: &mut impl Write, value: &T) -> io::Result<()> {
    pipe.write_all(&encode_frame(value)?)?;
    pipe.flush()
}

pub(super) fn encode_frame<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    let body = rmp_serde::to_vec(value)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    checked_length(length)?;
    let mut frame = Vec::with_capacity(LENGTH_BYTES + body.len());
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(&body);
    Ok(frame)
}

/// Reads one frame, blocking. Returns `None` at end of file. A malformed frame fails with
/// `InvalidData`, and a partial frame with `UnexpectedEof`.
pub fn read_frame<T: DeserializeOwned>(pipe: &mut impl Read) -> io::Result<Option<T>> {
    read_frame_with(pipe, decode)
}

fn read_frame_with<T>(
    pipe: &mut impl Read,
    decode: fn(&[u8]) -> io::Result<T>,
) -> io::Result<Option<T>> {
    let mut length = [0; LENGTH_BYTES];
    let Some((first, rest)) = length.split_first_mut() else { return Ok(None) };
    if pipe.read(std::slice::from_mut(first))? == 0 {
        return Ok(None);
    }
    pipe.read_exact(rest)?;
    let mut body = vec![0; checked_length(u32::from_be_bytes(length))?];
    pipe.read_exact(&mut body)?;
    decode(&body).map(Some)
}

/// An incremental frame decoder.
#[derive(Debug, Default)]
pub struct Frames {
    /// Holds at most one partial frame plus the bytes of one read.
    bytes: Vec<u8>,
}

impl Frames {
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, if any. After `InvalidData` the pipe is unusable.
    pub fn take<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        self.decode_next_frame_with(decode)
    }

    /// Like [`Frames::take`], for the order pipe.
    pub(super) fn take_request(&mut self) -> io::Result<Option<GuardRequest>> {
        self.decode_next_frame_with(|body| match decode(body) {
            Ok(order) => Ok(GuardRequest::Order(order)),
            Err(error) => decode(body)
                .map(GuardRequest::Prolong)
                .or_else(|_| decode(body).map(GuardRequest::Configure))
                .or(Err(error)),
        })
    }

    fn decode_next_frame_with<T>(
        &mut self,
        decode: fn(&[u8]) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let Some((length, rest)) = self.bytes.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let bytes = checked_length(u32::from_be_bytes(*length))?;
        let Some(body) = rest.get(..bytes) else { return Ok(None) };
        let value = decode(body)?;
        self.bytes.drain(..LENGTH_BYTES + bytes);
        Ok(Some(value))
    }
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> io::Result<T> {
    rmp_serde::from_slice(body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Rejects a frame length above [`FRAME_BYTES_MAX`].
fn checked_length(length: u32) -> io::Result<usize> {
    usize::try_from(length).ok().filter(|bytes| *bytes <= FRAME_BYTES_MAX).ok_or_else(|| {
        let text = format!("a frame of {length} bytes; at most {FRAME_BYTES_MAX}");
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::CollectExt;
    use crate::jobs::job::attempt::JobDetails;
    use crate::jobs::options::ENV_COUNT_MAX;
    use crate::mutations::for_each_mutation;

    fn start(words: &[&str]) -> Order {
        let argv = words.iter().map(ToString::to_string).collect();
        Order::Start(Start {
            fence: Fence(4096),
            job: JobId([7; 16]),
            attempt: 2,
            timeout_ms: Some(9),
            argv,
            queue: QueueName::default(),
            setup: Setup { stdin: Some(Bytes::from_static(b"in")), ..Setup::default() },
            clean: true,
            group: GroupName::new("customer 42").ok(),
            keep_output: Some(1 << 20),
            variables: [("RAFTQ_CRON".to_owned(), "nightly".to_owned())].into(),
            lease_ms: Some(8000),
            memory_limit_bytes: Some(1 << 30),
            owner: GroupName::new("alice").ok(),
            owner_group: Some("lab".into()),
        })
    }

    #[test]
    fn job_with_metadata_and_maximum_variables_reaches_the_guard() {
        let env = (0..ENV_COUNT_MAX).map(|n| (format!("V{n}"), String::new())).collect_map();
        let setup = Setup { env, ..Setup::default() };
        let mut details = JobDetails::NONE;
        details.meta.insert("task", "charge");
        let assignment = Attempt {
            id: JobId([7; 16]),
            queue: QueueName::default(),
            attempt: 1,
            fence: Fence(4096),
            timeout_ms: None,
            setup: setup.shared(),
            clean: false,
            details,
            body: Body::Command(vec!["true".into()]),
        };
        let frame = encode_frame(&Start::for_attempt(assignment, None).unwrap()).unwrap();
        let start: Start = read_frame(&mut frame.as_slice()).unwrap().unwrap();
        assert_eq!(start.setup.env.len(), ENV_COUNT_MAX);
        assert_eq!(start.variables["RAFTQ_META_TASK"], "charge");
    }

    #[test]
    fn frames_written_are_read_back_in_order() {
        let orders = [start(&["echo", "hello"]), Order::KillAll, Order::Lease { until: Moment(9) }];
        let mut pipe = Vec::new();
        for order in &orders {
            write_frame(&mut pipe, order).unwrap();
        }
        let mut reader = pipe.as_slice();
        for order in &orders {
            assert_eq!(read_frame::<Order>(&mut reader).unwrap().as_ref(), Some(order));
        }
        assert_eq!(read_frame::<Order>(&mut reader).unwrap(), None);
    }

    #[test]
    fn frames_split_at_any_byte_are_reassembled() {
        let mut pipe = Vec::new();
        write_frame(&mut pipe, &start(&["a", "b"])).unwrap();
        write_frame(&mut pipe, &Order::Stop).unwrap();
        for cut in 0..pipe.len() {
            let (mut frames, mut taken) = (Frames::default(), Vec::new());
            for part in [&pipe[..cut], &pipe[cut..]] {
                frames.push(part);
                while let Some(order) = frames.take::<Order>().unwrap() {
                    taken.push(order);
                }
            }
            assert_eq!(taken, [start(&["a", "b"]), Order::Stop]);
        }
    }

    #[test]
    fn lease_extensions_and_other_requests_decode_from_the_same_stream() {
        let (mut frames, prolong) = (Frames::default(), Prolong { fence: Fence(0), lease_ms: 1 });
        frames.push(&encode_frame(&prolong).unwrap());
        frames.push(&encode_frame(&Order::KillAll).unwrap());
        frames.push(&encode_frame(&"unknown").unwrap());
        assert_eq!(frames.take_request().unwrap(), Some(GuardRequest::Prolong(prolong)));
        assert_eq!(frames.take_request().unwrap(), Some(GuardRequest::Order(Order::KillAll)));
        assert!(frames.take_request().is_err());
    }

    #[test]
    fn frame_of_four_gigabytes_is_rejected_before_its_body() {
        let mut frames = Frames::default();
        frames.push(&[0xff; LENGTH_BYTES]);
        assert!(frames.take::<Order>().is_err());
        let mut pipe: &[u8] = &[0xff; 16];
        assert!(read_frame::<Order>(&mut pipe).is_err());
    }

    #[test]
    fn truncated_frame_is_an_error() {
        let mut pipe = Vec::new();
        write_frame(&mut pipe, &Order::Stop).unwrap();
        pipe.pop();
        assert!(read_frame::<Order>(&mut pipe.as_slice()).is_err());
    }

    #[test]
    fn both_frame_readers_agree_on_mutated_orders() {
        for_each_mutation(&encode_frame(&start(&["echo", "hello"])).unwrap(), |mut bytes| {
            let mut frames = Frames::default();
            frames.push(bytes);
            let order = match frames.take_request() {
                Ok(Some(GuardRequest::Order(order))) => Some(order),
                Ok(_) | Err(_) => None,
            };
            assert_eq!(order, read_frame::<Order>(&mut bytes).ok().flatten());
        });
    }
}
