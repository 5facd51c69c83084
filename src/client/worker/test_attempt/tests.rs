//! The rules for failures and waits, across the attempts of one job.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use async_std::task::yield_now;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{join, join_all, pending, ready, select, try_join};

use crate::client::job::Job;
use crate::client::worker::context::{Abandoned, Context};
use crate::client::worker::failure::Failure;
use crate::client::worker::test_attempt::TestAttempt;
use crate::jobs::checkpoints::limits::FAILURES_MAX;
use crate::jobs::job::ERROR_BYTES_MAX;
use crate::jobs::next_step::NextStep;
use crate::tasks::block_on;

const DAY: Duration = Duration::from_secs(86_400);
const ALWAYS: u32 = u32::MAX;
const ATTEMPTS_MAX: u32 = 30;

/// The services that a job calls. In its effects, `card!` is a call that failed.
#[derive(Default)]
struct World {
    failures_left: RefCell<BTreeMap<String, u32>>,
    effects: RefCell<Vec<String>>,
}

impl World {
    fn failing<const N: usize>(failures: [(&str, u32); N]) -> Self {
        let failures = failures.into_iter().map(|(name, count)| (name.into(), count));
        Self { failures_left: RefCell::new(failures.collect()), ..Self::default() }
    }

    fn call(&self, name: &str) -> Result<(), Failure> {
        let mut failures = self.failures_left.borrow_mut();
        let left = failures.get_mut(name).filter(|it| **it > 0).map(|it| *it -= 1);
        self.effects.borrow_mut().push(format!("{name}{}", left.map_or("", |()| "!")));
        left.map_or(Ok(()), |()| Err(Failure::new(format!("{name} is down"))))
    }

    async fn step(&self, job: &Context, name: &str) -> Result<(), Failure> {
        job.step(name, || ready(self.call(name))).await
    }

    fn take_effects(&self) -> String {
        self.effects.take().join(" ")
    }
}

/// Lets other branches run for a while.
async fn pause() {
    for _ in 0..20 {
        yield_now().await;
    }
}

fn job_with_retries(retries: u32) -> TestAttempt {
    TestAttempt::new(Job::payload("q", "").retries(retries)).expect("the job is valid")
}

/// Runs attempts until the job completes or fails. Every wait times out.
fn finish(
    mut attempt: TestAttempt,
    handler: impl AsyncFn(Context) -> Result<(), Failure>,
) -> (TestAttempt, Result<(), Failure>) {
    for _ in 0..ATTEMPTS_MAX {
        let result = block_on(attempt.run(async |job| handler(job).await));
        if result.is_ok() || attempt.has_failed() {
            return (attempt, result);
        }
        let next = attempt.context().attempt() + 1;
        attempt = attempt.attempt(next);
    }
    panic!("the job does not end");
}

/// Returns the effects of a job that completes.
fn effects(
    world: &World,
    retries: u32,
    handler: impl AsyncFn(Context) -> Result<(), Failure>,
) -> String {
    assert_eq!(finish(job_with_retries(retries), handler).1, Ok(()));
    world.take_effects()
}

fn saved_rounds(attempt: &TestAttempt) -> Vec<String> {
    let state = attempt.context.checkpoint_cache().lock_state();
    state.test_failures.iter().map(|it| format!("{}/{} > {}", it.name, it.round, it.next)).collect()
}

#[test]
fn saved_failure_is_restored_exactly() {
    for error in [
        Failure::new("two\nlines, password=hunter2"),
        Failure::new(""),
        Failure::final_("no"),
        Failure::retry_after(DAY, "no"),
        Failure::hold_group(DAY, "no").counts(),
        Failure::new("\u{1}".repeat(8 << 10)),
    ] {
        let (runs, seen) = (RefCell::new(0), RefCell::new(Vec::new()));
        let (_, result) = finish(job_with_retries(3), async |job| {
            let work = || {
                *runs.borrow_mut() += 1;
                ready(Err::<(), _>(error.clone()))
            };
            let failure = job.step("card", work).await.unwrap_err();
            seen.borrow_mut().push(failure);
            job.sleep("nap", DAY).await
        });
        assert_eq!((result, runs.take(), seen.take()), (Ok(()), 1, vec![error; 2]));
    }
}

