//! Sample messages for groups, and for what follows a failed attempt.

use raftq::jobs::groups::GroupRuleChange;
use raftq::jobs::next_step::{AttemptNote, NextStep, Note};
use raftq::types::Fence;
use raftq::wire::message::{Reply, Request};

use super::{Any, job, mail};

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let change = GroupRuleChange::OrderedLimit(1);
    let note = AttemptNote::new(job(), Fence(53_248), Note::Next(NextStep::HoldGroup(30_000)));
    let groups = serde_json::json!([{
        "queue": "mail",
        "rules": {"limit": 1, "ordered": true},
        "count": 200,
        "busiest": [{"name": "acme", "pending": 41, "running": 1}],
    }]);
    vec![
        (
            "CHANGE_GROUP_RULES",
            16,
            Any::Request(Request::ChangeGroupRules { queue: mail(), change }),
        ),
        ("LIST_GROUPS", 17, Any::Request(Request::ListGroups { queues: vec![mail()], limit: 1 })),
        ("GROUPS", 17, Any::Reply(Reply::Groups(serde_json::from_value(groups).expect("groups")))),
        ("RUN_NOW", 18, Any::Request(Request::RunNow { ids: vec![job()] })),
        ("NOTE_ATTEMPT", 19, Any::Request(Request::NoteAttempt(note))),
    ]
}
