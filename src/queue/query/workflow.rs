//! Finds the jobs that are connected to one job, and groups them into stages.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections;
use crate::jobs::dependencies::Members;
use crate::jobs::dependencies::workflow::{
    RELATED_MAX, STAGES_MAX, StatusCounts, WORKFLOW_JOBS_MAX, Workflow, WorkflowFailure,
    WorkflowStage,
};
use crate::jobs::job::Status;
use crate::jobs::job::calls::DEPTH_MAX;
use crate::jobs::job::cause::Cause;
use crate::queue::calls::Phase;
use crate::queue::job::{Job, Kind, truncate};
use crate::queue::machine::Machine;
use crate::types::{JobId, Level};

/// Maximum length of a stage's name.
const NAME_BYTES_MAX: usize = 128;

/// A row in the list of workflows summarizes at most this many jobs.
pub(crate) const ROW_JOBS_MAX: usize = 1000;

/// How many further ancestors of a row's jobs are looked up, to recognize its workflow.
const ROW_ANCESTORS_MAX: usize = 64;

/// A page of workflows ends after examining this many jobs.
const LISTED_JOBS_MAX: usize = 20_000;

/// A page of workflows.
#[derive(Debug, Default)]
pub(crate) struct WorkflowList<'a> {
    /// Each has at most [`ROW_JOBS_MAX`] jobs.
    pub(crate) graphs: Vec<WorkflowGraph<'a>>,
    /// The `before` of the next page.
    pub(crate) next: Option<u64>,
    /// How many jobs the search has read.
    pub(crate) examined: usize,
}

/// What a retry of its workflow does for a job that has failed or was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repair {
    /// The retry names the job.
    Direct,
    /// The job is a child, and the retry of an ancestor reopens its call.
    ThroughParent,
    /// The same, and an ancestor's retry is already on its way to the job.
    InProgress,
    /// The job is a child whose call stays closed.
    Skipped,
}

/// The jobs of a workflow, and the stages that they form.
#[derive(Debug)]
pub(crate) struct WorkflowGraph<'a> {
    origin: &'a Job,
    /// In the order of submission.
    pub(crate) jobs: Vec<&'a Job>,
    /// By ascending depth.
    pub(crate) stages: Vec<Stage<'a>>,
    /// Set if the search stopped at [`WORKFLOW_JOBS_MAX`], or in a list at [`ROW_JOBS_MAX`].
    pub(crate) is_too_large: bool,
    /// See [`Workflow::stale_inputs`].
    pub(crate) stale: Vec<&'a Job>,
    /// Has every job that has failed or was cancelled.
    repairs: BTreeMap<JobId, Repair>,
}

/// See [`WorkflowStage`].
#[derive(Debug)]
pub(crate) struct Stage<'a> {
    pub(crate) name: &'a str,
    pub(crate) depth: u32,
    /// In the order of submission, and never empty.
    pub(crate) jobs: Vec<&'a Job>,
    /// Positions in [`WorkflowGraph::stages`].
    pub(crate) after: BTreeSet<usize>,
}