#[test]
fn oversized_error_is_the_same_in_every_attempt() {
    let seen = RefCell::new(Vec::new());
    let (_, result) = finish(job_with_retries(0), async |job| {
        let failure = job.step("card", || ready(Err::<(), _>("é".repeat(1 << 16)))).await;
        seen.borrow_mut().push(failure.unwrap_err().message().len());
        job.sleep("nap", DAY).await
    });
    assert_eq!((result, seen.take()), (Ok(()), vec![8 << 10; 2]));
}

#[test]
fn retry_runs_only_the_step_at_which_the_job_stopped() {
    let world = World::failing([("primary", 1), ("backup", 2)]);
    let handler = async |job| match world.step(&job, "primary").await {
        Ok(()) => Ok(()),
        Err(_) => world.step(&job, "backup").await,
    };
    assert_eq!(effects(&world, 2, handler), "primary! backup! backup! backup");
}

#[test]
fn immediate_repeat_saves_nothing() {
    let world = World::failing([("api", 2)]);
    let (attempt, _) = finish(job_with_retries(0), async |job| {
        while world.step(&job, "api").await.is_err() {}
        job.sleep("nap", DAY).await
    });
    assert_eq!((world.take_effects(), saved_rounds(&attempt)), ("api! api! api".into(), vec![]));
}

#[test]
fn each_later_call_is_a_round_of_its_own() {
    let world = World::failing([("a", 3), ("b", ALWAYS)]);
    let (attempt, result) = finish(job_with_retries(0), async |job| {
        let mut tries = 0;
        while world.step(&job, "a").await.is_err() {
            world.step(&job, "b").await.unwrap_err();
            tries += 1;
        }
        assert_eq!(tries, 3);
        job.sleep("nap", DAY).await
    });
    assert_eq!((result, world.take_effects()), (Ok(()), "a! b! a! b! a! b! a".into()));
    let rounds = ["a/ > b", "a/b > b", "a/b#2 > b", "b/ > a", "b/a > a", "b/a#2 > a"];
    assert_eq!(saved_rounds(&attempt), rounds);
}

#[test]
fn polling_loop_with_a_cursor_polls_once_per_round() {
    for saves_first in [true, false] {
        let world = World::failing([("export", 4)]);
        let handler = async |job: Context| {
            let mut round = job.cursor("round", 0).await?;
            while world.step(&job, "export").await.is_err() {
                let number = *round.value();
                if saves_first {
                    round.save(number + 1).await?;
                }
                job.sleep(&format!("pause-{number}"), DAY).await?;
                round.save(number + 1).await?;
            }
            Ok(())
        };
        assert_eq!(effects(&world, 0, handler), "export! export! export! export! export");
    }
}

#[test]
fn loop_with_a_cursor_forgets_the_failures_of_its_earlier_iterations() {
    let world = World::failing([("before", 1), ("card", 2), ("wallet", 2)]);
    let handler = async |job: Context| {
        world.step(&job, "before").await.unwrap_err();
        let mut round = job.cursor("round", 0).await?;
        let pay = async || match world.step(&job, "card").await {
            Ok(()) => Ok(()),
            Err(_) => world.step(&job, "wallet").await,
        };
        while job.step("pay", pay).await.is_err() {
            job.sleep(&format!("pause-{}", round.value()), DAY).await?;
            round.save(round.value() + 1).await?;
        }
        world.step(&job, &format!("thanks-{}", round.value())).await?;
        world.step(&job, "before").await?;
        job.sleep("later", DAY).await
    };
    let expected = "before! card! wallet! card! wallet! card thanks-2 before";
    assert_eq!(effects(&world, 0, handler), expected);
}

