//! Proptest strategies for token messages.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use raftq::jobs::access::{By, KeyChange, NewToken, Role, TokenId, TokenView};
use raftq::types::{JobId, Millis};
use raftq::wire::message::{Reply, Request};

fn id() -> impl Strategy<Value = TokenId> {
    "[0-9a-z]{8}".prop_map(|text| text.parse().expect("an id"))
}

fn new_token() -> impl Strategy<Value = NewToken> {
    let queues = vec("[a-z.]{1,20}[*]?", 0..4);
    let role = prop::sample::select(&Role::ALL[..3]);
    let rest = (any::<bool>(), option::of(any::<u64>()), any::<[u8; 32]>());
    (id(), "[!-~]([ -~]{0,40}[!-~])?", role, queues, rest).prop_map(
        |(id, name, role, queues, (commands, expires, digest))| NewToken {
            id,
            digest: digest.into(),
            name,
            role,
            queues: queues.iter().map(|queue| queue.parse().expect("a pattern")).collect(),
            commands,
            expires_ms: expires.map(Millis),
        },
    )
}

pub(super) fn changes() -> impl Strategy<Value = KeyChange> {
    prop_oneof![
        new_token().prop_map(|new| KeyChange::Add(Box::new(new))),
        id().prop_map(KeyChange::Revoke),
        any::<bool>().prop_map(KeyChange::Required),
    ]
}

pub(super) fn on_behalf(ids: impl Strategy<Value = Vec<JobId>>) -> impl Strategy<Value = Request> {
    ("[ -~]{0,64}", option::of(id()), ids).prop_map(|(name, token, ids)| Request::By {
        by: By { name: name.into(), token },
        request: Box::new(Request::CancelJobs { ids }),
    })
}

pub(super) fn tokens() -> impl Strategy<Value = Reply> {
    (any::<bool>(), vec((new_token(), any::<u64>()), 0..4)).prop_map(|(required, tokens)| {
        let view = |(new, created): (NewToken, u64)| TokenView {
            id: new.id,
            name: new.name,
            role: new.role,
            queues: new.queues,
            commands: new.commands,
            expires_ms: new.expires_ms,
            created_ms: Millis(created),
        };
        Reply::Tokens { required, tokens: tokens.into_iter().map(view).collect() }
    })
}
