//! Sample messages about long leases.

use raftq::jobs::intake::Intake;
use raftq::jobs::job::Status;
use raftq::types::{Fence, JobId, Term};
use raftq::wire::frame::Frame;
use raftq::wire::kind::REGISTER_WORKER;
use raftq::wire::message::{Reply, Request, Withdrawn};
use serde::Serialize;

use super::bulk::private;
use super::{Any, job, worker};

const FENCE: Fence = Fence(53_248);

/// Decodes a registration, because its process has a private type.
fn registration() -> Request {
    #[derive(Serialize)]
    struct Kept {
        job: JobId,
        fence: Fence,
    }
    #[derive(Serialize)]
    struct Body {
        worker: &'static str,
        incarnation: u64,
        slots: u32,
        serves: &'static str,
        gave_up: u64,
        process: JobId,
        kept: [Kept; 1],
    }
    let body = Body {
        worker: "mailer-7",
        incarnation: 7,
        slots: 8,
        serves: "commands",
        gave_up: 6,
        process: JobId([9; 16]),
        kept: [Kept { job: job(), fence: FENCE }],
    };
    let body = rmp_serde::to_vec_named(&body).expect("an encoding");
    Request::from_frame(&Frame::new(REGISTER_WORKER, 0, body.into())).expect("a registration")
}

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let withdrawn = vec![Withdrawn { fence: FENCE, status: Some(Status::Cancelled) }];
    let (term, intake, leases) = (Term(7), Intake::Open, vec![private((FENCE, 30_000))]);
    let attempts = vec![private((job(), "mail", FENCE, worker(), 30_000, false, 1000, 31_000))];
    let default = raftq::Lease::Auto;
    vec![
        ("REGISTER_WORKER with kept attempts", 22, Any::Request(registration())),
        ("REGISTERED with leases", 22, Any::Reply(Reply::ProcessRegistered { withdrawn })),
        (
            "HEARTBEAT_ACK with leases",
            23,
            Any::Reply(Reply::LeasesRenewed { term, intake, withdrawn: Vec::new(), leases }),
        ),
        (
            "LIST_LEASES",
            24,
            Any::Request(Request::ListLeases { job: None, worker: Some(worker()) }),
        ),
        ("LEASES", 24, Any::Reply(Reply::Leases { default, attempts, more: false })),
        ("FORGET_WORKER", 25, Any::Request(Request::ForgetWorker { worker: worker() })),
    ]
}
