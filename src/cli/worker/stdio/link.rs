//! The open runs and requests of the application, and the routing of its lines to them.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::{mpsc, oneshot};
use serde_json::json;

use crate::cli::worker::stdio::input::{AskId, LINE_BYTES_MAX, Line, Outcome, Request, read_line};
use crate::cli::worker::stdio::output::{Reply, run_line, stop_line};
use crate::client::worker::context::{Abandoned, Context};
use crate::types::{Fence, JobId};

/// Maximum number of open requests and unread lines together. It bounds the queues of this module.
const BACKLOG_MAX: usize = 1 << 16;

/// What decides the end of the worker.
#[derive(Debug)]
pub(super) enum Event {
    Drain,
    /// The input has ended, usually because the application has exited.
    Closed,
    /// The output is closed. The input may still have results.
    Unwritable,
    InvalidLine(u64, String),
    /// The handlers of these jobs do not stop, and fill all slots.
    Stuck(Vec<JobId>),
}

/// What the application says to one run.
pub(super) enum Message {
    Request(Ask, Request),
    End(Outcome),
}

/// Starts a submit, with the job as JSON or the reason why it was not read.
pub(super) type Submitter<'a> = &'a dyn Fn(Ask, Result<String, String>);

pub(super) struct Link {
    state: Mutex<State>,
    /// The lines for the writer. `None` ends it.
    lines: crossbeam_channel::Sender<Option<String>>,
    /// The worker ends soon after any event but the single `Drain`.
    events: mpsc::UnboundedSender<Event>,
    slots: usize,
}

#[derive(Default)]
struct State {
    /// The runs that the application has not answered. There is at most one for each slot.
    runs: BTreeMap<Fence, Run>,
    newest_run: Option<Fence>,
    asks: BTreeMap<AskId, OpenAsk>,
    has_drained: bool,
    is_stopping: bool,
    is_released: bool,
    is_exiting: bool,
}

struct Run {
    context: Context,
    inbox: mpsc::UnboundedSender<Message>,
    is_stuck: bool,
}

struct OpenAsk {
    /// `None` for a submit.
    run: Option<Fence>,
    /// The application is running this step's function.
    step_end: Option<oneshot::Sender<Outcome>>,
}

/// An open request. Dropping it tells the application to unwind.
pub(super) struct Ask {
    link: Arc<Link>,
    pub(super) id: AskId,
    reply: Option<Reply>,
}

impl Ask {
    pub(super) fn reply(mut self, reply: Reply) {
        self.reply = Some(reply);
    }

    /// Lets the application run a step's function, and returns its outcome.
    pub(super) async fn run_step(&self) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        self.link.lock().asks.entry(self.id).and_modify(|it| it.step_end = Some(sender));
        self.link.write(Reply::go().into_line(self.id));
        outcome.await.expect("the request stays open")
    }
}

impl Drop for Ask {
    fn drop(&mut self) {
        let mut state = self.link.lock();
        // A running function waits for no reply. It gets one for its `save`.
        if state.asks.remove(&self.id).is_some_and(|it| it.step_end.is_none()) {
            self.link.write(self.reply.take().unwrap_or_else(Reply::unwind).into_line(self.id));
        }
    }
}

