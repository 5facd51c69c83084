//! Tokens in the state machine: adding, revoking, expiry, attribution and bootstrap.

use std::sync::Arc;

use crate::jobs::access::{By, KeyChange, NewToken, Role, TOKENS_MAX, TokenId};
use crate::jobs::bulk::UpdateTarget;
use crate::jobs::change::What;
use crate::jobs::command::{
    CancelOutcome, ChangeError, CloseOutcome, Command, KeyOutcome, Outcome, RetryOutcome,
    SubmitOutcome, Untied,
};
use crate::jobs::dependencies::JobIds;
use crate::jobs::job::correction::Correction;
use crate::jobs::job::{Body, NewJob, Serves};
use crate::jobs::options::Options;
use crate::queue::tests::builders::{command, id, payload, queue, registration, worker};
use crate::queue::tests::rig::{Rig, snapshot_round_trip};
use crate::types::{Level, Millis};

pub(crate) fn token(text: &str) -> NewToken {
    NewToken {
        id: text.parse().unwrap(),
        digest: [7; 32].into(),
        name: "alice".into(),
        role: Role::Submitter,
        queues: vec!["mail.*".parse().unwrap()],
        commands: true,
        expires_ms: Some(Millis(5)),
    }
}

fn numbered_token(number: usize) -> NewToken {
    token(&format!("t{number:07}"))
}

fn change(rig: &mut Rig, change: KeyChange) -> KeyOutcome {
    let Outcome::KeysChanged(outcome) = rig.apply(Command::ChangeKeys(change)) else {
        panic!("not the outcome of a change of keys")
    };
    outcome
}

fn add(rig: &mut Rig, new: NewToken) -> KeyOutcome {
    change(rig, KeyChange::Add(Box::new(new)))
}

/// A new cluster requires tokens from its first entry. An upgraded cluster stays open up to the
/// floor, unless they are enabled.
#[test]
fn new_cluster_requires_tokens_but_an_upgraded_one_must_opt_in() {
    let new = Rig::at_level(Level::NEWEST).machine;
    assert!(new.keys().are_required());
    assert_eq!(snapshot_round_trip(&new), new);
    let mut old = Rig::new();
    for level in 2..=Level::FLOOR.0 {
        old.raise_level(Level(level));
    }
    assert!(!old.machine.keys().are_required());
    assert!(old.machine.is_closed_by_level(Level::SAFE_DEFAULTS));
    assert_eq!(change(&mut old, KeyChange::Required(true)), KeyOutcome::Changed);
    assert!(old.machine.keys().are_required());
    assert_eq!(snapshot_round_trip(&old.machine), old.machine);
}

#[test]
fn adding_a_token_is_idempotent_and_revoking_removes_it() {
    let mut rig = Rig::new();
    let before = rig.machine.digest();
    assert_eq!(add(&mut rig, token("k7qm2xpa")), KeyOutcome::Changed);
    assert_eq!(rig.changes.last().unwrap().what, What::KeysChanged);
    // The client retries after a lost response.
    assert_eq!(add(&mut rig, token("k7qm2xpa")), KeyOutcome::Changed);
    assert!(rig.changes.is_empty());
    let other = NewToken { name: "bob".into(), ..token("k7qm2xpa") };
    assert_eq!(add(&mut rig, other), KeyOutcome::Taken);
    assert_ne!(rig.machine.digest(), before);
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
    let id: TokenId = "k7qm2xpa".parse().unwrap();
    assert_eq!(rig.machine.keys().get(&id).unwrap().view().name, "alice");
    assert_eq!(change(&mut rig, KeyChange::Revoke(id)), KeyOutcome::Changed);
    assert_eq!(change(&mut rig, KeyChange::Revoke(id)), KeyOutcome::NotFound);
    assert!(rig.machine.keys().is_empty());
    let bound = NewToken { role: Role::Admin, ..token("k7qm2xpa") };
    assert!(matches!(add(&mut rig, bound), KeyOutcome::Invalid(_)));
}