impl Machine {
    /// Returns a job's workflow. This takes time in proportion to its size, so call it on an image.
    pub(crate) fn workflow(&self, id: JobId) -> Option<WorkflowGraph<'_>> {
        Some(self.workflow_around(self.jobs.get(&id)?, WORKFLOW_JOBS_MAX))
    }

    fn workflow_around<'a>(&'a self, origin: &'a Job, jobs_max: usize) -> WorkflowGraph<'a> {
        let (mut jobs, is_too_large) = self.connected_jobs(origin, jobs_max);
        jobs.sort_unstable_by_key(|job| job.sequence);
        let position = |job: &Job| jobs.binary_search_by_key(&job.sequence, |it| it.sequence).ok();
        let readers = jobs.iter().map(|job| self.readers_of(job).take(jobs_max));
        let readers: Vec<Vec<usize>> =
            readers.map(|it| it.filter_map(position).collect()).collect();
        let stages = group_into_stages(&jobs, &readers);
        let is_stale =
            |job: &&Job| job.status == Status::Completed && self.has_stale_result_or_steps(job);
        let stale = jobs.iter().copied().filter(is_stale).collect();
        let repairs = self.repairs_of(&jobs);
        WorkflowGraph { origin, jobs, stages, is_too_large, stale, repairs }
    }

    /// `jobs` are in the order of submission, so a parent precedes its children.
    fn repairs_of(&self, jobs: &[&Job]) -> BTreeMap<JobId, Repair> {
        let (mut repairs, mut reached) = (BTreeMap::new(), BTreeSet::new());
        for job in jobs.iter().filter(|job| is_retryable(job)) {
            // Below this level, a retry of the parent would not extend to its children.
            let repair = if self.level < Level::CALLS || !self.has_call_ended(job) {
                let cascade = self.caller_of(job).and_then(|it| self.cascades.get(it.id));
                reached.extend(cascade.filter(|it| it.phase == Phase::Retry).map(|_| job.id));
                Repair::Direct
            } else {
                let parent = self.parent_whose_retry_reruns(job).map(|it| it.id);
                match parent.and_then(|id| repairs.get(&id).copied()) {
                    _ if parent.is_some_and(|id| reached.contains(&id)) => Repair::InProgress,
                    Some(Repair::Direct) => Repair::ThroughParent,
                    inherited => inherited.unwrap_or(Repair::Skipped),
                }
            };
            repairs.insert(job.id, repair);
        }
        repairs
    }

    /// Returns a child's parent, if a plain retry of that parent reopens the child's call.
    fn parent_whose_retry_reruns<'a>(&'a self, job: &'a Job) -> Option<&'a Job> {
        let child = self.array_of(job).unwrap_or(job);
        let parent = self.parent_of(child)?;
        let is_read = parent.call_of(child.id).is_some_and(|it| it.is_resolved());
        let reopens = !is_read || parent.has_ended_after_call_of(child);
        (is_retryable(parent) && !parent.has_disowned(child) && reopens).then_some(parent)
    }

    /// Returns whether a retry of its workflow runs a failed or cancelled job again.
    pub(crate) fn is_rerun_by_workflow_retry(&self, job: &Job) -> bool {
        let chain = std::iter::successors(Some(job), |it| self.parent_whose_retry_reruns(it));
        is_retryable(job) && chain.take(DEPTH_MAX).any(|it| !self.has_call_ended(it))
    }

    /// Counts the further descendants that a cancel of these jobs would cancel. Returns also
    /// whether the search stopped at [`WORKFLOW_JOBS_MAX`].
    pub(crate) fn count_unfinished_descendants<'a>(&'a self, jobs: &[&'a Job]) -> (u64, bool) {
        let mut seen: BTreeSet<u64> = jobs.iter().map(|job| job.sequence).collect();
        let (mut open, mut count, mut examined) = (jobs.to_vec(), 0, 0);
        while let Some(job) = open.pop() {
            let elements =
                job.is_array().then(|| self.relations.members_after(job.id, job.sequence));
            let elements = elements.into_iter().flatten().filter_map(|(_, id)| self.jobs.get(&id));
            for other in self.children_of(job).chain(elements.map(|it| &**it)) {
                examined += 1;
                if examined > WORKFLOW_JOBS_MAX {
                    return (count, true);
                }
                if !other.status.is_final() && seen.insert(other.sequence) {
                    count += u64::from(!other.is_array() && self.caller_of(other).is_some());
                    open.push(other);
                }
            }
        }
        (count, false)
    }

    /// Returns up to `limit` workflows. A workflow's position is the sequence number of its newest
    /// dependent, callback or child, and the highest comes first.
    pub(crate) fn list_workflows(&self, before: Option<u64>, limit: usize) -> WorkflowList<'_> {
        let (mut list, mut seen) = (WorkflowList::default(), BTreeSet::<u64>::new());
        for (sequence, id) in self.submissions.linking_jobs().below(before.as_ref()) {
            if seen.contains(sequence) {
                continue;
            }
            let job = self.jobs.get(id).filter(|job| !self.has_newer_link_nearby(job));
            if list.examined >= LISTED_JOBS_MAX || job.is_some() && list.graphs.len() >= limit {
                return WorkflowList { next: Some(sequence + 1), ..list };
            }
            let Some(graph) = job.map(|job| self.workflow_around(job, ROW_JOBS_MAX)) else {
                list.examined += 1;
                continue;
            };
            list.examined += graph.jobs.len();
            // Rows in different branches of a large workflow have only their ancestors in common.
            let ancestors = std::iter::successors(graph.jobs.first().copied(), |job| {
                self.parent_of(job).or_else(|| self.inputs_of(job).next())
            });
            let known: Vec<&Job> =
                graph.jobs.iter().copied().chain(ancestors.take(ROW_ANCESTORS_MAX)).collect();
            // An earlier page has listed a workflow that has a newer reader.
            let is_listed = known.iter().any(|job| {
                seen.contains(&job.sequence)
                    || job.links_to_other_jobs() && job.sequence > *sequence
            });
            seen.extend(known.iter().map(|job| job.sequence));
            if !is_listed && graph.jobs.len() > 1 {
                list.graphs.push(graph);
            }
        }
        list
    }

    /// Returns whether a few lookups find a newer dependent, callback or child in a job's workflow.
    /// That is so for nearly all such jobs of a large workflow.
    fn has_newer_link_nearby(&self, job: &Job) -> bool {
        let (relations, after) = (&self.relations, job.sequence);
        let has_newer_reader = |other: &Job| relations.has_dependent_after(other.id, after);
        let has_newer_child = |it: &Job| relations.children_after(it.id, after).next().is_some();
        let next_member = || {
            let callback = self.callback_of(job)?;
            self.jobs.get(&relations.members_after(callback.id, after).next()?.1)
        };
        has_newer_reader(job)
            || job.is_parent() && has_newer_child(job)
            || self.stored_prerequisites(job).any(|(_, other)| has_newer_reader(other))
            || self.parent_of(job).is_some_and(has_newer_child)
            || next_member().is_some_and(|member| member.links_to_other_jobs())
    }

    /// Searches breadth first, and returns whether it stopped at the limit.
    fn connected_jobs<'a>(&'a self, origin: &'a Job, jobs_max: usize) -> (Vec<&'a Job>, bool) {
        let (mut jobs, mut seen) = (vec![origin], BTreeSet::from([origin.sequence]));
        let mut visited = 0;
        while let Some(&job) = jobs.get(visited) {
            for other in self.neighbours_of(job) {
                if seen.insert(other.sequence) {
                    if jobs.len() == jobs_max {
                        return (jobs, true);
                    }
                    jobs.push(other);
                }
            }
            visited += 1;
        }
        (jobs, false)
    }

    /// Returns whether any stored job is connected to this one.
    pub(crate) fn is_in_workflow(&self, job: &Job) -> bool {
        self.neighbours_of(job).next().is_some()
    }

    fn neighbours_of<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Job> {
        self.inputs_of(job).chain(self.children_of(job)).chain(self.readers_of(job))
    }

    /// Returns the failure that keeps a job from running: the first among its direct and indirect
    /// inputs. The search passes only through jobs that have not run either.
    pub(crate) fn first_upstream_failure<'a>(&'a self, job: &'a Job) -> Option<&'a Job> {
        let (mut open, mut seen, mut found) = (vec![job], BTreeSet::new(), Vec::new());
        let mut budget = WORKFLOW_JOBS_MAX;
        while let Some(reader) = open.pop() {
            for input in self.inputs_of(reader).take(budget) {
                budget -= 1;
                if input.status != Status::Completed && seen.insert(input.sequence) {
                    found.push(input);
                    open.extend(
                        (input.ended_waiting_for_inputs() || input.is_held()).then_some(input),
                    );
                }
            }
        }
        // A job that failed because of an input explains nothing.
        primary_failure(&found)
            .filter(|it| it.status == Status::Cancelled || !it.ended_waiting_for_inputs())
    }

    /// Returns the inputs of `job` that did not complete, and theirs if those have not run either.
    fn failure_causes<'a>(&'a self, job: &'a Job) -> Vec<&'a Job> {
        let (mut open, mut seen, mut found) = (vec![job], BTreeSet::new(), Vec::new());
        while let Some(reader) = open.pop() {
            for input in self.inputs_of(reader).filter(|it| is_retryable(it)) {
                if seen.insert(input.sequence) {
                    found.push(input);
                    open.extend(
                        (input.ended_waiting_for_inputs() && !input.was_cancelled_by_user())
                            .then_some(input),
                    );
                }
            }
        }
        found
    }

    /// Returns the other jobs that did not complete because of `causes`, directly or not. An array
    /// is left out: it follows its elements, and its own retry would repeat all of them.
    pub(crate) fn jobs_failed_because_of<'a>(&'a self, causes: &[&'a Job]) -> Vec<&'a Job> {
        let mut seen: BTreeSet<u64> = causes.iter().map(|job| job.sequence).collect();
        let (mut open, mut found) = (causes.to_vec(), Vec::<&'a Job>::new());
        while let Some(job) = open.pop() {
            for reader in self.readers_of(job) {
                // A callback runs despite a failed array, but cannot read all of its results.
                let lacks_results = job.is_array()
                    && job.status != Status::Completed
                    && reader.status == Status::Failed;
                let is_consequence = match job.options().parent() == Some(reader.id) {
                    true => reader.status == Status::Failed && reader.has_ended_after_call_of(job),
                    false => {
                        lacks_results
                            || reader.ended_waiting_for_inputs() && !reader.was_cancelled_by_user()
                    }
                };
                if is_consequence && seen.insert(reader.sequence) {
                    open.push(reader);
                    found.extend((!reader.is_array()).then_some(reader));
                }
            }
        }
        found.sort_unstable_by_key(|job| job.sequence);
        found
    }

    /// Iterates over a job's prerequisites, and the members of its batch.
    pub(crate) fn inputs_of<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Job> {
        let members = job.members().map(|_| self.relations.members_after(job.id, job.sequence));
        let members = members.into_iter().flatten().filter_map(|(_, id)| self.jobs.get(&id));
        self.stored_prerequisites(job).map(|(_, other)| other).chain(members.map(|it| &**it))
    }

    /// Iterates over a job's dependents, the callback of its batch, and its parent.
    fn readers_of<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Job> {
        let dependents = self.relations.dependents_of(job).filter_map(|id| self.jobs.get(&id));
        dependents.map(|it| &**it).chain(self.callback_of(job)).chain(self.parent_of(job))
    }

    fn callback_of(&self, member: &Job) -> Option<&Job> {
        let callback = self.jobs.get(&member.options().batch?)?;
        (callback.sequence < member.sequence && callback.members().is_some()).then_some(&**callback)
    }
}

/// Groups jobs by depth and name. `readers` has the positions of each job's readers.
#[expect(clippy::indexing_slicing, reason = "all positions are below the number of jobs")]
fn group_into_stages<'a>(jobs: &[&'a Job], readers: &[Vec<usize>]) -> Vec<Stage<'a>> {
    let depths = dependency_depths(readers);
    let mut order: Vec<usize> = (0..jobs.len()).collect();
    collections::sort_by_key(&mut order, |at| depths[*at]);
    let (mut stages, mut positions) = (Vec::new(), BTreeMap::new());
    let mut stage_of = vec![0; jobs.len()];
    for at in order {
        let (depth, name) = (depths[at], jobs[at].stage_name());
        stage_of[at] = *positions.entry((depth, name)).or_insert_with(|| {
            stages.push(Stage { name, depth, jobs: Vec::new(), after: BTreeSet::new() });
            stages.len() - 1
        });
        stages[stage_of[at]].jobs.push(jobs[at]);
    }
    for (at, readers) in readers.iter().enumerate() {
        for reader in readers.iter().filter(|reader| depths[**reader] > depths[at]) {
            stages[stage_of[*reader]].after.insert(stage_of[at]);
        }
    }
    stages
}

