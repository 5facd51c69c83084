//! Submits elements whose common variables are stored once, from [`Level::SHARED_ENV`] on.
//!
//! Clients send every element with all its variables. The leader moves the common ones out, and
//! later entries of the array refer to the set that its previous element uses.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::jobs::command::{Command, Event, Outcome};
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::NewJob;
use crate::jobs::options::Options;
use crate::jobs::options::shared_env::{SharedEnv, SharedEnvSource, ValidVariables};
use crate::queue::apply::entry_jobs::EntryJobs;
use crate::queue::machine::Machine;
use crate::types::{JobId, Level};

type Variables = BTreeMap<String, String>;

impl Machine {
    /// Returns the command for the valid jobs of an atomic submit.
    pub(crate) fn atomic_submit_command(&self, mut jobs: Vec<NewJob>) -> Command {
        let Some((source, shared)) = self.choose_shared_variables(&jobs) else {
            return Command::SubmitAtomic(jobs, None);
        };
        for setup in element_options_mut(&mut jobs).filter_map(|it| it.setup.as_mut()) {
            let env = &mut Arc::make_mut(setup).env;
            // Both are sorted, and `env` has every shared name.
            let mut names = shared.as_map().keys().peekable();
            let all = std::mem::take(env).into_iter();
            *env = all.filter(|(name, _)| names.next_if_eq(&name).is_none()).collect();
        }
        // The log has no form for an empty setup.
        for options in element_options_mut(&mut jobs) {
            options.setup.take_if(|setup| !setup.has_non_default_options());
        }
        Command::SubmitAtomic(jobs, Some(source))
    }

    /// Returns `None` unless the jobs belong to one array, and have variables in common.
    fn choose_shared_variables(
        &self,
        jobs: &[NewJob],
    ) -> Option<(SharedEnvSource, Arc<ValidVariables>)> {
        let array =
            jobs.last()?.options.as_ref()?.batch.filter(|_| self.level >= Level::SHARED_ENV)?;
        let is_array_known = self.jobs.get(&array).is_some_and(|it| it.is_array())
            || jobs.iter().any(|job| job.id == array && is_array(job));
        if !is_array_known {
            return None;
        }
        let elements = jobs.iter().filter(|job| !is_array(job));
        let envs = elements.map(|job| {
            Some(&job.options.as_ref().filter(|it| it.batch == Some(array))?.setup.as_ref()?.env)
        });
        let envs: Vec<&Variables> = envs.collect::<Option<_>>()?;
        if let Some(stored) = self.last_elements_shared_env(array)
            && envs.iter().all(|env| contains_all(env, stored.variables.as_map()))
        {
            return Some((SharedEnvSource::Stored(stored.id), Arc::clone(&stored.variables)));
        }
        let (first, others) = envs.split_first().filter(|(_, others)| !others.is_empty())?;
        let mut common = Variables::clone(first);
        common.retain(|name, value| others.iter().all(|env| env.get(name) == Some(value)));
        let common =
            Arc::new(ValidVariables::new(common).ok().filter(|it| !it.as_map().is_empty())?);
        Some((SharedEnvSource::New(Arc::clone(&common)), common))
    }

    fn last_elements_shared_env(&self, array: JobId) -> Option<&Arc<SharedEnv>> {
        let position = self.jobs.get(&array)?.members()?.submitted().checked_sub(1)?;
        self.jobs.get(&element_id(array, position))?.options().shared_env()
    }

    pub(in crate::queue) fn submit_elements(
        &mut self,
        jobs: &[NewJob],
        source: &SharedEnvSource,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let shared = match source {
            SharedEnvSource::New(variables) => {
                Arc::new(SharedEnv { id: self.next_sequence, variables: Arc::clone(variables) })
            }
            SharedEnvSource::Stored(id) => match self.indexes.shared_envs().get(*id) {
                Some(stored) => Arc::clone(stored),
                None => return Outcome::SharedEnvPurged,
            },
        };
        let mut jobs = jobs.to_vec();
        element_options_mut(&mut jobs).for_each(|options| options.set_shared_env(&shared));
        Outcome::SubmittedAtomic(self.submit_atomic(&EntryJobs::new(&jobs), events))
    }
}

fn is_array(job: &NewJob) -> bool {
    job.options.as_ref().is_some_and(|options| options.array_size().is_some())
}

fn element_options_mut(jobs: &mut [NewJob]) -> impl Iterator<Item = &mut Options> {
    jobs.iter_mut()
        .filter(|job| !is_array(job))
        .filter_map(|job| job.options.as_mut())
        .map(Arc::make_mut)
}

/// Takes one pass, because both maps are sorted.
fn contains_all(env: &Variables, wanted: &Variables) -> bool {
    let mut rest = env.iter();
    wanted.iter().all(|variable| rest.any(|it| it == variable))
}