impl Link {
    pub(super) fn new(
        lines: crossbeam_channel::Sender<Option<String>>,
        events: mpsc::UnboundedSender<Event>,
        slots: usize,
    ) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), lines, events, slots })
    }

    /// Sends a job to the application. The messages end without an answer if the runs are released.
    pub(super) fn start_run(
        &self,
        context: &Context,
        payload: &[u8],
    ) -> mpsc::UnboundedReceiver<Message> {
        let (line, (inbox, messages)) = (run_line(context, payload), mpsc::unbounded());
        let (run, mut state) = (context.fence(), self.lock());
        if !state.is_released {
            state.runs.insert(run, Run { context: context.clone(), inbox, is_stuck: false });
            state.newest_run = state.newest_run.max(Some(run));
            self.write(line);
        }
        messages
    }

    pub(super) fn stop_run(&self, run: Fence, why: Abandoned) {
        let state = self.lock();
        let why = match why {
            Abandoned::Cancelled => "cancelled",
            Abandoned::TimedOut => "timeout",
            Abandoned::TakenAway if state.is_stopping => "shutdown",
            Abandoned::TakenAway => "lease",
        };
        if state.runs.contains_key(&run) {
            self.write(stop_line(run, why));
        }
    }

    pub(super) fn mark_stuck(&self, run: Fence) {
        let runs = &mut self.lock().runs;
        runs.entry(run).and_modify(|it| it.is_stuck = true);
        let stuck = runs.values().filter(|it| it.is_stuck).map(|it| it.context.id());
        let stuck: Vec<_> = stuck.collect();
        if stuck.len() >= self.slots {
            self.notify(Event::Stuck(stuck));
        }
    }

    pub(super) fn mark_stopping(&self) {
        self.lock().is_stopping = true;
    }

    /// Gives up on the answers of an application that has exited.
    pub(super) fn release_runs(&self) {
        let mut state = self.lock();
        state.is_released = true;
        state.runs.clear();
    }

    /// Rejects further submits, and returns whether any has no reply yet.
    pub(super) fn close_for_submits(&self) -> bool {
        let mut state = self.lock();
        state.is_exiting = true;
        state.asks.values().any(|it| it.run.is_none())
    }

    pub(super) fn end_output(&self) {
        let _writer_has_failed = self.lines.send(None).is_err();
    }

    pub(super) fn notify(&self, event: Event) {
        let _worker_has_ended = self.events.unbounded_send(event).is_err();
    }

    /// Routes lines until the input ends or has an invalid one. It never waits for the application
    /// to read, because that may be waiting to write.
    pub(super) fn read_lines(self: &Arc<Self>, mut input: impl BufRead, submit: Submitter<'_>) {
        let lines = std::iter::from_fn(|| read_line(&mut input, LINE_BYTES_MAX));
        let invalid = (1..).zip(lines).find_map(|(number, line)| {
            let why = line.and_then(|line| self.route(line, submit)).err()?;
            Some(Event::InvalidLine(number, why))
        });
        self.notify(invalid.unwrap_or(Event::Closed));
    }

    fn route(self: &Arc<Self>, line: Line, submit: Submitter<'_>) -> Result<(), String> {
        let context = |run| Ok::<_, String>(self.lock().run(run)?.map(|it| it.context.clone()));
        match line {
            Line::Empty => {}
            Line::Drain => {
                if !std::mem::replace(&mut self.lock().has_drained, true) {
                    self.notify(Event::Drain);
                }
            }
            Line::Submit(ask, job) => {
                let ask = self.open_ask(ask, None)?;
                let is_exiting = self.lock().is_exiting;
                match is_exiting {
                    true => ask.reply(json!({ "error": "the worker is exiting" }).into()),
                    false => submit(ask, job),
                }
            }
            Line::Log(run, text) => context(run)?.iter().for_each(|it| it.log(&text)),
            Line::Progress(run, percent, note) => {
                context(run)?.iter().for_each(|it| it.progress(percent, &note));
            }
            Line::RunEnd(run, outcome) => {
                let mut state = self.lock();
                state.run(run)?;
                let Run { inbox, .. } = (state.runs.remove(&run))
                    .ok_or_else(|| format!("run {run} already has an answer"))?;
                let _handler_has_panicked = inbox.unbounded_send(Message::End(outcome)).is_err();
            }
            Line::StepEnd(run, ask, outcome) => self.end_step(run, ask, outcome)?,
            Line::Request(run, ask, request) => {
                let inbox = self.lock().run(run)?.map(|it| it.inbox.clone());
                // A late request is dropped here, which tells its sender to unwind.
                let message = Message::Request(self.open_ask(ask, Some(run))?, request);
                let _is_late = inbox.is_none_or(|inbox| inbox.unbounded_send(message).is_err());
            }
        }
        Ok(())
    }

    fn open_ask(self: &Arc<Self>, id: AskId, run: Option<Fence>) -> Result<Ask, String> {
        let asks = &mut self.lock().asks;
        if asks.contains_key(&id) {
            return Err(format!("ask {id} is still open: give each request its own number"));
        } else if asks.len() + self.lines.len() >= BACKLOG_MAX {
            return Err(format!("{BACKLOG_MAX} requests are open, or have unread replies"));
        }
        asks.insert(id, OpenAsk { run, step_end: None });
        Ok(Ask { link: Arc::clone(self), id, reply: None })
    }

    fn end_step(self: &Arc<Self>, run: Fence, ask: AskId, outcome: Outcome) -> Result<(), String> {
        let mut state = self.lock();
        if state.run(run)?.is_none() && !state.asks.contains_key(&ask) {
            drop(state);
            // The attempt has ended without this step.
            return self.open_ask(ask, Some(run)).map(drop);
        }
        let open = state.asks.get_mut(&ask).filter(|it| it.run == Some(run));
        let step_end = (open.and_then(|it| it.step_end.take()))
            .ok_or_else(|| format!("ask {ask} is not a step of run {run} that has got `go`"))?;
        let _attempt_is_ending = step_end.send(outcome).is_err();
        Ok(())
    }

    fn write(&self, line: String) {
        let _writer_has_failed = self.lines.send(Some(line)).is_err();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns `None` for a run that has ended.
    fn run(&self, run: Fence) -> Result<Option<&Run>, String> {
        match self.newest_run >= Some(run) {
            true => Ok(self.runs.get(&run)),
            false => Err(format!("the worker has sent no run \"{run}\"")),
        }
    }
}
