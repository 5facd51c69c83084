//! Runs the searches and checks what they must and must not find.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::check::Check;
use crate::scope::{Scope, Situation};
use crate::scopes::{Size, custom, scopes};
use crate::world::{Action, State};

impl Model for Scope {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.begin()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        Self::actions(self, state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.next(state, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = Vec::new();
        macro_rules! always {
            ($($check:ident)*) => {$(
                properties.push(Property::always(Check::$check.name(), |_, state: &State| {
                    state.broken != Some(Check::$check)
                }));
            )*};
        }
        always!(ElectionSafety LogMatching LeaderCompleteness StateMachineSafety CommitNeverFalls
            DurableOnMajority SentBeforeDurable FreshReads CoreAsserts);
        macro_rules! sometimes {
            ($($sight:ident)*) => {$(
                if self.sights.contains(&Situation::$sight) {
                    properties.push(Property::sometimes(Situation::$sight.name(), |_, state| {
                        Situation::$sight.is_in(state)
                    }));
                }
            )*};
        }
        sometimes!(Leader TwoLeaders Commit CommitOfTwoTerms CommitAfterCrash Install
            CommitAfterInstall Danger DangerOverwritten DangerCommitted ReadAnswered Healed HealedLeads
            Changed ChangeUndone CommitWithoutPaused InstallInsteadOfLog);
        properties
    }
}

#[derive(Debug)]
struct SearchResult {
    /// The first violated invariant and the steps that lead to it.
    broken: Option<(Check, String)>,
    unseen: Vec<&'static str>,
    is_exhausted: bool,
    seconds: f64,
}

fn search(scope: &Scope, limit: Duration) -> SearchResult {
    #[expect(clippy::disallowed_methods, reason = "a search says how long it took")]
    let began = Instant::now();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let checker = scope.clone().checker().threads(threads).timeout(limit);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let took = began.elapsed();
    let broken = Check::ALL.iter().find_map(|check| {
        let path = checker.discovery(check.name())?;
        let steps: Vec<String> =
            path.into_actions().iter().map(|action| format!("{action:?}")).collect();
        Some((*check, steps.join(" ")))
    });
    let sights = scope.sights.iter().map(|sight| sight.name());
    let unseen = sights.filter(|sight| checker.discovery(sight).is_none()).collect();
    let (is_exhausted, seconds) = (broken.is_none() && took < limit, took.as_secs_f64());
    println!(
        "{}: {} states, {} generated, depth {}, {seconds:.1} s{}",
        scope.name,
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth(),
        if is_exhausted { "" } else { ", not exhausted" },
    );
    SearchResult { broken, unseen, is_exhausted, seconds }
}

/// The time limit from `RAFTQ_SECONDS`. If it is set, a search need not finish.
fn limit() -> Option<Duration> {
    let seconds = std::env::var("RAFTQ_SECONDS").ok()?;
    Some(Duration::from_secs(seconds.parse().expect("RAFTQ_SECONDS is a number")))
}

/// The time limit, or an hour by default.
fn limit_or_hour() -> Duration {
    limit().unwrap_or(Duration::from_secs(3600))
}

/// The size from `RAFTQ_MODEL`: small (the default), middle or large.
fn size() -> Size {
    match std::env::var("RAFTQ_MODEL").as_deref() {
        Ok("large") => Size::Large,
        Ok("middle") => Size::Middle,
        Ok("small") | Err(_) => Size::Small,
        Ok(other) => panic!("RAFTQ_MODEL={other}: small, middle or large"),
    }
}

#[test]
fn model_check_of_every_built_in_scope_finds_no_violation() {
    let mut faults = Vec::new();
    for scope in scopes(size()) {
        let SearchResult { broken, unseen, is_exhausted, .. } = search(&scope, limit_or_hour());
        if let Some((check, steps)) = broken {
            faults.push(format!("{}: {} after {steps}", scope.name, check.name()));
        } else if is_exhausted || limit().is_none() {
            faults.extend(unseen.iter().map(|sight| format!("{}: never {sight}", scope.name)));
            if !is_exhausted {
                faults.push(format!("{}: not exhausted", scope.name));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Searches a custom scope: `RAFTQ_SCOPE="start=led terms=3 messages=3"`.
#[test]
fn model_check_of_a_custom_scope_finds_no_violation() {
    let Ok(words) = std::env::var("RAFTQ_SCOPE") else { return };
    let seen = search(&custom(&words), limit_or_hour());
    assert!(seen.broken.is_none(), "{:?} after {:.1} s", seen.broken, seen.seconds);
}

/// The search must detect the seeded bug in `RAFTQ_BUG`.
#[cfg(debug_assertions)]
#[test]
fn planted_bug_is_caught() {
    use raftq::seeded_bugs::{Bug, plant};
    let Ok(name) = std::env::var("RAFTQ_BUG") else { return };
    let bug = Bug::ALL.into_iter().find(|bug| bug.name() == name).expect("no such bug");
    let scope = crate::scopes::planted(bug).expect("no scope shows this bug");
    plant(Some(bug));
    // A failed assertion in the core is an expected result and needs no backtrace.
    std::panic::set_hook(Box::new(|_| {}));
    let seen = search(&scope, limit_or_hour());
    drop(std::panic::take_hook());
    let Some((check, steps)) = seen.broken else { panic!("{name} was not caught") };
    println!("caught {name} by {} in {:.1} s: {steps}", check.name(), seen.seconds);
}

/// Checks that the fingerprint omits nothing relevant: two states with the same fingerprint must
/// have successors with the same fingerprints. `RAFTQ_STATES` sets how many are checked per scope.
#[test]
fn states_with_equal_fingerprints_have_equal_successor_states() {
    let asked = std::env::var("RAFTQ_STATES").ok();
    let states = asked.map_or(1_500, |text| text.parse().expect("RAFTQ_STATES is a number"));
    for scope in scopes(size()) {
        let futures = |state: &State| {
            let mut actions = Vec::new();
            scope.actions(state, &mut actions);
            let next = actions.into_iter().filter_map(|action| scope.next(state, action));
            let mut next: Vec<State> = next.collect();
            next.sort_by_key(|state| state.print);
            next.dedup_by_key(|state| state.print);
            next
        };
        let prints = |states: &[State]| states.iter().map(|next| next.print).collect::<Vec<_>>();
        let mut seen = BTreeMap::new();
        let mut queue = VecDeque::from([scope.begin()]);
        let mut compared = 0;
        while let Some(state) = queue.pop_front().filter(|_| seen.len() < states) {
            let next = futures(&state);
            match seen.get(&state.print) {
                None => {
                    seen.insert(state.print, prints(&next));
                    queue.extend(next);
                }
                Some(known) => {
                    compared += 1;
                    assert_eq!(*known, prints(&next), "{}: {state:#?}", scope.name);
                }
            }
        }
        println!("{}: {} prints, {compared} compared", scope.name, seen.len());
        assert!(compared > 10, "{}: {compared} states compared", scope.name);
    }
}
