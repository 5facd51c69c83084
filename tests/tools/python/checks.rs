//! Runs the checks in `client_checks.py` and `worker_checks.py`: threads, forks and signals.

use crate::needs::{PYTHON, Test, python, python_path, tests};
use crate::support::harness::{Cluster, quoted};
use crate::support::shell::{ExitAndOutput, shell};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            threads_and_forks_get_their_own_responses_through_a_leader_kill,
            a_child_forked_while_other_threads_connect_can_use_the_client,
            the_pool_is_bounded_and_long_polls_starve_no_request,
            an_interrupted_or_closed_connection_is_not_reused,
            wait_keeps_the_results_of_purged_jobs,
            a_retry_can_ignore_prerequisites,
            retry_succeeds_if_dependency_cycle_checks_need_several_log_entries,
            a_long_batch_keeps_the_order_of_its_groups,
            invalid_arguments_are_rejected_and_truncated_output_is_reported,
            handlers_can_use_multiprocessing_fork_and_a_shared_client,
            forked_copies_of_a_worker_are_separate_workers,
            double_sigterm_counts_as_one_graceful_stop,
            cancelled_job_is_reported_only_after_its_handler_returns,
            timed_out_handler_still_counts_towards_the_queue_limit,
            job_queued_behind_a_stuck_handler_is_released,
            a_worker_with_stuck_handlers_logs_their_stacks_and_exits,
            reused_handler_threads_run_concurrently_and_leak_no_state,
            a_worker_starts_and_stops_without_polling,
            a_worker_polls_the_new_leader_while_the_old_one_is_frozen,
        }
    }
}

/// Runs Python with `scripts/raftq.py` on its path.
fn run(cluster: &Cluster, arguments: &str) -> ExitAndOutput {
    let (python, root) = (quoted(python()), quoted(env!("CARGO_MANIFEST_DIR")));
    let path = format!("{}:{root}/tests/tools/python", quoted(python_path()));
    shell(cluster, &format!("PYTHONPATH={path} exec {python} -B -m {arguments}"))
}

#[track_caller]
fn check(cluster: &Cluster, arguments: &str) {
    let (code, _, stderr) = run(cluster, arguments);
    assert_eq!(code, 0, "{arguments}: {stderr}");
}

fn single_node() -> Cluster {
    Cluster::start("python checks", 1, &["--slots", "0"])
}

/// `RAFTQ_TEST_PYTHON_REQUESTS` sets the number of requests.
fn threads_and_forks_get_their_own_responses_through_a_leader_kill() {
    let cluster = Cluster::start("python sharing", 3, &["--slots", "0"]);
    check(&cluster, &format!("client_checks leader_kill {}", cluster.pid(cluster.leader())));
}

/// `RAFTQ_TEST_PYTHON_FORKS` sets the number of forks. With TLS, the threads also hold OpenSSL's
/// locks.
fn a_child_forked_while_other_threads_connect_can_use_the_client() {
    let cluster = Cluster::start_encrypted("python forks", 1, &["--slots", "0"]);
    check(&cluster, "client_checks fork_while_busy");
}

fn the_pool_is_bounded_and_long_polls_starve_no_request() {
    let cluster = Cluster::start("python pool", 1, &[]);
    check(&cluster, "client_checks long_polls");
    check(&cluster, "client_checks exhausted_pool");
}

fn an_interrupted_or_closed_connection_is_not_reused() {
    let cluster = single_node();
    check(&cluster, "client_checks interrupts");
    check(&cluster, &format!("client_checks closed_by_node {}", cluster.pid(1)));
}

fn wait_keeps_the_results_of_purged_jobs() {
    check(&single_node(), "client_checks purged_results");
}

fn invalid_arguments_are_rejected_and_truncated_output_is_reported() {
    let cluster = Cluster::start("python input", 1, &[]);
    check(&cluster, "client_checks ignored_input");
    assert_eq!(run(&cluster, "raftq submit --id '' -- true").0, 2);
    let (code, _, stderr) = run(&cluster, "raftq submit --wait -- seq 6000");
    assert!(code == 0 && stderr.contains("is truncated"), "{stderr}");
}

fn handlers_can_use_multiprocessing_fork_and_a_shared_client() {
    check(&single_node(), "worker_checks child_processes");
}

fn forked_copies_of_a_worker_are_separate_workers() {
    check(&single_node(), "worker_checks forked_workers");
}

fn double_sigterm_counts_as_one_graceful_stop() {
    check(&single_node(), "worker_checks doubled_sigterm");
}

fn cancelled_job_is_reported_only_after_its_handler_returns() {
    check(&single_node(), "worker_checks withdrawn_job");
}

fn a_long_batch_keeps_the_order_of_its_groups() {
    check(&single_node(), "client_checks batch_order");
}

fn a_retry_can_ignore_prerequisites() {
    check(&Cluster::start("python retry", 1, &["--slots", "1"]), "client_checks ignore_after");
}

fn retry_succeeds_if_dependency_cycle_checks_need_several_log_entries() {
    check(&single_node(), "client_checks costly_retry");
}

fn timed_out_handler_still_counts_towards_the_queue_limit() {
    check(&single_node(), "worker_checks timed_out_handler");
}

fn job_queued_behind_a_stuck_handler_is_released() {
    check(&single_node(), "worker_checks job_behind_a_stuck_handler");
}

fn reused_handler_threads_run_concurrently_and_leak_no_state() {
    check(&single_node(), "worker_checks reused_threads");
}

fn a_worker_starts_and_stops_without_polling() {
    check(&single_node(), "worker_checks no_polling");
}

fn a_worker_polls_the_new_leader_while_the_old_one_is_frozen() {
    let cluster = Cluster::start("python poll", 3, &["--slots", "0"]);
    let pids = [1, 2, 3].map(|id| cluster.pid(id).to_string()).join(" ");
    check(&cluster, &format!("worker_checks frozen_leader {pids}"));
}

fn a_worker_with_stuck_handlers_logs_their_stacks_and_exits() {
    let (code, _, stderr) = run(&single_node(), "worker_checks stuck_handlers");
    assert_eq!(code, 1, "{stderr}");
    let (_, last_words) = stderr.split_once("stuck handlers block all").expect(&stderr);
    assert_eq!(last_words.matches("in read_without_timeout").count(), 2, "{stderr}");
    assert!(last_words.contains("HandlersStuck"), "{stderr}");
}
