//! The options that affect neither when a job starts, nor on which worker.

use crate::jobs::command_setup::Setup;
use crate::jobs::options::{Options, PRIORITY_DEFAULT, UniqueUntil};

/// Returns whether a job with these options is scheduled like a job without any.
///
/// The patterns name every field, so that a new option does not compile until it is classified. An
/// option that is matched by `_` is neutral.
pub(super) fn are_scheduling_neutral(options: &Options) -> bool {
    let Options {
        ttl_ms: _,
        timeout_ms: _,
        retries: _,
        backoff_ms: _,
        backoff_max_ms: _,
        interruptions: _,
        meta: _,
        keep_output: _,
        priority: PRIORITY_DEFAULT,
        delay_ms: None,
        at_ms: None,
        unique: None,
        unique_for_ms: None,
        unique_until: UniqueUntil::Finished,
        replace: false,
        after_failed: None,
        batch: None,
        hold: false,
        group: None,
        cron: None,
        on_failure: None,
        tags,
        after,
        setup,
    } = options
    else {
        return false;
    };
    tags.is_empty() && after.is_empty() && setup.as_deref().is_none_or(is_scheduling_neutral_setup)
}

fn is_scheduling_neutral_setup(setup: &Setup) -> bool {
    let Setup {
        chdir: _,
        env: _,
        shared_env: _,
        stdin: _,
        stdout_path: _,
        stderr_path: _,
        kill_after_ms: _,
        ok_codes: _,
        final_codes: _,
        lease: _,
        lease_min_ms: _,
        at_most_once: _,
        parent: _,
        submitter_queues: _,
        slots: None | Some(1),
        array_size: None,
        array_digest: None,
        array_limit: None,
        owner: None,
        owner_is_admin: false,
        need,
    } = setup
    else {
        return false;
    };
    need.is_empty()
}