#[test]
fn full_token_set_evicts_only_long_expired_tokens() {
    let mut rig = Rig::new();
    for number in 0..TOKENS_MAX {
        let expires_ms = (number == 3).then_some(Millis(rig.now + 1));
        assert_eq!(
            add(&mut rig, NewToken { expires_ms, ..numbered_token(number) }),
            KeyOutcome::Changed
        );
    }
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
    assert_eq!(add(&mut rig, numbered_token(TOKENS_MAX)), KeyOutcome::TooMany);
    rig.now += 31 * 24 * 3_600_000;
    assert_eq!(add(&mut rig, numbered_token(TOKENS_MAX)), KeyOutcome::Changed);
    assert!(rig.machine.keys().get(&numbered_token(3).id).is_none());
    assert_eq!(rig.machine.keys().len(), TOKENS_MAX);
}

#[test]
fn entries_and_workers_record_their_token() {
    let mut rig = Rig::new();
    let by = |token: Option<&str>| By {
        name: "alice".into(),
        token: token.map(|text| text.parse().unwrap()),
    };
    rig.submit(command(1));
    rig.apply(Command::By(by(None), Box::new(Command::CancelJob(vec![id(1)]))));
    assert_eq!(rig.changes[0].by, Some(Arc::from("alice")));
    let why = rig.view(1).error;
    assert_eq!(why.as_deref(), Some("cancelled while it waited, by alice"));
    let new = registration("w", 1, 1, Serves::Payloads(vec![queue("mail")]));
    let command = Command::By(by(Some("k7qm2xpa")), Box::new(Command::RegisterWorker(new, None)));
    assert!(command.summary().1.ends_with("by alice"));
    rig.apply(command);
    let owner = rig.machine.worker(&worker("w")).unwrap().owner;
    assert_eq!(owner, Some("k7qm2xpa".parse().unwrap()));
    // Later anonymous commands are not attributed to the previous user.
    rig.register_command_worker("v", 1);
    assert_eq!(rig.machine.worker(&worker("v")).unwrap().owner, None);
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
}

#[test]
fn revoked_token_cannot_be_added_again_at_newer_feature_levels() {
    for (level, added_again) in
        [(Level::MEMBERS, KeyOutcome::Changed), (Level::ACCESS, KeyOutcome::Taken)]
    {
        let mut rig = Rig::at_level(level);
        let before = Arc::clone(rig.machine.keys());
        assert_eq!(add(&mut rig, numbered_token(1)), KeyOutcome::Changed);
        assert_eq!(change(&mut rig, KeyChange::Revoke(numbered_token(1).id)), KeyOutcome::Changed);
        assert_eq!(*rig.machine.keys() == before, level == Level::MEMBERS);
        rig.restore();
        assert_eq!(add(&mut rig, numbered_token(1)), added_again);
    }
}

#[test]
fn revoking_a_certificate_is_idempotent() {
    let mut rig = Rig::at_level(Level::ACCESS);
    let revoke = KeyChange::Revoke(TokenId::for_certificate("laptop"));
    let mut keys = vec![Arc::clone(rig.machine.keys())];
    for _ in 0..2 {
        assert_eq!(change(&mut rig, revoke.clone()), KeyOutcome::Changed);
        keys.push(Arc::clone(snapshot_round_trip(&rig.machine).keys()));
    }
    assert!(keys[0] != keys[1] && keys[1] == keys[2]);
    let disguised = NewToken { id: TokenId::for_certificate("other"), ..numbered_token(1) };
    assert!(matches!(add(&mut rig, disguised), KeyOutcome::Invalid(_)));
}

