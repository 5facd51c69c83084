//! The signals of a job in a unit test, where each attempt begins after the last one's deadline.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::jobs::job::signals::{Received, WaitRequest};

#[derive(Clone, Debug, Default)]
pub(super) struct TestSignals {
    values: Vec<SentValue>,
    started: BTreeSet<String>,
    timed_out: BTreeSet<String>,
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
    pub(super) fn send(&mut self, signal: &str, key: Option<&str>, value: Bytes) {
        let content = Received { value, key: key.map(String::from) };
        match self.values.iter_mut().find(|it| it.signal == signal && it.content.key == content.key)
        {
            Some(known) => known.content = content,
            None => self.values.push(SentValue { signal: signal.into(), content, reader: None }),
        }
    }

    /// Returns the outcome of a wait, or `None` if the wait is open.
    pub(super) fn resolve(&mut self, wait: &WaitRequest) -> Option<Option<Received>> {
        let name = wait.name.to_string();
        if wait.signal.is_some() && self.timed_out.contains(&name) {
            return Some(None);
        }
        let mut values = self.values.iter_mut().filter(|it| it.signal == wait.signal_name());
        if let Some(sent) = values.find(|it| it.reader.as_ref().is_none_or(|it| *it == name)) {
            sent.reader = Some(name);
            return Some(Some(sent.content.clone()));
        }
        if self.started.insert(name.clone()) && wait.timeout_ms > 0 {
            return None;
        }
        self.timed_out.insert(name);
        Some(None)
    }
}