/// Returns the length of the longest path to each job (Kahn's algorithm). A cancelled job can close
/// a cycle, whose jobs keep the depth that they have from outside it.
#[expect(clippy::indexing_slicing, reason = "all positions are below the number of jobs")]
fn dependency_depths(readers: &[Vec<usize>]) -> Vec<u32> {
    let (mut depths, mut inputs) = (vec![0_u32; readers.len()], vec![0_usize; readers.len()]);
    readers.iter().flatten().for_each(|reader| inputs[*reader] += 1);
    let mut ready: Vec<usize> = (0..readers.len()).filter(|at| inputs[*at] == 0).collect();
    while let Some(at) = ready.pop() {
        for &reader in &readers[at] {
            depths[reader] = depths[reader].max(depths[at] + 1);
            inputs[reader] -= 1;
            if inputs[reader] == 0 {
                ready.push(reader);
            }
        }
    }
    depths
}

impl Job {
    /// Returns the job's task, or else its program, or else its queue.
    pub(crate) fn stage_name(&self) -> &str {
        let program = || {
            let words = Some(self.body.start()).filter(|_| self.kind == Kind::Command)?;
            str::from_utf8(words.split(|byte| *byte == 0).next()?).ok()?.rsplit('/').next()
        };
        let name = self.options().meta.get("task").or_else(program);
        truncate(
            name.filter(|name| !name.is_empty()).unwrap_or(self.queue.as_str()),
            NAME_BYTES_MAX,
        )
    }

