//! Finds the job classes that free workers may be able to run, without visiting other classes.

use std::ops::Bound;

use crate::jobs::options::Tags;
use crate::queue::index::ready_lines::{Class, Work};
use crate::queue::index::workers::Registry;
use crate::types::Tag;

/// The result of examining one class.
enum ScanStep {
    /// The free workers together offer the class's kind and all its tags. A single matching worker
    /// may not exist.
    Offered,
    /// Continue at this class, because no earlier class is offered.
    Skip(Class),
    /// No free worker offers this class or any later class.
    End,
}

/// Returns, in order, the classes whose kind and tags are offered by free workers. Only jobs of
/// these classes can be assigned. `next` returns the first class at or after a given bound, with
/// that class's data.
///
/// Each class found costs one lookup. Each offered tag and each offered kind costs at most one
/// extra lookup. The number of unoffered classes does not affect the cost.
pub(in crate::queue) fn assignable_job_classes<'a, T>(
    registry: &Registry,
    next: impl Fn(Bound<&Class>) -> Option<(&'a Class, T)>,
) -> Vec<(&'a Class, T)> {
    let (mut found, mut from) = (Vec::new(), Bound::Unbounded);
    while let Some((class, of_class)) = next(from.as_ref()) {
        from = match scan_step_for_class(registry, class) {
            ScanStep::Offered => {
                found.push((class, of_class));
                Bound::Excluded(class.clone())
            }
            ScanStep::Skip(to) => Bound::Included(to),
            ScanStep::End => break,
        };
    }
    found
}

fn scan_step_for_class(registry: &Registry, class: &Class) -> ScanStep {
    #[cfg(test)]
    crate::queue::step_counter::count_one_step();
    let (offers, free_tags) = (registry.offers(), registry.free_tags());
    if offers.contains_key(&class.work) {
        let tags = class.tags.as_slice();
        let Some(missing) = tags.iter().position(|tag| !free_tags.contains_key(tag)) else {
            return ScanStep::Offered;
        };
        // The next candidate class has the same leading tags, followed by a tag that is offered.
        for (kept, tag) in tags.iter().enumerate().take(missing + 1).rev() {
            let above = (Bound::Excluded(tag), Bound::Unbounded);
            if let Some((next, _)) = free_tags.range::<_, Tag>(above).next() {
                let tags = Tags::new(tags.iter().take(kept).chain([next]).cloned());
                return ScanStep::Skip(Class { work: class.work.clone(), tags });
            }
        }
    }
    let above = (Bound::Excluded(&class.work), Bound::Unbounded);
    match offers.range::<_, Work>(above).next() {
        Some((work, _)) => ScanStep::Skip(Class::untagged(work.clone())),
        None => ScanStep::End,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use imbl::OrdMap;

    use super::*;
    use crate::collections::CollectExt;
    use crate::jobs::intake::Intake;
    use crate::jobs::job::Serves;
    use crate::queue::index::workers::{Worker, WorkerState};
    use crate::types::{Fence, Incarnation, Millis, QueueName, WorkerId};

    fn tags(names: &[&str]) -> Tags {
        Tags::new(names.iter().map(|name| Tag::new(name).unwrap()))
    }

    fn put(registry: &mut Registry, name: &str, serves: Serves, names: &[&str]) {
        registry.put(Worker {
            id: WorkerId::new(name).unwrap(),
            incarnation: Incarnation(1),
            slots: 1,
            serves,
            tags: tags(names),
            state: WorkerState::Live,
            intake: Intake::Open,
            registered_ms: Millis(0),
            since_ms: Millis(0),
            last_assigned: Fence(0),
            owner: None,
            running: OrdMap::new(),
        });
    }

    /// Returns the classes found, and the number of lookups.
    fn find(registry: &Registry, classes: &BTreeMap<Class, ()>) -> (Vec<Class>, usize) {
        let looks = Cell::new(0);
        let next = |from: Bound<&Class>| {
            looks.set(looks.get() + 1);
            classes.range::<Class, _>((from, Bound::Unbounded)).next()
        };
        let found = assignable_job_classes(registry, next)
            .into_iter()
            .map(|(class, ())| class.clone())
            .collect();
        (found, looks.get())
    }

    #[test]
    fn scan_skips_queue_and_tag_combinations_that_no_worker_serves() {
        let mut registry = Registry::default();
        put(&mut registry, "a", Serves::Commands, &["gpu", "host=m"]);
        let queue = QueueName::new("mail").unwrap();
        put(&mut registry, "b", Serves::Payloads(vec![queue.clone()]), &[]);
        let of = |work: &Work, names: &[&str]| Class { work: work.clone(), tags: tags(names) };
        let offered = [
            of(&Work::Commands, &[]),
            of(&Work::Commands, &["gpu"]),
            of(&Work::Commands, &["gpu", "host=m"]),
            of(&Work::Commands, &["host=m"]),
            of(&Work::Payloads(queue), &[]),
        ];
        let mut classes = offered.iter().map(|it| (it.clone(), ())).collect_map();
        for number in 0..1_000 {
            let (away, other) = (format!("host={number}"), format!("z{number}"));
            classes.insert(of(&Work::Commands, &[&away]), ());
            classes.insert(of(&Work::Commands, &["gpu", &away]), ());
            classes.insert(of(&Work::Commands, &["host=m", &other]), ());
            classes.insert(of(&Work::Payloads(QueueName::new(&other).unwrap()), &[]), ());
        }
        let (found, looks) = find(&registry, &classes);
        assert_eq!(found, offered);
        assert!(looks <= 20, "{looks} looks for 5 of {} classes", classes.len());
    }
}