#[test]
fn command_jobs_need_the_commands_right_from_level_8() {
    for level in [Level::ACCESS, Level::RESILIENCE] {
        let mut rig = Rig::at_level(level);
        add(&mut rig, NewToken { commands: false, ..numbered_token(1) });
        let options = Options { unique: "key".parse().ok(), replace: true, ..Options::default() };
        let job = |number| NewJob {
            options: Options::shared(options.clone()),
            ..payload(number, "mail.a", b"x")
        };
        rig.submit(NewJob { body: Body::Command(vec!["true".into()]), ..job(1) });
        let replacement = SubmitOutcome::Untied(Untied::HolderIsCommand(id(1)));
        for (command, denial) in [
            (Command::RunNow(vec![id(1)]), Outcome::CommandDenied(id(1))),
            (Command::SubmitJob(vec![job(2)]), Outcome::Submitted(vec![replacement])),
        ] {
            let by = By { name: "alice".into(), token: Some(numbered_token(1).id) };
            let outcome = rig.apply(Command::By(by, Box::new(command)));
            assert_eq!(outcome == denial, level == Level::RESILIENCE, "{outcome:?}");
        }
    }
}

#[test]
fn update_requires_the_same_permissions_as_submit() {
    let mut rig = Rig::at_level(Level::PLACEMENT);
    add(&mut rig, NewToken { commands: false, ..numbered_token(1) });
    let command = NewJob { body: Body::Command(vec!["true".into()]), ..payload(3, "mail.a", b"") };
    rig.submit_all([payload(1, "mail.a", b"x"), payload(2, "pay", b"x"), command]);
    let mut update = |number| {
        let by = By { name: "alice".into(), token: Some(numbered_token(1).id) };
        let correction = Box::new(Correction { priority: Some(9), ..Correction::default() });
        let update = Command::UpdateJobs(vec![id(number)], correction, UpdateTarget::Pending);
        rig.apply(Command::By(by, Box::new(update)))
    };
    assert_eq!(update(1), Outcome::JobsChanged(vec![Ok(())]));
    assert_eq!(update(2), Outcome::JobsChanged(vec![Err(ChangeError::NotFound)]));
    assert_eq!(update(3), Outcome::CommandDenied(id(3)));
}

/// The leader cannot check a job that is in its log but not applied, so the state machine does.
#[test]
fn scoped_token_cannot_see_jobs_of_other_queues() {
    let mut rig = Rig::at_level(Level::ACCESS);
    add(&mut rig, numbered_token(1));
    let with = |job, options| NewJob { options: Options::shared(options), ..job };
    for (number, name) in [(1, "mail.high"), (2, "pay")] {
        rig.submit(with(payload(number, name, b"x"), Options { hold: true, ..Options::default() }));
    }
    let mut apply = |command| {
        let by = By { name: "alice".into(), token: Some(numbered_token(1).id) };
        rig.apply(Command::By(by, Box::new(command)))
    };
    let mut submit = |number, options| {
        apply(Command::SubmitJob(vec![with(payload(number, "mail.low", b"x"), options)]))
    };
    let after = |other| Options { after: JobIds::new([id(other)]), ..Options::default() };
    let member = |other| Options { batch: Some(id(other)), ..Options::default() };
    let untied = |why| Outcome::Submitted(vec![SubmitOutcome::Untied(why)]);
    assert_eq!(submit(3, after(1)), Outcome::Submitted(vec![SubmitOutcome::Created]));
    assert_eq!(submit(4, member(1)), Outcome::Submitted(vec![SubmitOutcome::Created]));
    assert_eq!(submit(5, after(2)), untied(Untied::NoPrerequisite(id(2))));
    assert_eq!(submit(6, member(2)), untied(Untied::NoBatch(id(2))));
    assert_eq!(apply(Command::CloseBatch(id(2))), Outcome::BatchClosed(CloseOutcome::NotFound));
    assert_eq!(
        apply(Command::CancelJob(vec![id(2), id(3)])),
        Outcome::Cancelled(vec![CancelOutcome::NotFound, CancelOutcome::Cancelled])
    );
    assert_eq!(
        apply(Command::retrying(vec![id(2), id(3)])),
        Outcome::Retried(vec![RetryOutcome::NotFound, RetryOutcome::Retried])
    );
}