#[test]
fn opening_a_cursor_saves_the_failure() {
    let world = World::failing([("card", 1), ("ship", 1)]);
    let handler = async |job: Context| {
        world.step(&job, "card").await.unwrap_err();
        job.cursor("parcels", 0).await?;
        world.call("ship")
    };
    assert_eq!(effects(&world, 1, handler), "card! ship! ship");
}

#[test]
fn nested_failure_counts_only_inside_its_step() {
    let world = World::failing([("primary", 1), ("receipt", 1), ("ignored", 1)]);
    let (attempt, result) = finish(job_with_retries(1), async |job| {
        let pay = async || {
            world.step(&job, "primary").await.unwrap_err();
            world.step(&job, "backup").await?;
            world.call("receipt")?;
            Ok::<_, Failure>(world.step(&job, "ignored").await.is_ok())
        };
        job.step("pay", pay).await?;
        world.step(&job, "ship").await
    });
    assert_eq!(world.take_effects(), "primary! backup receipt! receipt ignored! ship");
    assert_eq!((result, saved_rounds(&attempt)), (Ok(()), vec!["primary/ > backup".into()]));
}

#[test]
fn new_round_of_a_step_runs_its_nested_steps_again() {
    let world = World::failing([("primary", 1), ("backup", 1)]);
    let handler = async |job: Context| {
        let pay = async || match world.step(&job, "primary").await {
            Ok(()) => Ok(()),
            Err(_) => world.step(&job, "backup").await,
        };
        job.step("pay", pay).await.unwrap_err();
        job.sleep("nap", DAY).await?;
        job.step("pay", pay).await
    };
    assert_eq!(effects(&world, 0, handler), "primary! backup! primary");
}

#[test]
fn dropped_step_and_usage_error_are_not_saved() {
    let world = World::default();
    let (attempt, result) = finish(job_with_retries(0), async |job| {
        let slow = job.step("slow", pending::<Result<(), Failure>>);
        drop(select(Box::pin(slow), Box::pin(pause())).await);
        world.step(&job, "a").await?;
        world.step(&job, "a").await.unwrap_err();
        job.step("outer", || world.step(&job, "a")).await.unwrap_err();
        job.step("big", || ready(Ok::<_, Failure>("x".repeat(1 << 16)))).await.unwrap_err();
        world.step(&job, "b").await
    });
    assert_eq!((result, saved_rounds(&attempt)), (Ok(()), vec![]));
}

#[test]
fn delay_that_a_step_asks_for_reopens_its_saved_failure() {
    let world = World::failing([("store", 1)]);
    let handler = async |job: Context| {
        let store = || ready(world.call("store").or(Err(Failure::retry_after(DAY, "busy"))));
        let stored = job.step("store", store).await;
        world.step(&job, "alert").await.and(stored)
    };
    assert_eq!(finish(job_with_retries(0), handler).1, Ok(()));
    assert_eq!(world.take_effects(), "store! alert store");
}

#[test]
fn retry_loop_replays_its_success_although_another_branch_came_between_its_tries() {
    let world = World::failing([("card", 1)]);
    let handler = async |job: Context| {
        let is_first = job.attempt() == 1;
        let pay = async {
            for _ in 0..3 {
                if world.step(&job, "card").await.is_ok() {
                    return Ok(());
                }
                if is_first {
                    world.step(&job, "mail").await?;
                }
            }
            world.step(&job, "invoice").await
        };
        pay.await?;
        job.sleep("later", DAY).await
    };
    assert_eq!(finish(job_with_retries(0), handler).1, Ok(()));
    assert_eq!(world.take_effects(), "card! mail card");
}

