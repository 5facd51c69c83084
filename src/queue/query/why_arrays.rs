//! Explains an array by the state of its elements.

use crate::jobs::dependencies::Members;
use crate::jobs::dependencies::array::INDEX;
use crate::jobs::job::Status;
use crate::jobs::reason::{JobReason, format_count};
use crate::queue::job::Job;
use crate::queue::machine::Machine;

impl Job {
    /// Returns the index of an array's element.
    pub(crate) fn element_index(&self) -> Option<&str> {
        self.options().batch.and(self.options().meta.get(INDEX))
    }
}

impl Machine {
    /// Iterates over an array's elements that have this status. This reads every element, so call
    /// it on an image.
    pub(crate) fn elements_with_status<'a>(
        &'a self,
        array: &'a Job,
        status: Status,
    ) -> impl Iterator<Item = &'a Job> {
        let may_have_any = array.members().is_some_and(|members| match status {
            Status::Pending | Status::Running => members.open > 0,
            Status::Completed => members.completed > 0,
            Status::Failed => members.failed > 0,
            Status::Cancelled => members.cancelled > 0,
        });
        self.inputs_of(array)
            .take_while(move |_| may_have_any)
            .filter(move |it| it.status == status)
    }

    /// Explains that an element waits for a place under its array's limit.
    pub(super) fn array_limit_reason(&self, element: &Job) -> Option<JobReason> {
        let places = self.indexes.arrays().get_for_element(element)?;
        let (job, limit, running) = (element.options().batch?, places.limit?, places.active);
        let is_next_in_line =
            !element.is_held_by_array_limit() && places.remaining_concurrency() > 0;
        if is_next_in_line || places.can_admit_element() || element.has_unmet_start_condition() {
            return None;
        }
        let ready = places.ready.get_min().filter(|_| places.remaining_concurrency() > 0);
        let ready = ready.map(|(_, id)| {
            format!(", and the other places go to earlier elements, such as job {id}")
        });
        let text = format!(
            "Its array runs at most {} at once: {} running or stopping{}. To change the limit: \
             raftq update {job} --array-limit N",
            format_count(limit.into(), "element", "elements"),
            format_count(running, "is", "are"),
            ready.unwrap_or_default()
        );
        Some(JobReason::ArrayAtLimit { text, job, running, limit })
    }

    /// Adds an array's counts, its first failed, running and pending elements, and the reasons why
    /// that pending element waits. Does nothing for any other job.
    pub(super) fn add_array_element_reasons(&self, array: &Job, reasons: &mut Vec<JobReason>) {
        let (Some(members), Some(size)) = (array.members(), array.options().array_size()) else {
            return;
        };
        let running = self.elements_with_status(array, Status::Running).count() as u64;
        let text = describe_counts(array, members, size.into(), running);
        let (submitted, failed) = (members.submitted(), members.failed);
        reasons.push(JobReason::Array { text, submitted, running, failed });
        for status in [Status::Failed, Status::Running, Status::Pending] {
            let Some(element) = self.elements_with_status(array, status).next() else { continue };
            let (job, word) = (element.id, status.as_str());
            // The caller's token may not allow another queue.
            if element.queue != array.queue {
                let text = format!("The first {word} element is job {job}, in another queue.");
                reasons.push(JobReason::Element { text, job, status });
                continue;
            }
            let index = element.element_index().map(|it| format!(" (index {it})"));
            let error = element.ending.as_ref().map(|it| it.as_failed_attempt());
            let error = error.map(|it| it.summary_with_exit_code());
            let rest = match error.filter(|it| !it.is_empty()) {
                Some(error) => format!(": {}.", error.trim_end_matches('.')),
                None if status == Status::Pending => ":".into(),
                None => ".".into(),
            };
            let index = index.unwrap_or_default();
            let text = format!("The first {word} element is job {job}{index}{rest}");
            reasons.push(JobReason::Element { text, job, status });
            if status == Status::Pending {
                let mut own = self.pending_reasons(element);
                own.retain(|reason| !reasons.contains(reason));
                reasons.extend(own);
            }
        }
    }
}

fn describe_counts(array: &Job, members: &Members, size: u64, running: u64) -> String {
    let counts = [
        (members.completed, "completed"),
        (members.failed, "failed"),
        (members.cancelled, "cancelled"),
        (running, "running"),
        (members.open.saturating_sub(running), "pending"),
        (size.saturating_sub(members.submitted()), "not submitted"),
    ];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let counts: Vec<String> = counts.map(|(count, word)| format!("{count} {word}")).collect();
    let size = format_count(size, "element", "elements");
    let text = format!("It is an array of {size}: {}.", counts.join(", "));
    if members.closed || array.status.is_final() {
        return text;
    }
    format!("{text} If its submit was interrupted, repeat that command with --id {}.", array.id)
}
