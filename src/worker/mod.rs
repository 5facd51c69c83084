//! The worker that runs commands, in a node and in `raftq worker`.
//!
//! The worker consists of two processes. The main process decides what runs. The [`guard`] is its
//! child, and the parent of every command. The guard kills the commands when their lease expires,
//! even if the main process was killed or stopped.
//!
//! ```text
//! worker: runner -> guard_link == orders, lease ==> guard -> command, command, command
//!                <- guard_link <== results ========          (a process group each)
//! ```
//!
//! The main process has three layers. The inner two do no I/O, so the simulator runs them too.
//!
//! | layer | task |
//! |---|---|
//! | [`runner`] | passes inputs to the supervisor, and executes its actions |
//! | [`supervisor`] | decides when to start and kill commands, and watches the guard |
//! | `client::worker_protocol` | registers, heartbeats and reports, for every Rust worker |
//!
//! # One command, from assignment to report
//!
//! 1. A node applies an `AssignJob` entry. If the job is for its own worker, the replica emits
//!    `Notice::Begin`. The node adds the job's credentials to the notice's `Attempt`.
//!    `raftq worker` gets its assignments by long poll.
//! 2. The runner passes the notice to the `Supervisor`, which passes the assignment down to
//!    `WorkerProtocol`.
//! 3. The protocol holds the `Attempt` until the worker has a free slot and a valid
//!    lease. It then returns the attempt to the supervisor as an order to start.
//! 4. The supervisor converts the attempt into a `Start`. The runner sends that through
//!    [`guard_link`] as `guard_protocol::Order::Start`, which is not the protocol's order type.
//! 5. The guard starts the command in a new process group, and enforces its timeout. A thread for
//!    the command collects its output, and sends back a `Verdict` after its processes have exited.
//! 6. The supervisor decides what the exit means. Usually it passes the verdict to the protocol.
//!    If a shutdown interrupted the command, it has the job released instead.
//! 7. The protocol batches reports, and retries them until a leader responds. The runner sends
//!    each request with `Host::call`, which uses a TCP client even on the leader.
//! 8. The report becomes a log entry. The state machine accepts it only with the job's current
//!    fence, and then finishes or retries the job.
//!
//! # Leases
//!
//! The worker may run commands only while a leader acknowledges its heartbeats. Each
//! acknowledgement extends the lease, which the worker passes on to the guard. The leader waits
//! longer than the lease before it reassigns a job, so two attempts do not overlap. An attempt
//! with a long lease has a deadline of its own.

pub mod clock;
pub(crate) mod emptied_files;
pub(crate) mod equipment;
mod frame_writer;
pub(crate) mod free_space;
mod gpus;
pub mod guard;
pub mod guard_link;
pub mod guard_protocol;
pub mod huge_pages;
pub(crate) mod hung_paths;
pub(crate) mod job_endpoint;
mod job_variables;
pub mod live_output;
pub mod orphans;
pub(crate) mod output_files;
pub(crate) mod owner_accounts;
pub(crate) mod proc;
mod process_secret;
pub mod runner;
pub(crate) mod script;
pub(crate) mod served_output;
pub(crate) mod steps;
pub(crate) mod stop_signals;
pub mod supervisor;
mod system_tool;
pub mod user;
pub(crate) mod working_directory;