#[test]
fn loop_that_repeats_more_often_in_a_replay_keeps_its_failure() {
    let world = World::failing([("card", 1)]);
    let handler = async |job: Context| {
        for _ in 0..job.attempt() {
            if world.step(&job, "card").await.is_ok() {
                return Ok(());
            }
        }
        world.step(&job, "invoice").await?;
        job.sleep("later", DAY).await
    };
    assert_eq!(effects(&world, 0, handler), "card! invoice");
}

#[test]
fn wait_fails_instead_of_hanging_behind_a_step_that_nothing_polls() {
    let handler = async |job: Context| {
        let step = Box::pin(job.step("slow", pending::<Result<(), Failure>>));
        let _loser = select(step, Box::pin(pause())).await;
        job.sleep("later", DAY).await
    };
    let failure = finish(job_with_retries(0), handler).1.unwrap_err();
    assert!(failure.message().contains("nothing polls it"), "{failure:?}");
}

#[test]
fn failure_of_a_step_has_no_card_number_or_api_key() {
    let text = "card 4242 4242-4242 4242, key sk_live_a1-B2, order 4242424242424241 é";
    let handler = async |job: Context| job.step("card", || ready(Err::<(), _>(text))).await;
    let failure = finish(job_with_retries(0), handler).1.unwrap_err();
    assert_eq!(failure.message(), "card (hidden), key (hidden), order 4242424242424241 é");
}

#[test]
fn saved_failure_is_final_until_it_is_redone() {
    for error in [Failure::new("x".repeat(2000)), Failure::final_("declined")] {
        let world = World::failing([("store", 1)]);
        let handler = async |job: Context| {
            let store = || ready(world.call("store").or(Err(error.clone())));
            let stored = job.step("it's", store).await;
            world.step(&job, "alert").await.and(stored)
        };
        let (attempt, first) = finish(job_with_retries(3), handler);
        let (attempt, second) = finish(attempt.retry(), handler);
        assert_eq!((attempt.context().attempt(), &first), (2, &second));
        let message = first.unwrap_err().message().to_owned();
        assert!(message.len() <= ERROR_BYTES_MAX && message.contains("caused_by(&failure)"));
        let command = format!(r"`raftq dead retry --redo 'it'\''s' {}`", attempt.context().id());
        assert!(message.ends_with(&command), "{message}");
        assert_eq!(finish(attempt.redo(&["it*"]).unwrap(), handler).1, Ok(()));
        assert_eq!(world.take_effects(), "store! alert store");
    }
    assert!(job_with_retries(0).redo(&["*"]).is_err());
}

#[test]
fn delayed_retry_reopens_only_its_causes() {
    let world = World::failing([("row-0", 2), ("row-1", 1), ("optional", 1)]);
    let handler = async |job: Context| {
        world.step(&job, "optional").await.unwrap_err();
        let rows = [world.step(&job, "row-0").await, world.step(&job, "row-1").await];
        world.step(&job, "report").await?;
        let errors: Vec<_> = rows.into_iter().filter_map(Result::err).collect();
        let retry = errors.iter().fold(Failure::retry_after(DAY, "bad rows"), Failure::caused_by);
        if errors.is_empty() { Ok(()) } else { Err(retry) }
    };
    assert_eq!(effects(&world, 0, handler), "optional! row-0! row-1! report row-0! row-1 row-0");
}

#[test]
fn cause_without_a_delay_reopens_nothing() {
    let world = World::failing([("store", 1)]);
    let (_, result) = finish(job_with_retries(2), async |job| {
        let failure = world.step(&job, "store").await.unwrap_err();
        world.step(&job, "alert").await?;
        Err(Failure::new("no").caused_by(&failure))
    });
    assert_eq!((result, world.take_effects()), (Err(Failure::new("no")), "store! alert".into()));
}

