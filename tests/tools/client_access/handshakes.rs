//! When a rejected handshake is final, against scripted nodes.

use raftq::jobs::token_format;
use raftq::wire::hello::Reject;
use raftq::wire::message::Code;

use super::program::{Program, for_both_clients};
use crate::needs::Test;
use crate::support::scripted_node::{Node, Received, accept_submits, closed_addr};

pub(crate) fn tests() -> Vec<Test> {
    for_both_clients! {
        [] => {
            a_worker_keeps_trying_while_only_a_minority_rejects_its_token,
            a_token_that_half_of_the_nodes_reject_fails_before_the_timeout,
            a_node_that_rejects_a_token_is_skipped_for_one_that_accepts_it,
            a_worker_keeps_trying_while_nodes_are_unavailable,
        }
    }
}

fn rejecting(code: Code) -> (String, Received) {
    let mut node = Node::bind();
    node.reject = Some(Reject::new(code, "scripted rejection"));
    (node.addr.clone(), node.serve(accept_submits))
}

fn use_token(program: &Program) {
    program.write_setting("token", token_format::make(|| fastrand::u8(..)).expose());
}

fn a_worker_keeps_trying_while_only_a_minority_rejects_its_token(mut program: Program) {
    let (empty, seen) = rejecting(Code::Unauthenticated);
    program.addrs = [empty, closed_addr(), closed_addr()].join(",");
    use_token(&program);
    program.submit(4).expect(4, "scripted rejection");
    let before = seen.connections();
    let mut worker = program.worker();
    worker.run_until("it retries", |_| seen.connections() > before + 12);
    assert_eq!(worker.log().matches("scripted rejection").count(), 1);
}

fn a_token_that_half_of_the_nodes_reject_fails_before_the_timeout(mut program: Program) {
    program.addrs = [rejecting(Code::Unauthenticated).0, closed_addr()].join(",");
    use_token(&program);
    program.expect_prompt_rejection("scripted rejection");
}

fn a_node_that_rejects_a_token_is_skipped_for_one_that_accepts_it(mut program: Program) {
    let good = Node::bind();
    let [first, second] = [(); 2].map(|()| rejecting(Code::Unauthenticated).0);
    program.addrs = [first, second, good.addr.clone()].join(",");
    good.serve(accept_submits);
    use_token(&program);
    program.submit(30).expect(0, "");
}

fn a_worker_keeps_trying_while_nodes_are_unavailable(mut program: Program) {
    let (starting, seen) = rejecting(Code::Unavailable);
    program.addrs = starting;
    use_token(&program);
    program.submit(4).expect(4, "scripted rejection");
    let before = seen.connections();
    assert!(before > 1, "the submit did not retry");
    program.worker().run_until("it retries", |_| seen.connections() > before + 5);
}
