//! Hints and warnings for the commands that change the rules of a queue or of its groups.

use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::session::Session;
use crate::types::QueueName;
use crate::wire::message::{QueueChanged, QueueView};

/// Adds advice to a change whose outcome is unknown.
pub(in crate::cli) fn with_retry_advice(failure: Failure, session: &Session) -> Failure {
    if failure.exit != Exit::Unknown {
        return failure;
    }
    let message = format!("it is unknown whether the queue was changed: {}", failure.message);
    Failure::new(Exit::Unknown, message)
        .hint("It is safe to repeat the command.")
        .hint(format!("Or check: {} queue list", session.program()))
}

pub(in crate::cli) fn warn_if_queue_unused(
    queue: &QueueName,
    changed: QueueChanged,
    session: &Session,
) {
    if changed.pending > 0 || changed.running > 0 {
        return;
    }
    let Ok(queues) = session.queues() else { return };
    let has_ended = |it: &QueueView| it.completed > 0 || it.failed > 0 || it.cancelled > 0;
    if !queues.iter().any(|it| it.name == *queue && has_ended(it)) {
        narrate(&format!(
            "raftq: queue '{queue}' has no jobs; the rule applies to future jobs. To check the \
             name: {} queue list",
            session.program()
        ));
    }
}