#[test]
fn restored_failure_reopens_the_nested_step_that_it_came_from() {
    let world = World::failing([("store", 1)]);
    let handler = async |job: Context| {
        let sync = async || {
            let stored = world.step(&job, "store").await;
            world.step(&job, "alert").await.and(stored)
        };
        let Err(failure) = job.step("sync", sync).await else { return Ok(()) };
        job.sleep("nap", DAY).await?;
        Err(Failure::retry_after(DAY, "no").caused_by(&failure))
    };
    assert_eq!(effects(&world, 0, handler), "store! alert store");
}

#[test]
fn parallel_failure_uses_the_retries_before_the_job_goes_on() {
    for (failures, expected) in
        [(2, "hotel! flight hotel! hotel"), (ALWAYS, "hotel! flight hotel! hotel! cancel")]
    {
        let world = World::failing([("hotel", failures)]);
        let handler = async |job: Context| {
            if join(world.step(&job, "hotel"), world.step(&job, "flight")).await.0.is_err() {
                world.step(&job, "cancel").await?;
            }
            job.sleep("nap", DAY).await
        };
        assert_eq!(effects(&world, 2, handler), expected);
    }
}

#[test]
fn final_parallel_failure_is_saved_at_once() {
    let world = World::default();
    let (attempt, result) = finish(job_with_retries(2), async |job| {
        let hotel = job.step("hotel", || ready(Err::<(), _>(Failure::final_("full"))));
        join(hotel, world.step(&job, "flight")).await.0.unwrap_err();
        world.step(&job, "cancel").await
    });
    assert_eq!((result, attempt.context().attempt()), (Ok(()), 1));
}

#[test]
fn step_whose_nested_step_was_held_back_is_not_saved() {
    let world = World::failing([("a", 1)]);
    let handler = async |job: Context| {
        let outer = async || {
            let _both = join(world.step(&job, "a"), world.step(&job, "b")).await;
            Ok::<_, Failure>(world.step(&job, "c").await.is_ok())
        };
        job.step("outer", outer).await.map(|is_done| assert!(is_done))
    };
    assert_eq!(effects(&world, 1, handler), "a! b a c");
}

#[test]
fn retry_loop_in_a_branch_replays_however_the_branches_interleave() {
    for (failures, is_ok, expected) in [(1, true, "a! b b2 a"), (2, false, "a! b a! backup b2")] {
        let world = World::failing([("a", failures)]);
        let handler = async |job: Context| {
            let interleaves = (job.attempt() == 1) == is_ok;
            let tries = async {
                world.step(&job, "a").await.unwrap_err();
                pause().await;
                assert_eq!(world.step(&job, "a").await.is_ok(), is_ok);
                if is_ok { Ok(()) } else { world.step(&job, "backup").await }
            };
            let other = async {
                world.step(&job, "b").await?;
                for _ in 0..if interleaves { 5 } else { 100 } {
                    yield_now().await;
                }
                world.step(&job, "b2").await
            };
            try_join(tries, other).await?;
            job.sleep("nap", DAY).await
        };
        assert_eq!(effects(&world, 0, handler), expected);
    }
}

#[test]
fn wait_begins_after_the_steps_beside_it() {
    let (world, mut attempt) = (World::default(), job_with_retries(0));
    let result = block_on(attempt.run(async |job| {
        let steps = async {
            job.step("slow", || pause().map(Ok::<_, Failure>)).await?;
            join_all(["a", "b"].map(|name| world.step(&job, name)))
                .await
                .into_iter()
                .collect::<Result<(), _>>()
        };
        try_join(steps, job.sleep("nap", DAY)).await
    }));
    assert!(result.is_err() && !attempt.has_failed());
    assert_eq!((world.take_effects(), attempt.waiting_for()), ("a b".into(), Some("nap".into())));
}