    fn was_cancelled_by_user(&self) -> bool {
        let error = self.ending.as_ref().and_then(|it| it.error.as_deref()).unwrap_or_default();
        self.status == Status::Cancelled
            && !self.is_array()
            && Cause::classify(error, None) != Cause::Prerequisite
    }

    /// Returns whether the job ended while it was waiting for its inputs, and so never ran. That
    /// includes an array with an element that did not complete.
    pub(crate) fn ended_waiting_for_inputs(&self) -> bool {
        let is_tied_up = self.extra.as_ref().is_some_and(|extra| extra.is_tied_up());
        let follows_element =
            || self.is_array() && self.members().is_some_and(|it| it.ended_badly() > 0);
        self.status.is_final() && (is_tied_up || follows_element())
    }
}

/// Returns the job that best explains why these jobs did not all complete. See
/// [`Workflow::first_failure`].
pub(crate) fn primary_failure<'a>(jobs: &[&'a Job]) -> Option<&'a Job> {
    let rank = |job: &Job| match job.status {
        Status::Failed if !job.ended_waiting_for_inputs() => 0,
        Status::Cancelled => 1,
        Status::Failed | Status::Pending | Status::Running | Status::Completed => 2,
    };
    let order = |job: &Job| job.ending.as_ref().map(|ending| ending.order);
    jobs.iter().copied().filter(|job| is_retryable(job)).min_by_key(|job| (rank(job), order(job)))
}

