//! Checks whether a history of overlapping operations is linearizable.
//!
//! This is the search of Wing and Gong with Lowe's memoization. Operations are placed in order, one
//! at a time. An operation must precede every operation that was invoked after it returned. Each
//! combination of placed operations and model state is visited only once. An operation with an
//! unknown outcome may be placed at any time after its invocation, or never. A search that exceeds
//! its limit is [`Verdict::Undecided`], which must not count as a pass.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

/// Default step limit. A legal history of one job takes about one step per operation.
pub const STEPS_MAX: u64 = 20_000_000;

/// How many of the most recently placed operations to show for an illegal history.
const SHOWN_MAX: usize = 8;

/// A sequential specification.
pub trait Model {
    /// An operation with its outcome.
    type Op;
    /// One model state may represent several real states, because the system can change state
    /// without an operation.
    type State: Clone + Ord + std::fmt::Debug;

    fn initial(&self) -> Self::State;

    /// Applies the operation to `state`, and adds to `next` every state that matches the recorded
    /// outcome. If the outcome is unknown, assumes that the operation took effect.
    fn step(&self, state: &Self::State, op: &Self::Op, next: &mut Vec<Self::State>);

    /// Returns whether the search can skip later positions for an operation that changed nothing.
    /// The result is true for a read. The result is false for a write of the current value, because
    /// the search may need that write later to restore the value.
    fn settles(&self, op: &Self::Op) -> bool;

    /// Returns an operation's rank, if it has one. Ranked operations must occur in ascending order.
    /// The search never skips a ranked operation, so it need not try every subset.
    fn rank(&self, _op: &Self::Op) -> Option<u64> {
        None
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<O> {
    pub op: O,
    pub invoked: u64,
    /// `None` if the outcome is unknown. Equal return and invocation times count as overlapping.
    pub returned: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Legal { steps: u64 },
    /// No valid order exists.
    Illegal(Illegal),
    /// The step limit was reached. This fails the test.
    Undecided { steps: u64 },
}

/// The longest ordering that the search found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Illegal {
    /// The placed operations in order, as indexes into the history.
    pub placed: Vec<usize>,
    /// The candidates for the next position. The search rejected all of them.
    pub stuck: Vec<usize>,
    /// The state at that point.
    pub state: String,
}

impl Illegal {
    /// Describes the operations that could not be ordered, one per line.
    pub fn describe<O>(
        &self,
        show: impl Fn(&Operation<O>) -> String,
        history: &[Operation<O>],
    ) -> String {
        let line = |at: &usize| match history.get(*at) {
            Some(operation) => format!("    {}\n", show(operation)),
            None => String::new(),
        };
        let skipped = self.placed.len().saturating_sub(SHOWN_MAX);
        let placed: String = self.placed.iter().skip(skipped).map(line).collect();
        let stuck: String = self.stuck.iter().map(line).collect();
        format!(
            "no order of these operations is valid; expected one. The longest valid prefix has {} \
             of {} operations, and ends with:\n{placed}  It leads to {}, where none of these can \
             follow:\n{stuck}",
            self.placed.len(),
            history.len(),
            self.state
        )
    }
}

/// Searches for an order that the model allows, in at most `steps_max` steps.
pub fn check<M: Model>(model: &M, history: &[Operation<M::Op>], steps_max: u64) -> Verdict {
    Search::new(model, history, steps_max).run()
}

/// A placed operation and the data needed to backtrack.
struct LinearizedOp<S> {
    op: usize,
    before: S,
    /// Other states that the operation may have produced.
    others: Vec<S>,
    /// The operation changed nothing, so backtracking need not try other positions for it.
    is_settled: bool,
}

/// `list` holds the events of the unplaced operations in time order. Operation `i` has the
/// invocation event `i` and the return event `count + i`.
struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a [Operation<M::Op>],
    steps_max: u64,
    list: EventList,
    /// Unplaced operations with a known outcome.
    unplaced: usize,
    /// Unplaced operations with a known outcome and a rank.
    ranked: BTreeSet<(u64, usize)>,
    placed: Vec<LinearizedOp<M::State>>,
    state: M::State,
    /// The XOR of the placed operations' keys. Two sets collide with a probability of 1 in 10^38.
    set: u128,
    keys: Vec<u128>,
    seen: BTreeSet<(u128, M::State)>,
    steps: u64,
    best: Option<Illegal>,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, history: &'a [Operation<M::Op>], steps_max: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(history.len() as u64);
        let mut search = Self {
            model,
            ranked: BTreeSet::new(),
            history,
            steps_max,
            list: EventList::new(history),
            unplaced: history.iter().filter(|operation| operation.returned.is_some()).count(),
            placed: Vec::new(),
            state: model.initial(),
            set: 0,
            keys: history.iter().map(|_| rng.u128(..)).collect(),
            seen: BTreeSet::new(),
            steps: 0,
            best: None,
        };
        search.ranked = (0..history.len()).filter_map(|op| search.operation_rank(op)).collect();
        search
    }

    fn operation_rank(&self, op: usize) -> Option<(u64, usize)> {
        let known = self.history.get(op).filter(|operation| operation.returned.is_some())?;
        Some((self.model.rank(&known.op)?, op))
    }

    fn run(mut self) -> Verdict {
        let mut next = Vec::new();
        let mut cursor = self.list.first();
        while self.unplaced > 0 {
            if self.steps >= self.steps_max {
                return Verdict::Undecided { steps: self.steps };
            }
            self.steps += 1;
            cursor = match self.history.get(cursor) {
                Some(operation) => {
                    next.clear();
                    self.model.step(&self.state, &operation.op, &mut next);
                    if self.try_linearize(cursor, &mut next) {
                        self.list.first()
                    } else {
                        self.list.next_event(cursor)
                    }
                }
                // The search could not place this operation before its return event.
                None => {
                    self.record_if_deepest_dead_end(cursor);
                    match self.backtrack() {
                        Some(cursor) => cursor,
                        None => return Verdict::Illegal(self.best.expect("it was noted")),
                    }
                }
            };
        }
        Verdict::Legal { steps: self.steps }
    }

    /// Places an operation, and moves to the last unvisited state in `next`.
    fn try_linearize(&mut self, op: usize, next: &mut Vec<M::State>) -> bool {
        let rank = self.operation_rank(op);
        if rank.zip(self.ranked.first()).is_some_and(|(own, lowest)| own.0 > lowest.0) {
            return false;
        }
        let set = self.set ^ self.operation_hash(op);
        let unchanged = next.len() == 1 && next.first() == Some(&self.state);
        let operation = self.history.get(op);
        let is_settled =
            unchanged && operation.is_some_and(|operation| self.model.settles(&operation.op));
        while let Some(state) = next.pop() {
            if !self.seen.insert((set, state.clone())) {
                continue;
            }
            let before = std::mem::replace(&mut self.state, state);
            let others = std::mem::take(next);
            self.placed.push(LinearizedOp { op, before, others, is_settled });
            self.set = set;
            let is_known = self.has_known_outcome(op);
            self.list.unlink_operation(op, is_known);
            if let Some(rank) = rank {
                self.ranked.remove(&rank);
            }
            self.unplaced -= usize::from(is_known);
            return true;
        }
        false
    }

    /// Backtracks to the last operation that has an alternative. Returns the position at which the
    /// search continues.
    fn backtrack(&mut self) -> Option<usize> {
        loop {
            let LinearizedOp { op, before, others, is_settled } = self.placed.pop()?;
            let is_known = self.has_known_outcome(op);
            self.list.relink_operation(op, is_known);
            self.ranked.extend(self.operation_rank(op));
            self.unplaced += usize::from(is_known);
            self.set ^= self.operation_hash(op);
            self.state = before;
            if is_settled {
                continue;
            }
            let mut others = others;
            if self.try_linearize(op, &mut others) {
                return Some(self.list.first());
            }
            return Some(self.list.next_event(op));
        }
    }

    fn has_known_outcome(&self, op: usize) -> bool {
        self.history.get(op).is_some_and(|operation| operation.returned.is_some())
    }

    fn operation_hash(&self, op: usize) -> u128 {
        self.keys.get(op).copied().unwrap_or_default()
    }

    fn record_if_deepest_dead_end(&mut self, at: usize) {
        if self.best.as_ref().is_some_and(|best| best.placed.len() >= self.placed.len()) {
            return;
        }
        let mut stuck = Vec::new();
        let mut cursor = self.list.first();
        while cursor != at {
            stuck.push(cursor);
            cursor = self.list.next_event(cursor);
        }
        let placed = self.placed.iter().map(|placed| placed.op).collect();
        self.best = Some(Illegal { placed, stuck, state: format!("{:?}", self.state) });
    }
}

