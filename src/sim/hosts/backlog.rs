//! Keeps a healthy cluster busy with small commands, and submits large ones among them.
//!
//! The ordinary clients submit in short bursts, so their large jobs would start in a pause even
//! without a reservation. The checks are those of every world, in `checks/resources.rs`.

use fastrand::Rng;

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::sim::actors::resources::with_largest_resource_request;
use crate::sim::event::{Caller, EventKind, Requester};
use crate::sim::violation::Violation;
use crate::sim::world::World;
use crate::types::{JobId, Millis, QueueName};
use crate::wire::message::Request;

const DURATION_MS: u64 = 6_000;

/// The range of a world's interval between submits.
const GAP_MS: std::ops::Range<u64> = 20..120;

/// One in this many submits is a large job.
const LARGE_ONE_IN: u32 = 15;

/// On one in this many steps, the last large job is cancelled.
const CANCEL_ONE_IN: u32 = 20;

pub(super) fn run_backlog_workload(world: &mut World, rng: &mut Rng) -> Result<(), Violation> {
    let (gap_ms, shares_queue, mut last_large) = (rng.u64(GAP_MS), rng.bool(), None);
    for corr in 0..DURATION_MS / gap_ms {
        let id = JobId::new(Millis(world.now), rng.u128(..));
        let request = match last_large.take_if(|_| rng.u32(0..CANCEL_ONE_IN) == 0) {
            Some(large) => Request::CancelJobs { ids: vec![large] },
            None if rng.u32(0..LARGE_ONE_IN) == 0 => {
                last_large = Some(id);
                submit_request(id, "large", with_largest_resource_request(Options::default()))
            }
            None if shares_queue && rng.bool() => submit_request(id, "large", Options::default()),
            None => submit_request(id, "small", Options::default()),
        };
        if let Some(to) = world.leader() {
            let asker = Requester { caller: Caller::Submitter, corr };
            world.schedule_after(
                1,
                EventKind::Request { to, request: Box::new(request), requester: asker },
            );
        }
        world.run_for(gap_ms)?;
        world.submitter_replies.clear();
    }
    Ok(())
}

fn submit_request(id: JobId, queue: &str, options: Options) -> Request {
    let queue = QueueName::new(queue).expect("the name is valid");
    let (body, options) = (Body::Command(vec!["true".into()]), Options::shared(options));
    Request::SubmitJob(NewJob { id, queue, body, options })
}
