//! Checks that no element starts while its array is at its limit.
//!
//! The check counts the elements itself, and uses none of the machine's counters.

use crate::jobs::command::Event;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::Status;
use crate::queue::machine::Machine;
use crate::sim::checks::ordering::OrderChecker;
use crate::sim::violation::Violation;

/// Checks the jobs that an entry has assigned.
pub(super) fn check_array_limits(
    machine: &Machine,
    events: &[Event],
    order: &OrderChecker,
) -> Result<(), Violation> {
    for event in events {
        let Event::Assigned { job, .. } = event else { continue };
        let Some(array) = machine.job(*job).and_then(|it| machine.job(it.options().batch?)) else {
            continue;
        };
        let (id, options) = (array.id, array.options());
        let Some((size, limit)) = options.array_size().zip(options.array_limit()) else { continue };
        let statuses = (0..size).filter_map(|at| machine.status_of(element_id(id, at.into())));
        let running = statuses.filter(|status| *status == Status::Running).count();
        let stopping = order.stopping_jobs().filter(|it| it.options().batch == Some(id)).count();
        if running + stopping > limit as usize {
            return Err(format!(
                "array {id} has {running} running and {stopping} stopping elements after job {job} \
                 started; expected at most {limit} in total"
            ));
        }
    }
    Ok(())
}