/// A doubly linked list of events in time order, with constant-time removal and reinsertion.
struct EventList {
    count: usize,
    next: Vec<usize>,
    prev: Vec<usize>,
}

impl EventList {
    fn new<O>(history: &[Operation<O>]) -> Self {
        let count = history.len();
        let calls = history.iter().enumerate().map(|(at, it)| (it.invoked, 0, at));
        let returns = history
            .iter()
            .enumerate()
            .filter_map(|(at, it)| it.returned.map(|time| (time, 1, count + at)));
        let mut events: Vec<(u64, u8, usize)> = calls.chain(returns).collect();
        events.sort_unstable();
        let end = 2 * count;
        let mut list = Self { count, next: vec![end; end + 1], prev: vec![end; end + 1] };
        let mut last = end;
        for (_, _, event) in events {
            list.link(last, event);
            last = event;
        }
        list.link(last, end);
        list
    }

    fn link(&mut self, from: usize, to: usize) {
        if let Some(next) = self.next.get_mut(from) {
            *next = to;
        }
        if let Some(prev) = self.prev.get_mut(to) {
            *prev = from;
        }
    }

    fn first(&self) -> usize {
        self.next_event(2 * self.count)
    }

    fn next_event(&self, event: usize) -> usize {
        self.next.get(event).copied().unwrap_or_default()
    }

    fn previous_event(&self, event: usize) -> usize {
        self.prev.get(event).copied().unwrap_or_default()
    }

    /// Unlinks an operation's invocation event, and its return event if the outcome is known. The
    /// removed events keep their own links.
    fn unlink_operation(&mut self, op: usize, is_known: bool) {
        self.unlink(op);
        if is_known {
            self.unlink(self.count + op);
        }
    }

    /// Reverses the last `unlink_operation`.
    fn relink_operation(&mut self, op: usize, is_known: bool) {
        if is_known {
            self.relink(self.count + op);
        }
        self.relink(op);
    }

    fn unlink(&mut self, event: usize) {
        self.link(self.previous_event(event), self.next_event(event));
    }

    fn relink(&mut self, event: usize) {
        let (before, after) = (self.previous_event(event), self.next_event(event));
        self.link(before, event);
        self.link(event, after);
    }
}
