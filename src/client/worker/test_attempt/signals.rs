//! The signals of a job in a unit test, where each attempt begins after the last one's deadline.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::jobs::checkpoints::failures::matches_redo;
use crate::jobs::job::calls::DIGEST_BYTES;
use crate::jobs::job::signals::{Received, WaitRequest};
use crate::types::JobId;

#[derive(Clone, Debug, Default)]
pub(in crate::client::worker) struct TestSignals {
    values: Vec<SentValue>,
    started: BTreeSet<String>,
    /// The waits that have reached their deadline, and whether each is a sleep.
    timed_out: BTreeMap<String, bool>,
    /// The timeout that a manual retry reopens.
    last_timeout: Option<String>,
    calls: BTreeMap<String, TestCall>,
}

/// A call as its first attempt has made it.
#[derive(Clone, Debug)]
pub(in crate::client::worker) struct TestCall {
    pub(in crate::client::worker) child: JobId,
    pub(in crate::client::worker) count: Option<u32>,
    pub(in crate::client::worker) digests: Bytes,
}

impl TestCall {
    /// Returns the position in this call of each child of a replay. Equal children are matched in
    /// order. Fails as a cluster does if the children differ.
    pub(in crate::client::worker) fn positions_of(
        &self,
        replay: &Self,
        name: &str,
    ) -> Result<Vec<usize>, String> {
        let differs = |what: String| {
            format!(
                "{what}: compute timestamps, random ids and lists in a step, so that every attempt \
                 gets the same ones"
            )
        };
        if self.count != replay.count {
            return Err(differs(other_count_error(name, self.count, replay.count)));
        }
        let mut unmatched: Vec<_> = self.digests.chunks(DIGEST_BYTES).map(Some).collect();
        let each = replay.digests.chunks(DIGEST_BYTES).enumerate().map(|(at, digest)| {
            let position =
                unmatched.iter_mut().position(|it| it.take_if(|it| *it == digest).is_some());
            position.ok_or_else(|| {
                differs(match self.count {
                    Some(_) => format!(
                        "the child at index {at} of the call {name:?} was not in its first attempt"
                    ),
                    None => {
                        format!("the call {name:?} has other arguments than in its first attempt")
                    }
                })
            })
        });
        each.collect()
    }
}

pub(in crate::client::worker) fn other_count_error(
    name: &str,
    before: Option<u32>,
    now: Option<u32>,
) -> String {
    let describe =
        |count: Option<u32>| count.map_or("one child".into(), |it| format!("a list of {it}"));
    format!("the call {name:?} was made with {}, and now has {}", describe(before), describe(now))
}

#[derive(Clone, Debug)]
struct SentValue {
    signal: String,
    content: Received,
    /// The wait that has received the value.
    reader: Option<String>,
}

impl TestSignals {
    /// Adds a value, or replaces the one with this key.
    pub(in crate::client::worker) fn send(
        &mut self,
        signal: &str,
        key: Option<&str>,
        value: Bytes,
    ) {
        let content = Received { value, key: key.map(String::from) };
        match self.values.iter_mut().find(|it| it.signal == signal && it.content.key == content.key)
        {
            Some(known) => known.content = content,
            None => self.values.push(SentValue { signal: signal.into(), content, reader: None }),
        }
    }

    /// Records a call. Returns the earlier one with this name, if there is one.
    pub(in crate::client::worker) fn record_call(
        &mut self,
        name: &str,
        call: &TestCall,
    ) -> Option<TestCall> {
        let earlier = self.calls.get(name).cloned();
        self.calls.entry(name.into()).or_insert_with(|| call.clone());
        earlier
    }

    pub(in crate::client::worker) fn has_timed_out(&self, name: &str) -> bool {
        self.timed_out.contains_key(name)
    }

    pub(in crate::client::worker) fn is_resolved(&self, name: &str) -> bool {
        self.timed_out.contains_key(name)
            || self.values.iter().any(|it| it.reader.as_deref() == Some(name))
    }

    /// Returns the outcome of a wait, or `None` if the wait is open.
    pub(in crate::client::worker) fn resolve(
        &mut self,
        wait: &WaitRequest,
    ) -> Option<Option<Received>> {
        let name = wait.name.to_string();
        if self.timed_out.contains_key(&name) {
            return Some(None);
        }
        if !self.is_resolved(&name) {
            self.keep_last_timeout();
        }
        let mut values = self.values.iter_mut().filter(|it| it.signal == wait.signal_name());
        if let Some(sent) = values.find(|it| it.reader.as_ref().is_none_or(|it| *it == name)) {
            sent.reader = Some(name);
            return Some(Some(sent.content.clone()));
        }
        if self.started.insert(name.clone()) && wait.timeout_ms > 0 {
            return None;
        }
        self.last_timeout = (!wait.sleep).then(|| name.clone());
        self.timed_out.insert(name, wait.sleep);
        Some(None)
    }

    pub(in crate::client::worker) fn keep_last_timeout(&mut self) {
        self.last_timeout = None;
    }

    pub(in crate::client::worker) fn reopen_last_timeout(&mut self) {
        if let Some(name) = self.last_timeout.take() {
            self.timed_out.remove(&name);
            self.started.remove(&name);
        }
    }

    /// Reopens the matching timeouts, and returns whether there were any.
    pub(in crate::client::worker) fn redo(&mut self, pattern: &str) -> bool {
        let is_match =
            |name: &String, is_sleep: &mut bool| !*is_sleep && matches_redo(pattern, name);
        let reopened: BTreeMap<_, _> = self.timed_out.extract_if(.., is_match).collect();
        self.started.retain(|name| !reopened.contains_key(name));
        !reopened.is_empty()
    }
}
