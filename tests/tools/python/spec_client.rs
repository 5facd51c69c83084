//! The client at the top of `wire-spec.md` works as it is printed.

use std::process::Command;

use crate::needs::{PYTHON, Test, python, tests};
use crate::support::harness::Cluster;

pub(crate) fn tests() -> Vec<Test> {
    tests! { [PYTHON] => { example_client_in_the_specification_runs_a_job_through_any_node, } }
}

fn example_client_in_the_specification_runs_a_job_through_any_node() {
    let (_, rest) = include_str!("../../../wire-spec.md").split_once("```python\n").unwrap();
    let (source, _) = rest.split_once("```").unwrap();
    assert!(source.lines().count() <= 40, "{} lines", source.lines().count());
    let cluster = Cluster::start("spec client", 3, &[]);
    for node in cluster.ids() {
        let output =
            Command::new(python()).args(["-c", source, cluster.addr(node)]).output().unwrap();
        assert!(output.status.success() && output.stdout == b"hello\n", "{output:?}");
    }
}
