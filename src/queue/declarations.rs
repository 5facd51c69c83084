//! Compares an application's declarations with the cluster, and records those that were applied.
//!
//! A difference alone says nothing, because an operator or a newer release may have made it. The
//! record tells those from a declaration that was never applied, which must stop its worker.

use crate::jobs::command::QueueOutcome;
use crate::jobs::declarations::{
    DESCRIPTIONS_MAX, Declaration, DeclarationReport, Declarations, DeclaredCron,
};
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::sorted_map::Ordered;
use crate::queue::machine::Machine;
use crate::types::{CronName, Index, QueueName};

/// The record keeps this many declarations, and drops the one that was applied longest ago. The
/// bound is small enough to leave the record out of the resident limit.
pub(in crate::queue) const APPLIED_MAX: usize = 1 << 15;

/// The fingerprints of applied declarations, each with the entry that last applied it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct AppliedDeclarations {
    all: Ordered<u64, Index>,
    by_age: Ordered<(Index, u64), ()>,
    sum: Sum,
}

impl AppliedDeclarations {
    pub(in crate::queue) fn insert(&mut self, fingerprint: u64, applied: Index) {
        self.remove(fingerprint);
        self.all.insert(fingerprint, applied);
        self.by_age.insert((applied, fingerprint), ());
        self.sum.add(digest_hash(fingerprint, applied));
        if self.all.len() > APPLIED_MAX
            && let Some((&(_, oldest), ())) = self.by_age.get_min()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, fingerprint: u64) {
        if let Some(applied) = self.all.remove(&fingerprint) {
            self.by_age.remove(&(applied, fingerprint));
            self.sum.take(digest_hash(fingerprint, applied));
        }
    }

    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = (&u64, &Index)> {
        self.all.iter()
    }

    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }
}

fn digest_hash(fingerprint: u64, applied: Index) -> u128 {
    Fold::new(b'D').u64(fingerprint).index(applied).finish()
}

/// Identifies a declaration for a queue. The result is stored, so this function must never change.
#[expect(clippy::cast_possible_truncation, reason = "half of the hash is enough")]
pub(crate) fn fingerprint(queue: &QueueName, declaration: &Declaration) -> u64 {
    let mut fold = Fold::new(b'D');
    fold.bytes(queue.as_str().as_bytes());
    match declaration {
        Declaration::Limit(limit) => fold.u8(0).u64((*limit).into()),
        Declaration::Rate(rate) => fold.u8(1).u64(rate.count.into()).u64(rate.per_ms),
        Declaration::GroupLimit { limit, is_ordered } => {
            fold.u8(2).u64((*limit).into()).u8((*is_ordered).into())
        }
        Declaration::GroupRate(rate) => fold.u8(3).u64(rate.count.into()).u64(rate.per_ms),
        Declaration::Cron(DeclaredCron { name, spec, tz, missed, source }) => {
            let texts = [name.as_str(), spec, tz, missed.map_or("", |it| it.as_str())];
            let texts = texts.into_iter().chain(source.as_ref().map(CronName::as_str));
            texts.fold(fold.u8(4), |fold, text| fold.bytes(text.as_bytes()))
        }
    };
    fold.finish() as u64
}

impl Machine {
    pub(in crate::queue) fn record_declarations(
        &mut self,
        queue: &QueueName,
        fingerprints: &[u64],
    ) -> QueueOutcome {
        fingerprints.iter().for_each(|it| self.declarations.insert(*it, self.applied));
        self.queue_change_outcome(queue)
    }

    /// Describes the declarations that differ from the queue's rules and crons.
    pub(crate) fn check_declarations(
        &self,
        queue: &QueueName,
        declared: &Declarations,
    ) -> DeclarationReport {
        let mut report = DeclarationReport::default();
        for declaration in declared.each() {
            let installed = self.installed_counterpart(queue, &declaration);
            if installed.as_ref() == Some(&declaration) {
                continue;
            }
            let is_recorded = self.declarations.all.contains_key(&fingerprint(queue, &declaration));
            let list = if is_recorded { &mut report.changed } else { &mut report.unapplied };
            if list.len() < DESCRIPTIONS_MAX {
                let cron = if let Declaration::Cron(it) = &declaration { Some(it) } else { None };
                let cron = cron.map(|it| format!(", cron {}", it.name)).unwrap_or_default();
                let actual = installed.map_or("none".into(), |it| it.to_string());
                list.push(format!("queue {queue}{cron}: {declaration} (the cluster has {actual})"));
            }
        }
        report
    }

    /// Returns the queue's rule of the same kind, or its cron of the same name.
    fn installed_counterpart(&self, queue: &QueueName, it: &Declaration) -> Option<Declaration> {
        let rules = self.rules(queue).copied().unwrap_or_default();
        match it {
            Declaration::Limit(_) => rules.limit.map(Declaration::Limit),
            Declaration::Rate(_) => rules.rate.map(Declaration::Rate),
            Declaration::GroupLimit { .. } => {
                let (limit, is_ordered) = (rules.per_group.limit?, rules.per_group.ordered);
                Some(Declaration::GroupLimit { limit, is_ordered })
            }
            Declaration::GroupRate(_) => rules.per_group.rate.map(Declaration::GroupRate),
            Declaration::Cron(declared) => {
                let cron = self.crons.get(&declared.name).filter(|it| {
                    it.new.queue == *queue
                        && (declared.source.is_none() || it.source == declared.source)
                })?;
                let (spec, tz) = (cron.new.spec.clone(), cron.new.tz.clone());
                let missed = declared.missed.and(Some(cron.new.missed));
                Some(Declaration::Cron(DeclaredCron { spec, tz, missed, ..declared.clone() }))
            }
        }
    }
}
