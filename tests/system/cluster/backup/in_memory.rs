//! The backup format, the index jump, and power cuts during a restore, tested in memory.

use std::io;
use std::path::Path;

use raftq::client::job::Job;
use raftq::jobs::command::{Command, Pair, Registration, Stamped};
use raftq::jobs::job::{Serves, Status};
use raftq::jobs::options::Tags;
use raftq::queue::machine::Machine;
use raftq::queue::snapshot::rebase::{Rebase, RebaseError};
use raftq::raft::message::Configuration;
use raftq::storage::backup::new_cluster;
use raftq::storage::backup::survivor::Survivor;
use raftq::storage::backup::{self, BackupError, Head};
use raftq::storage::disk::memory::{Fault, Memory};
use raftq::storage::disk::{Disk, DiskFile};
use raftq::storage::identity;
use raftq::types::{
    Fence, Incarnation, Index, JobId, Level, Millis, NodeId, QueueName, Term, WorkerId,
};
use sha2::{Digest, Sha256};

const THEN: u64 = 1_800_000_000_000;
const DAY: u64 = 86_400_000;
const RUNNING: JobId = JobId([1; 16]);
const EXPIRING: JobId = JobId([2; 16]);

fn mail() -> QueueName {
    QueueName::new("mail").unwrap()
}

/// Returns a state machine with one running job and one pending job that has a 60 s TTL.
fn queue() -> Machine {
    let mut machine = Machine::new();
    machine.apply_level(Index(1), Level::NEWEST);
    let (worker, incarnation) = (WorkerId::new("w").unwrap(), Incarnation(1));
    let jobs = [
        Job::payload("mail", "a").id(RUNNING),
        Job::payload("mail", "b").id(EXPIRING).ttl(std::time::Duration::from_secs(60)),
    ];
    let serves = Serves::Payloads(vec![mail()]);
    for command in [
        Command::SubmitJob(jobs.map(|job| job.into_new().unwrap()).into()),
        Command::RegisterWorker(
            Registration {
                worker: worker.clone(),
                incarnation,
                slots: 1,
                serves,
                tags: Tags::default(),
                gave_up: None,
            },
            None,
        ),
        Command::AssignJob(vec![Pair { job: RUNNING, worker, incarnation }]),
    ] {
        machine.apply(machine.applied_index().next(), &Stamped { now: Millis(THEN), command });
    }
    machine
}

fn head() -> Head {
    Head::of(&queue(), &Configuration::default(), NodeId(1), Term(3), Millis(THEN))
}

fn written(head: &Head) -> Vec<u8> {
    let mut bytes = Vec::new();
    backup::write(head, &queue(), &mut bytes).unwrap();
    bytes
}

fn load(bytes: &[u8]) -> Result<Machine, BackupError> {
    let file = Memory::default().create("backup").unwrap();
    file.write_at(bytes, 0).unwrap();
    backup::load(file, "backup").map(|(_, machine)| machine)
}

fn at(now: u64) -> Rebase {
    Rebase { now: Millis(now), ..Rebase::default() }
}

#[test]
fn b1_every_flipped_byte_and_truncation_is_detected() {
    let good = written(&head());
    assert_eq!(load(&good).unwrap().digest(), queue().digest());
    for at in 0..good.len() {
        let mut flipped = good.clone();
        flipped[at] ^= 1 << (at % 8);
        assert!(backup::copy(&mut &*flipped, &mut io::sink()).is_err(), "byte {at}");
        assert!(load(&flipped).is_err(), "byte {at}");
        assert!(matches!(load(&good[..at]), Err(BackupError::Truncated(_))), "cut at {at}");
    }
    assert!(load(&[&good[..], b"\n"].concat()).is_err());
}

#[test]
fn mutated_records_with_valid_checksums_are_rejected_or_harmless() {
    let good = written(&head());
    let (mut records, mut rest) = (Vec::new(), &good[12..good.len() - 36]);
    while let Some(length) = rest.first_chunk().map(|it| u32::from_le_bytes(*it) as usize) {
        records.push(rest[8..8 + length].to_vec());
        rest = &rest[8 + length..];
    }
    let mut taken = 0;
    for seed in 0..3000 {
        let (mut rng, mut records) = (fastrand::Rng::with_seed(seed), records.clone());
        let [one, other] = [(); 2].map(|()| rng.usize(..records.len()));
        let byte = rng.usize(..records[one].len());
        match rng.u8(..8) {
            0 => records.swap(one, other),
            1 => records[one] = records[other].clone(),
            2 => records[one].truncate(byte),
            3 => records[one].insert(byte, rng.u8(..)),
            _ => records[one][byte] = rng.u8(..),
        }
        let mut bytes = good[..12].to_vec();
        for record in records {
            bytes.extend(u32::try_from(record.len()).unwrap().to_le_bytes());
            bytes.extend(crc32fast::hash(&record).to_le_bytes());
            bytes.extend(record);
        }
        bytes.extend([0xff; 4]);
        bytes.extend(Sha256::digest(&bytes));
        if let Ok(machine) = load(&bytes) {
            assert_eq!(machine.digest(), queue().digest(), "seed {seed}");
            machine.rebase(at(THEN)).unwrap().0.assert_consistent();
            taken += 1;
        }
    }
    assert!((1..1000).contains(&taken), "{taken} were taken");
}

#[test]
fn b9_backup_from_a_newer_version_is_rejected() {
    let level = Level::NEWEST.next();
    let mut bytes = written(&Head { level, ..head() });
    let why = load(&bytes).unwrap_err().to_string();
    assert!(why.contains(&format!("newer raftq (level {level})")), "{why}");
    assert!(backup::copy(&mut &*bytes, &mut io::sink()).is_ok(), "an older client can save it");
    bytes[8] = 2;
    assert!(matches!(load(&bytes), Err(BackupError::Version(2))));
}

