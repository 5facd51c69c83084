//! Tests the search against brute force, and its report of an illegal history.

use super::*;

struct Register;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Op {
    Write(u8),
    Read(u8),
    /// Adds an unknown amount of up to two.
    Drift,
}

impl Model for Register {
    type Op = Op;
    type State = u8;

    fn initial(&self) -> u8 {
        0
    }

    fn settles(&self, op: &Op) -> bool {
        matches!(op, Op::Read(_))
    }

    fn step(&self, state: &u8, op: &Op, next: &mut Vec<u8>) {
        match op {
            Op::Write(value) => next.push(*value),
            Op::Read(value) => next.extend((state == value).then_some(*value)),
            Op::Drift => next.extend([state + 1, state + 2]),
        }
    }
}

fn new_operation(op: Op, invoked: u64, returned: Option<u64>) -> Operation<Op> {
    Operation { op, invoked, returned }
}

/// Tries every order, without memoization.
fn brute_force(history: &[Operation<Op>], done: &mut Vec<bool>, state: u8) -> bool {
    let open = |done: &[bool]| {
        history.iter().zip(done).any(|(operation, done)| !done && operation.returned.is_some())
    };
    if !open(done) {
        return true;
    }
    for at in 0..history.len() {
        let preceded = history.iter().zip(done.iter()).any(|(other, done)| {
            !done && other.returned.is_some_and(|returned| returned < history[at].invoked)
        });
        if done[at] || preceded {
            continue;
        }
        let mut next = Vec::new();
        Register.step(&state, &history[at].op, &mut next);
        done[at] = true;
        if next.into_iter().any(|state| brute_force(history, done, state)) {
            return true;
        }
        done[at] = false;
    }
    false
}

#[test]
fn search_matches_brute_force() {
    let mut rng = fastrand::Rng::with_seed(7);
    let mut counts = [0, 0];
    for _ in 0..20_000 {
        let count = rng.usize(1..8);
        let history: Vec<_> = (0..count)
            .map(|_| {
                let op = match rng.u32(0..5) {
                    0 | 1 => Op::Write(rng.u8(0..3)),
                    2 | 3 => Op::Read(rng.u8(0..3)),
                    _ => Op::Drift,
                };
                let invoked = rng.u64(0..20);
                let returned = (rng.u32(0..6) > 0).then(|| invoked + rng.u64(0..8));
                new_operation(op, invoked, returned)
            })
            .collect();
        let expected = brute_force(&history, &mut vec![false; count], 0);
        let verdict = check(&Register, &history, STEPS_MAX);
        assert_eq!(matches!(verdict, Verdict::Legal { .. }), expected, "{history:?}: {verdict:?}");
        counts[usize::from(expected)] += 1;
    }
    assert!(counts[0] > 2000 && counts[1] > 2000, "{counts:?}");
}

#[test]
fn stale_read_is_illegal_and_identified() {
    let history = [
        new_operation(Op::Write(1), 0, Some(10)),
        new_operation(Op::Write(2), 20, Some(30)),
        new_operation(Op::Read(1), 40, Some(50)),
    ];
    let Verdict::Illegal(illegal) = check(&Register, &history, STEPS_MAX) else { panic!() };
    assert_eq!(
        (illegal.placed.as_slice(), illegal.stuck.as_slice()),
        ([0, 1].as_slice(), [2].as_slice())
    );
    let text = illegal.describe(|operation| format!("{:?}", operation.op), &history);
    assert!(text.contains("2 of 3") && text.contains("Read(1)"), "{text}");
}

#[test]
fn write_with_an_unknown_outcome_may_apply_late_or_never() {
    let write = new_operation(Op::Write(2), 0, None);
    let late = [
        write.clone(),
        new_operation(Op::Read(0), 10, Some(20)),
        new_operation(Op::Read(2), 30, Some(40)),
    ];
    assert!(matches!(check(&Register, &late, STEPS_MAX), Verdict::Legal { .. }));
    let never = [write.clone(), new_operation(Op::Read(0), 10, Some(20))];
    assert!(matches!(check(&Register, &never, STEPS_MAX), Verdict::Legal { .. }));
    let back =
        [write, new_operation(Op::Read(2), 10, Some(20)), new_operation(Op::Read(0), 30, Some(40))];
    assert!(matches!(check(&Register, &back, STEPS_MAX), Verdict::Illegal(_)));
}

#[test]
fn search_that_exceeds_its_step_limit_is_undecided() {
    let history: Vec<_> = (0..9).map(|n| new_operation(Op::Write(n), 0, Some(100))).collect();
    assert!(matches!(check(&Register, &history, 100), Verdict::Legal { .. }));
    assert_eq!(check(&Register, &history, 5), Verdict::Undecided { steps: 5 });
}