#[test]
fn wait_that_loses_a_race_takes_no_signal() {
    let mut attempt = job_with_retries(0).signal("stop", &true);
    let result = block_on(attempt.run(async |job| {
        let stop = Box::pin(job.wait_for_next::<bool>("stop-0", "stop", DAY));
        let render = Box::pin(job.step("render", || pause().map(Ok::<_, Failure>)));
        drop(select(stop, render).await);
        job.wait_for_next("stop-1", "stop", Duration::ZERO).await
    }));
    assert_eq!(result, Ok(Some(true)));
}

#[test]
fn step_that_fails_beside_a_wait_is_retried_before_the_wait_begins() {
    let world = World::failing([("ask", 1)]);
    let handler = async |job: Context| {
        let (answer, asked) = join(job.wait_for::<bool>("ok", DAY), world.step(&job, "ask")).await;
        asked.and(answer).map(drop)
    };
    assert_eq!(effects(&world, 1, handler), "ask! ask");

    let world = World::failing([("ask", 1)]);
    let (attempt, result) = finish(job_with_retries(0), async |job| {
        join(world.step(&job, "ask"), job.wait_for::<bool>("ok", DAY)).await.1.map(drop)
    });
    assert_eq!((result, attempt.waiting_for()), (Err(Failure::new("ask is down")), None));
}

#[test]
fn abandoned_attempt_stops_waiting_for_its_steps() {
    let (mut attempt, (started, has_started)) = (job_with_retries(0), oneshot::channel());
    let job = attempt.context();
    let endless = job.step("endless", || {
        started.send(()).unwrap();
        pending::<Result<(), Failure>>()
    });
    let abandon = async {
        has_started.await.unwrap();
        pause().await;
        attempt.abandon(Abandoned::Cancelled);
    };
    let wait = async { join(job.sleep("nap", DAY), abandon).await.0.unwrap_err() };
    block_on(select(Box::pin(endless), Box::pin(wait)));
    assert_eq!(attempt.waiting_for(), None);
}

#[test]
fn manual_retry_reopens_only_a_timeout_that_ended_the_job() {
    let stop = || Failure::final_("no");
    for (ending, is_reopened) in [
        ("final", true),
        ("ordinary", false),
        ("counted delay", false),
        ("saved failure", false),
        ("failed step", false),
        ("saved step", false),
        ("cursor", false),
        ("sleep", false),
    ] {
        let world = World::failing([("earlier", 1)]);
        let handler = async |job: Context| {
            let earlier = world.step(&job, "earlier").await;
            if job.wait_for::<bool>("payment", DAY).await?.is_some() {
                return Ok(());
            }
            match ending {
                "ordinary" => Err(Failure::new("no")),
                "counted delay" => Err(Failure::retry_after(DAY, "no").counts()),
                "saved failure" => earlier,
                "failed step" => job.step("mail", || ready(Err(stop()))).await,
                "saved step" => world.step(&job, "mail").await,
                "cursor" => job.cursor("rows", 0).await.map(drop),
                "sleep" => job.sleep("nap", DAY).await,
                _ => Ok(()),
            }?;
            Err(stop())
        };
        let (attempt, _) = finish(job_with_retries(0), handler);
        let (attempt, result) = finish(attempt.retry().signal("payment", &true), handler);
        assert_eq!(result.is_ok(), is_reopened, "{ending}");
        if !is_reopened {
            assert_eq!(finish(attempt.redo(&["payment"]).unwrap(), handler).1, Ok(()), "{ending}");
        }
    }
}

#[test]
fn failure_beyond_the_limit_fails_the_job_even_if_that_is_ignored() {
    for (count, expected) in [(FAILURES_MAX, None), (FAILURES_MAX + 1, Some(NextStep::Final))] {
        let (_, result) = finish(job_with_retries(1), async |job| {
            for row in 0..count {
                job.step(&row.to_string(), || ready(Err::<(), _>("no"))).await.unwrap_err();
            }
            let _ignored = job.cursor("end", 0).await;
            Ok(())
        });
        assert_eq!(result.err().as_ref().map(Failure::next_step), expected);
    }
}