#[test]
fn b4_fences_increase_across_any_sequence_of_restores() {
    let mut rng = fastrand::Rng::with_seed(4);
    let (mut backups, mut now, mut index) = (vec![queue()], THEN, queue().applied_index());
    for _ in 0..200 {
        // Assume that the previous cluster wrote 100,000 entries per second.
        let lived_ms = 10 << rng.u32(..28);
        now += lived_ms;
        let highest = Fence::new(Index(index.0 + 100 * lived_ms), 4095);
        let (machine, rebased) = rng.choice(&backups).unwrap().clone().rebase(at(now)).unwrap();
        assert!(rebased.fence_floor > highest, "{rebased:?} after {highest}");
        assert!(i64::try_from(rebased.fence_floor.0).is_ok());
        index = machine.applied_index();
        backups.push(machine);
    }
}

#[test]
fn b4_restore_rejects_a_wrong_clock_unless_a_fence_floor_is_given() {
    assert_eq!(queue().rebase(at(THEN - 1)).unwrap_err(), RebaseError::ClockBehind(1));
    assert_eq!(queue().rebase(at(THEN * 3)).unwrap_err(), RebaseError::TooHigh);
    let above = |fence, now| Rebase { fences_above: Some(fence), ..at(now) };
    assert_eq!(queue().rebase(above(Fence(u64::MAX), THEN)).unwrap_err(), RebaseError::TooHigh);
    // Followers reject indexes above 2^50, so a cluster must start well below.
    let at_index = |index| above(Fence::new(Index(index), 0), THEN);
    let limit = (1 << 50) - (1 << 46);
    assert_eq!(queue().rebase(at_index(limit)).unwrap_err(), RebaseError::TooHigh);
    assert!(queue().rebase(at_index(limit - 2)).unwrap().0.applied_index().0 <= limit);
    // Restore with a clock that is a year ahead, then with an explicit floor, then without one.
    let ahead = queue().rebase(at(THEN + 365 * DAY)).unwrap().1.fence_floor;
    let (machine, told) = queue().rebase(above(ahead, THEN - 1)).unwrap();
    assert!(told.fence_floor > ahead);
    let highest = Fence::new(Index(machine.applied_index().0 + 100 * DAY), 0);
    assert!(machine.rebase(at(THEN + DAY)).unwrap().1.fence_floor > highest);
}

#[test]
fn b5_restore_requeues_running_jobs_and_drops_workers() {
    let (machine, rebased) = queue().rebase(at(THEN + 1000)).unwrap();
    let job = machine.view(RUNNING).unwrap();
    assert_eq!((job.status, job.attempt), (Status::Pending, 1));
    assert_eq!((rebased.interrupted, machine.counts().workers_live), (1, 0));
    assert!(machine.rules(&mail()).is_none());
}

#[test]
fn b7_restore_advances_the_clock_and_can_pause_queues() {
    let pausing = Rebase { pause: true, ..at(THEN + DAY) };
    let (machine, rebased) = queue().rebase(pausing).unwrap();
    assert_eq!(machine.now(), pausing.now);
    assert!(machine.view(EXPIRING).unwrap().status.is_final());
    assert!(machine.rules(&mail()).unwrap().paused_ms.is_some());
    assert_eq!(rebased.paused, [mail()]);
    assert_eq!(
        machine.rebase(pausing).unwrap().1.paused,
        [],
        "what was paused is not to be resumed"
    );
}

#[test]
fn b2_m15_crash_during_restore_leaves_the_old_or_new_directory() {
    let [old, new] = [THEN, THEN + 1000].map(|now| queue().rebase(at(now)).unwrap().0);
    let found = |disk: &Memory, machine: &Machine| {
        new_cluster::stage(disk, &head(), machine.clone(), NodeId(1), "127.0.0.1:1")?;
        new_cluster::commit(disk)
    };
    let digest = |disk: &Memory| Survivor::read(disk).unwrap().machine.digest();
    let used = Memory::default();
    found(&used, &old).unwrap();
    for start in [Memory::default(), used] {
        let old_files = start.list().unwrap();
        let mut finished = 0;
        for call in 0.. {
            let disk = start.copy();
            disk.fail_at(call, Fault::Cut);
            if found(&disk, &new).is_ok() {
                assert_eq!(digest(&disk.after_power_cut()), new.digest());
                break;
            }
            // Tear only the writes: this disk can lose both names of a rename, unlike a real one.
            let is_staging = disk.bytes_of("staged.identity").is_some();
            let torn = (0..3).filter(|_| is_staging).map(|seed| disk.after_torn_power_cut(seed));
            for disk in torn.chain([disk.copy(), disk.after_power_cut()]) {
                let starts = identity::is_known(&disk, Path::new("data")).ok();
                if new_cluster::is_interrupted(&disk).unwrap() {
                    assert_eq!(starts, None, "call {call}: a node must refuse it");
                    new_cluster::finish(&disk).unwrap();
                    finished += 1;
                } else if starts != Some(true) || digest(&disk) != new.digest() {
                    assert!(old_files.is_empty() || digest(&disk) == old.digest(), "call {call}");
                    found(&disk, &new).unwrap();
                }
                assert_eq!(digest(&disk), new.digest(), "call {call}");
                let kept = [1, 2].map(|n| disk.names_inside(&format!("before-recovery-{n}")));
                assert!(
                    old_files.iter().all(|old| kept.concat().iter().any(|it| it.ends_with(old))),
                    "call {call}: {kept:?}"
                );
            }
        }
        assert!(finished > 0);
    }
}
