//! The leases that simulated clients request, for single jobs and as the cluster's default.

use std::ops::Range;

use fastrand::Rng;

use crate::jobs::lease::Lease;
use crate::jobs::limits::LimitsChange;
use crate::jobs::options::{Options, Setup};
use crate::wire::message::Request;

/// Some outages are shorter than these leases, and some are longer.
const FIXED_MS: Range<u64> = 3500..20_000;

/// Gives about a quarter of all `draw` values a lease, `at_most_once`, or both.
pub(super) fn maybe_with_lease_options(options: Options, draw: u8) -> Options {
    let share = u64::from(draw / 16);
    let fixed = Lease::Fixed(FIXED_MS.start + (FIXED_MS.end - FIXED_MS.start) * share / 16);
    let (lease, at_most_once) = match draw % 16 {
        0 => (Some(fixed), false),
        1 => (Some(fixed), true),
        2 => (None, true),
        3 => (Some(if share < 8 { Lease::Auto } else { Lease::SHORTEST }), false),
        _ => return options,
    };
    let may_run_again = options.retries > 0 || options.interruptions > Some(0);
    let setup = Setup { lease, at_most_once: at_most_once && !may_run_again, ..Setup::default() };
    Options { setup: setup.shared(), ..options }
}

/// Changes the default lease. Every value lets all jobs finish, so nobody needs to undo this.
pub(super) fn random_default_lease_change(rng: &mut Rng) -> Request {
    let lease = match rng.u32(0..4) {
        0 => Lease::SHORTEST,
        1 => Lease::Fixed(rng.u64(FIXED_MS)),
        _ => Lease::Auto,
    };
    Request::ChangeLimits(LimitsChange { lease: Some(lease), ..LimitsChange::default() })
}