fn is_retryable(job: &Job) -> bool {
    matches!(job.status, Status::Failed | Status::Cancelled)
}

pub(crate) fn status_counts(jobs: &[&Job]) -> StatusCounts {
    let mut counts = StatusCounts::default();
    jobs.iter().for_each(|job| *counts.count_mut(job.status) += 1);
    counts
}

impl<'a> WorkflowGraph<'a> {
    fn repair_of(&self, job: &Job) -> Option<Repair> {
        self.repairs.get(&job.id).copied()
    }

    /// Counts the elements of the graph's arrays that the search has left out. Those that are
    /// unfinished count as pending. An array with a parent may have had its failures handled.
    pub(crate) fn omitted_elements(&self) -> StatusCounts {
        let arrays = self.jobs.iter().filter(|it| it.is_array() && it.options().parent().is_none());
        let arrays = arrays.filter(|_| self.is_too_large);
        let mut left: BTreeMap<JobId, Members> =
            arrays.filter_map(|array| Some((array.id, *array.members()?))).collect();
        for job in &self.jobs {
            if let Some(members) = job.options().batch.and_then(|id| left.get_mut(&id)) {
                let count = members.of(job.status);
                *count = count.saturating_sub(1);
            }
        }
        let mut counts = StatusCounts::default();
        for members in left.values() {
            counts.pending += members.open;
            counts.completed += members.completed;
            counts.failed += members.failed;
            counts.cancelled += members.cancelled;
        }
        counts
    }

    /// Returns whether the workflow may have jobs besides `jobs` and [`Self::omitted_elements`].
    pub(crate) fn has_uncounted_jobs(&self, machine: &Machine) -> bool {
        let array = self.origin;
        let is_lone_array = array.is_array()
            && machine.readers_of(array).next().is_none()
            && self.jobs.iter().all(|job| {
                job.id == array.id
                    || job.options().batch == Some(array.id) && !job.links_to_other_jobs()
            });
        self.is_too_large && !is_lone_array
    }

    /// Returns whether a retry of the workflow runs this job again, directly or through its parent.
    pub(crate) fn is_repairable(&self, job: &Job) -> bool {
        matches!(self.repair_of(job), Some(Repair::Direct | Repair::ThroughParent))
    }

    /// Returns whether this is a failed or cancelled child that a retry of the workflow leaves out.
    pub(crate) fn is_skipped(&self, job: &Job) -> bool {
        self.repair_of(job) == Some(Repair::Skipped)
    }

