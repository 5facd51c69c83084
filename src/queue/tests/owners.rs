//! The switch for owners, and who may change a command that has one.

use crate::jobs::access::{By, KeyChange, NewToken, Role};
use crate::jobs::command::{CancelOutcome, Command, Outcome, SubmitOutcome, Untied};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::{Options, Setup, UniqueUntil};
use crate::queue::tests::builders::{command, command_with, id};
use crate::queue::tests::rig::Rig;
use crate::queue::tests::tokens::token;
use crate::types::Level;

fn token_of(name: &str) -> NewToken {
    let role = if name == "admin" { Role::Admin } else { Role::Submitter };
    NewToken { name: name.into(), role, queues: Vec::new(), ..token(&format!("{name:0<8}")) }
}

fn shared_cluster() -> Rig {
    let mut rig = Rig::with_round_trips(Level::OWNERS).with_worker(4);
    rig.apply(Command::SetOwners(true));
    for name in ["alice", "bob", "admin"] {
        rig.apply(Command::ChangeKeys(KeyChange::Add(token_of(name).into())));
    }
    rig
}

fn owned(number: u64, owner: &str, options: Options) -> NewJob {
    let setup = Setup { owner: owner.parse().ok(), ..Setup::default() }.shared();
    command_with(number, Options { setup, ..options })
}

fn apply_as(rig: &mut Rig, name: &str, command: Command) -> Outcome {
    rig.apply(Command::By(By { name: name.into(), token: Some(token_of(name).id) }, command.into()))
}

#[test]
fn owner_tracking_setting_survives_token_changes_and_snapshots() {
    let mut rig = shared_cluster();
    assert!(rig.machine.keys().is_recording_owners());
    rig.apply(Command::SetOwners(false));
    assert!(
        !rig.machine.keys().is_recording_owners()
            && rig.machine.keys().was_owner_recording_ever_set()
    );
}

#[test]
fn cancel_skips_jobs_of_other_owners_even_with_owner_tracking_off() {
    let mut rig = shared_cluster();
    let plain = Options::default;
    rig.submit_all([owned(1, "bob", plain()), owned(2, "alice", plain()), command(3)]);
    rig.apply(Command::SetOwners(false));
    let cancel = Command::CancelJob(vec![id(1), id(2), id(3)]);
    let rest = Outcome::Cancelled(vec![CancelOutcome::Cancelled; 2]).into();
    let expected = Outcome::PartlyDenied { denied: vec![(1, id(2))], rest };
    assert_eq!(apply_as(&mut rig, "bob", cancel.clone()), expected);
    assert_eq!(rig.status(2), Status::Pending);
    apply_as(&mut rig, "admin", cancel);
    assert_eq!(rig.status(2), Status::Cancelled);
}

#[test]
fn submit_cannot_use_the_id_key_or_batch_of_another_owner() {
    let plain = Options::default;
    let key = || Options { unique: "key".parse().ok(), ..plain() };
    let until_started = || Options { unique_until: UniqueUntil::Started, ..key() };
    for (first, starts, number, second) in [
        (plain(), false, 1, plain()),
        (key(), false, 2, key()),
        (key(), false, 2, Options { replace: true, ..key() }),
        (until_started(), true, 2, until_started()),
        (Options { hold: true, ..plain() }, false, 2, Options { batch: Some(id(1)), ..plain() }),
    ] {
        for name in ["alice", "bob", "admin"] {
            let mut rig = shared_cluster();
            rig.submit(owned(1, "alice", first.clone()));
            assert!(!starts || rig.try_assign(1));
            let submit = Command::SubmitJob(vec![owned(number, name, second.clone())]);
            let denial = Outcome::Submitted(vec![SubmitOutcome::Untied(Untied::OtherOwner(id(1)))]);
            assert_eq!(apply_as(&mut rig, name, submit) == denial, name == "bob", "{second:?}");
        }
    }
}

#[test]
fn owner_affects_the_state_digest_but_not_submit_idempotency() {
    let [alice, bob] = ["alice", "bob"].map(|name| {
        let mut rig = shared_cluster();
        rig.submit(owned(1, name, Options::default()));
        assert_eq!(rig.submit(command(1)), SubmitOutcome::Known);
        rig.job(1).record()
    });
    assert_ne!(alice, bob);
}
