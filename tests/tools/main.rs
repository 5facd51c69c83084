//! Tests that need an optional tool or root.
//!
//! The standard harness cannot skip a test at run time, so this binary uses `libtest-mimic`, and
//! each module lists its tests in a function `tests`. A test whose needs are not met is reported as
//! ignored, with the reason. With `RAFTQ_REQUIRE_TOOLS=1` it fails instead.

#![expect(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "tests panic on anything unexpected, and use real time and threads"
)]

#[path = "../support/mod.rs"]
pub mod support;

mod access;
mod browser;
mod certificates;
mod client_access;
mod discovery;
mod disk;
mod http_workers;
mod hung_mounts;
mod init;
mod job_tokens;
mod launcher;
mod memory;
mod needs;
mod owner_isolation;
mod proxies;
mod python;
mod resources;
mod run;
mod run_as_owner;
mod service;
mod terminal;
mod users;

use std::env;
use std::process::ExitCode;

use libtest_mimic::Arguments;

fn main() -> ExitCode {
    let mut args = Arguments::from_args();
    args.test_threads =
        args.test_threads.or_else(|| env::var("RUST_TEST_THREADS").ok()?.parse().ok());
    let are_tools_required = env::var_os("RAFTQ_REQUIRE_TOOLS").is_some_and(|it| !it.is_empty());
    if let Err(error) = needs::check_chosen_python() {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    // The longest tests start first.
    let tests = [
        proxies::tests(),
        memory::tests(),
        browser::tests(),
        http_workers::tests(),
        python::tests(),
        access::tests(),
        certificates::tests(),
        client_access::tests(),
        discovery::tests(),
        disk::tests(),
        hung_mounts::tests(),
        init::tests(),
        job_tokens::tests(),
        launcher::tests(),
        owner_isolation::tests(),
        resources::tests(),
        run::tests(),
        run_as_owner::tests(),
        service::tests(),
        terminal::tests(),
        users::tests(),
    ];
    let trials = tests.into_iter().flatten().map(|test| test.into_trial(are_tools_required));
    let conclusion = libtest_mimic::run(&args, trials.collect());
    browser::stop();
    conclusion.exit_code()
}