    /// See [`Workflow::first_failure`].
    pub(crate) fn first_failure(&self) -> Option<&'a Job> {
        let repairable: Vec<_> =
            self.jobs.iter().copied().filter(|it| self.is_repairable(it)).collect();
        primary_failure(&repairable)
    }

    /// Returns [`Workflow::related`] and [`Workflow::has_unrelated`].
    fn jobs_related_to_array(&self, machine: &Machine) -> (Vec<JobId>, bool) {
        if !self.origin.is_array() {
            return (Vec::new(), false);
        }
        // A retry of an array's id also covers its elements.
        let id_for_retry = |job: &Job| machine.array_of(job).map_or(job.id, |array| array.id);
        let mut related = BTreeSet::from([self.origin.id]);
        let (before, after) =
            (machine.failure_causes(self.origin), machine.jobs_failed_because_of(&[self.origin]));
        let ids = before.into_iter().chain(after).map(id_for_retry);
        let mut ids: Vec<JobId> = ids.filter(|id| related.insert(*id)).collect();
        ids.truncate(RELATED_MAX);
        let is_unrelated =
            |job: &&Job| self.is_repairable(job) && !related.contains(&id_for_retry(job));
        let has_unrelated = !ids.is_empty() && self.jobs.iter().any(is_unrelated);
        (ids, has_unrelated)
    }

    /// Returns the first stages, and the number of the others. The arrays of calls are left out,
    /// because their elements are a stage of the same name.
    fn summarize_stages(&self) -> (Vec<WorkflowStage>, u64) {
        let is_of_calls = |stage: &Stage<'_>| {
            stage.has_only_redundant_arrays()
                && stage.jobs.iter().all(|job| job.options().parent().is_some())
        };
        // For each stage, the positions in the summary that stand for it.
        let (mut stages, mut positions) = (Vec::new(), Vec::<BTreeSet<u32>>::new());
        let mut omitted = 0;
        for stage in &self.stages {
            let after = stage.after.iter().filter_map(|at| positions.get(*at)).flatten();
            let after: BTreeSet<u32> = after.copied().collect();
            if is_of_calls(stage) {
                positions.push(after);
            } else if stages.len() < STAGES_MAX {
                positions.push(u32::try_from(stages.len()).into_iter().collect());
                stages.extend(stage.summary(after));
            } else {
                positions.push(BTreeSet::new());
                omitted += 1;
            }
        }
        (stages, omitted)
    }

    pub(crate) fn summary(&self, machine: &Machine) -> Workflow {
        let (related, has_unrelated) = self.jobs_related_to_array(machine);
        let (stages, omitted_stages) = self.summarize_stages();
        let ids = |is_wanted: &dyn Fn(&Job) -> bool| {
            self.jobs.iter().filter(|job| is_wanted(job)).map(|job| job.id).collect()
        };
        let others = self.jobs.iter().map(|job| &job.queue).filter(|it| **it != self.origin.queue);
        let others: BTreeSet<_> = others.collect();
        let failure = |job: &Job| WorkflowFailure {
            id: job.id,
            name: job.stage_name().into(),
            status: job.status,
            error: job
                .ending
                .as_ref()
                .and_then(|it| it.error.as_deref())
                .unwrap_or_default()
                .into(),
        };
        Workflow {
            id: self.origin.id,
            queues: std::iter::once(&self.origin.queue).chain(others).cloned().collect(),
            counts: status_counts(&self.jobs),
            stages,
            omitted_stages,
            first_failure: self.first_failure().map(failure),
            retryable: ids(&|job| self.repair_of(job) == Some(Repair::Direct)),
            ended_children: ids(&|job| {
                matches!(self.repair_of(job), Some(Repair::ThroughParent | Repair::Skipped))
            }),
            unfinished: ids(&|job| !job.status.is_final()),
            too_large: self.is_too_large,
            stale_inputs: self.stale.iter().map(|job| job.id).collect(),
            related,
            has_unrelated,
        }
    }
}

impl Stage<'_> {
    /// Returns whether the stage has only arrays, which an earlier stage shows by their elements.
    pub(crate) fn has_only_redundant_arrays(&self) -> bool {
        !self.after.is_empty() && self.jobs.iter().all(|job| job.is_array())
    }

    fn summary(&self, after: BTreeSet<u32>) -> Option<WorkflowStage> {
        Some(WorkflowStage {
            name: self.name.into(),
            depth: self.depth,
            counts: status_counts(&self.jobs),
            job: primary_failure(&self.jobs).or(self.jobs.first().copied())?.id,
            after: after.into_iter().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_calculation_terminates_on_a_cycle() {
        assert_eq!(dependency_depths(&[vec![1], vec![2], vec![1]]), [0, 1, 0]);
    }
}
