//! `submit --array` and `--each-line`: validates every element, then submits them under one id.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::Arc;

use crate::cli::jobs::{self, WaitArgs};
use crate::cli::submit::array_args::{ArrayArgs, input_error};
use crate::cli::submit::batch::{CHUNK_BYTES_MAX, NEEDS_SHOWN_MAX, read_payload_template};
use crate::cli::submit::braces::has_placeholder;
use crate::cli::submit::local_options::resolve_paths_env_and_stdin;
use crate::cli::submit::output_files::OutputFiles;
use crate::cli::submit::placement::TemplatedFlags;
use crate::cli::submit::template::Template;
use crate::cli::submit::{self, SubmitArgs};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::progress_line::Count;
use crate::cli::support::session::Session;
use crate::cli::workers::{self, Need};
use crate::format::job_options::JobOptions;
use crate::format::metadata::MetaEntry;
use crate::format::variable::INHERITED_PREFIX;
use crate::format::{new_job, times};
use crate::jobs::dependencies::array::{INDEX, element_id};
use crate::jobs::job::children::{CHILDREN_MAX, too_many_children_error};
use crate::jobs::job::{Body, JobView, NewJob};
use crate::jobs::options::variables::{HIDDEN_VALUE, VARIABLE_BYTES};
use crate::jobs::options::{Options, Setup};
use crate::queue::digest::Fold;
use crate::types::{JobId, QueueName};
use crate::wire::message::{Code, Submitted};
use crate::wire::request::job_bytes_max;

/// Maximum elements per request, and so per log entry.
const CHUNK_JOBS_MAX: usize = 256;

type Variables = BTreeMap<String, String>;

/// Builds the elements of an array on demand.
struct ArrayBuilder {
    id: JobId,
    queue: QueueName,
    /// The unfilled command or payload.
    body: Body,
    template: Template,
    defaults: JobOptions,
    values: Vec<[String; 2]>,
    limit: Option<u32>,
}

impl ArrayBuilder {
    fn new(
        array: &ArrayArgs,
        args: &SubmitArgs,
        placement: &TemplatedFlags,
    ) -> Result<Self, Failure> {
        if args.options.unique.as_ref().is_some_and(|key| has_placeholder(key.as_str())) {
            return Err(Failure::usage(
                "--unique applies to the whole array: remove its placeholder, or use --csv",
            ));
        }
        let stdin = Some(Path::new("-"));
        let reads_stdin = array.each_line.as_deref() == stdin;
        if reads_stdin && args.payload.as_deref().map(Path::new) == stdin {
            return Err(Failure::usage("stdin can be read only once: write --payload @FILE"));
        }
        let payload =
            args.payload.as_deref().map(|it| read_payload_template(it, args)).transpose()?;
        let body = match &payload {
            Some(text) => Body::Payload(text.clone().into()),
            None => submit::body_from_args(args)?,
        };
        let command = payload.is_none().then(|| args.command.clone());
        let pattern = JobOptions { command, payload, unique: None, ..args.options.clone() };
        let has_lines = array.each_line.is_some();
        let template = Template::for_array((&pattern, placement), has_lines)
            .map_err(|why| input_error("invalid array", &why))?;
        let is_stdin_free = !reads_stdin && args.payload.as_deref() != Some("-");
        let id = args.id.unwrap_or_else(Session::new_id);
        let defaults = JobOptions {
            group: None,
            unique: None,
            unique_for: None,
            unique_until: None,
            in_batch: Some(id.into()),
            ..resolve_paths_env_and_stdin(args.options.clone(), is_stdin_free)
                .map_err(Failure::usage)?
        };
        let (queue, limit) = (args.queue.clone(), array.concurrency_limit()?);
        Ok(Self { id, queue, body, template, defaults, values: array.element_values()?, limit })
    }

    /// Iterates over the elements, starting at a position.
    fn elements_from(&self, from: u64) -> impl Iterator<Item = Result<NewJob, Failure>> {
        self.elements_with_defaults(&self.defaults, from)
    }

    fn elements_with_defaults<'a>(
        &'a self,
        defaults: &'a JobOptions,
        from: u64,
    ) -> impl Iterator<Item = Result<NewJob, Failure>> {
        let rest = usize::try_from(from).ok().and_then(|from| self.values.get(from..));
        (from..).zip(rest.unwrap_or_default()).map(move |(at, [index, line])| {
            let element = self.build_element(element_id(self.id, at), index, line, defaults);
            element.map_err(|why| input_error(&format!("element {index}"), &why))
        })
    }

    fn build_element(
        &self,
        id: JobId,
        index: &str,
        line: &str,
        defaults: &JobOptions,
    ) -> Result<NewJob, String> {
        let mut asked =
            resolve_paths_env_and_stdin(self.template.options_from_cells(&[index, line])?, false)?;
        asked.meta.get_or_insert_default().push(MetaEntry::new(INDEX.into(), index.into())?);
        new_job::job(asked, id, &self.queue, defaults)
    }

    /// Hashes the elements as if they inherited these variables.
    fn hash_elements(&self, kind: u8, inherited: Option<Variables>) -> Result<u64, Failure> {
        let defaults =
            JobOptions { inherited_env: inherited.map(Arc::new), ..self.defaults.clone() };
        let mut digest = Fold::new(kind);
        for element in self.elements_with_defaults(&defaults, 0) {
            let encoded = rmp_serde::to_vec(&element?);
            digest.bytes(&encoded.map_err(|error| Failure::other(error.to_string()))?);
        }
        Ok(u64::try_from(digest.finish() >> 64).unwrap_or_default())
    }

    /// Returns the array's digest, which ignores inherited variables, because each login has its
    /// own. Version 0.4.0 included them, so an `existing` array may have that form instead.
    fn backward_compatible_digest(
        &self,
        existing: Option<&JobView>,
        session: &Session,
    ) -> Result<u64, Failure> {
        let Some(inherited) = &self.defaults.inherited_env else {
            return self.hash_elements(b'a', None);
        };
        let digest = self.hash_elements(b'h', None)?;
        let Some(existing) = existing else { return Ok(digest) };
        let first = find_job(element_id(self.id, 0), session).ok().flatten();
        let earlier = first.as_ref().map(|first| &setup_from_options(first.options.as_deref()).env);
        if setup_from_options(existing.options.as_deref()).array_digest == Some(digest) {
            if let Some(earlier) = earlier {
                self.report_changed_env_vars(earlier)?;
            }
            return Ok(digest);
        }
        // That version had another secret filter, so its first element says which names it sent.
        let names = earlier.unwrap_or(inherited).keys();
        let names = names.filter(|name| !name.starts_with(INHERITED_PREFIX));
        let value = |name: &String| inherited.get(name).cloned().or_else(|| env::var(name).ok());
        self.hash_elements(
            b'a',
            Some(names.filter_map(|it| Some((it.clone(), value(it)?))).collect()),
        )
    }

    /// Names the variables in which the first element now differs from the accepted one.
    fn report_changed_env_vars(&self, earlier: &Variables) -> Result<(), Failure> {
        let Some(first) = self.elements_from(0).next().transpose()? else { return Ok(()) };
        let now = &setup_from_options(first.options.as_deref()).env;
        let names = earlier.keys().chain(now.keys()).map(String::as_str);
        let is_changed = |name: &&str| {
            let (earlier, now) = (earlier.get(*name), now.get(*name));
            let is_unknown = earlier.is_some_and(|it| it == HIDDEN_VALUE) && now.is_some();
            earlier != now && !is_unknown && !name.starts_with(INHERITED_PREFIX)
        };
        let changed: BTreeSet<&str> = names.filter(is_changed).collect();
        if !changed.is_empty() {
            narrate(&format!(
                "raftq: the elements that array {} already has keep their earlier values of {}",
                self.id,
                Vec::from_iter(changed).join(", ")
            ));
        }
        Ok(())
    }

    /// Returns the array's own job. `digest` makes other elements under the same id a conflict.
    fn build_parent_job(&self, asked: &JobOptions, digest: u64) -> Result<NewJob, Failure> {
        let fixed = asked.meta.iter().flatten().filter(|it| !has_placeholder(&it.value));
        let own = JobOptions {
            unique: asked.unique.clone(),
            unique_for: asked.unique_for,
            unique_until: asked.unique_until,
            in_batch: asked.in_batch.clone(),
            meta: Some(fixed.cloned().collect()),
            hold: true,
            ..JobOptions::default()
        };
        let own = own.options().map_err(Failure::usage)?.unwrap_or_default();
        let array_size = u32::try_from(self.values.len()).ok();
        let setup = Setup {
            array_size,
            array_digest: Some(digest),
            array_limit: self.limit,
            owner: asked.owner.clone(),
            ..Setup::default()
        }
        .shared();
        let options = Options::shared(Options { setup, ..Options::clone(&own) });
        Ok(NewJob { id: self.id, queue: self.queue.clone(), body: self.body.clone(), options })
    }
}

pub(in crate::cli) fn run(
    array: &ArrayArgs,
    args: &SubmitArgs,
    placement: &TemplatedFlags,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let inputs = [array.each_line.as_deref(), args.payload.as_deref().map(Path::new)];
    let options = submit::with_full_ids(&args.options, inputs, session)?;
    let args = &SubmitArgs { options, ..args.clone() };
    times::hold_now();
    let plan = ArrayBuilder::new(array, args, placement)?;
    let (mut files, mut needs, mut bytes) = (OutputFiles::default(), BTreeSet::new(), 0);
    // A token may not be allowed to read the limits.
    let bytes_max =
        LazyCell::new(|| session.fetch_limits().map_or(u64::MAX, |it| it.resident_bytes_max));
    let (mut previous, mut repeated_bytes) = (None, 0);
    for (count, element) in (1..).zip(plan.elements_from(0)) {
        let element = element?;
        if let Some(fault) = element.fault() {
            return Err(input_error("invalid array", &fault));
        }
        files.claim_unique_paths(&element).map_err(|why| input_error("invalid array", &why))?;
        bytes += element.options.as_ref().map_or(0, |options| options.memory()) as u64;
        repeated_bytes += common_env_bytes(element.options.as_deref(), previous.as_deref());
        previous.clone_from(&element.options);
        if count > CHUNK_JOBS_MAX && bytes > *bytes_max {
            bytes -= std::mem::take(&mut repeated_bytes);
        }
        if count > CHUNK_JOBS_MAX && bytes > *bytes_max {
            return Err(Failure::other(format!(
                "the array needs at least {bytes} bytes for its first {count} elements, but the \
                 cluster's limit is {}; nothing was submitted",
                *bytes_max
            ))
            .hint(
                "Split the array, pass fewer variables, or raise `cluster limits --resident-max`.",
            ));
        }
        if needs.len() < NEEDS_SHOWN_MAX {
            needs.extend(Need::of(&element));
        }
    }
    let existing = args.id.map(|id| find_job(id, session)).transpose()?.flatten();
    let mut own = plan.build_parent_job(
        &args.options,
        plan.backward_compatible_digest(existing.as_ref(), session)?,
    )?;
    if let Some(existing) = existing.as_ref().filter(|_| placement.has_queue_template()) {
        own.queue = existing.queue.clone();
    }
    let submitted = submit_array(&plan, own, existing.is_some(), args, session)?;
    submit::print_log_index(submitted.index, args);
    if !args.wait {
        submit::print_id(&submitted, session, out)?;
    }
    if submitted.created {
        workers::warn_unserved(&needs, Deadline::after(session.limit()), session);
    }
    if !args.wait {
        return Ok(Exit::Ok);
    }
    let id = submitted.id;
    if io::stderr().is_terminal() {
        narrate(&format!("raftq: array {id} accepted; waiting for it (ctrl-c leaves it running)"));
    }
    jobs::wait(&WaitArgs { ids: vec![id.into()] }, session, out).map_err(|failure| {
        let hint = format!("To keep waiting: {} wait {id}", session.program());
        submit::once_taken(failure).hint(hint)
    })
}

/// Returns the elements of a call's array, and how many of them may run at once. The leader
/// chooses their ids, and builds the array.
pub(in crate::cli) fn build_children(
    array: &ArrayArgs,
    args: &SubmitArgs,
    placement: &TemplatedFlags,
) -> Result<(Vec<NewJob>, Option<u32>), Failure> {
    times::hold_now();
    let mut plan = ArrayBuilder::new(array, args, placement)?;
    if plan.values.len() > CHILDREN_MAX as usize {
        return Err(input_error("invalid array", &too_many_children_error(plan.values.len())));
    }
    plan.defaults.in_batch = None;
    let (mut jobs, mut files) = (Vec::new(), OutputFiles::default());
    for job in plan.elements_from(0) {
        let job = job?;
        let checked = job.fault().map_or_else(|| files.claim_unique_paths(&job), Err);
        checked.map_err(|why| input_error("invalid array", &why))?;
        jobs.push(job);
    }
    Ok((jobs, plan.limit))
}

/// Returns the memory of the variables that two elements have in common.
fn common_env_bytes(one: Option<&Options>, other: Option<&Options>) -> u64 {
    let pairs = setup_from_options(one).env.iter().zip(&setup_from_options(other).env);
    let common = pairs.filter(|(one, other)| one == other);
    common.map(|((name, value), _)| (name.len() + value.len() + VARIABLE_BYTES) as u64).sum()
}

/// Submits the array, and those of its elements that an earlier submit has not.
fn submit_array(
    plan: &ArrayBuilder,
    own: NewJob,
    exists: bool,
    args: &SubmitArgs,
    session: &Session,
) -> Result<Submitted, Failure> {
    let (id, total) = (plan.id, plan.values.len() as u64);
    let unfinished = |failure: Failure| {
        let program = session.program();
        let message = format!("array {id} may be incomplete: {}", failure.message);
        Failure { message, ..submit::once_taken(failure) }
            .hint(format!("To submit the rest, repeat the command with --id {id}"))
            .hint(format!("To cancel it: {program} cancel {id}"))
    };
    let first_failed = |failure: Failure| {
        if failure.exit == Exit::Unknown {
            unfinished(failure)
        } else if exists && failure.message.contains(&Code::AlreadyExists.to_string()) {
            failure.hint(
                "To resume an array, use the same command, input and directory. A new id would run \
                 its accepted elements again.",
            )
        } else {
            failure
        }
    };
    // If possible, the first elements go with the array, so that their rejection leaves nothing.
    let is_alone = exists || args.options.unique.is_some();
    let first = next_chunk(plan, 0)?;
    let mut sent = if is_alone { 0 } else { first.len() as u64 };
    let begin = |own: NewJob| {
        if is_alone {
            return session.submit(own);
        }
        let jobs = std::iter::once(own).chain(first.iter().cloned()).collect();
        let array = session.submit_atomic(jobs).map_err(|it| it.failure)?.into_iter().next();
        array.ok_or_else(|| Failure::other("the node's response omits the array"))
    };
    // If `--queue` has a placeholder, the array is in the default queue, which a token may lack.
    let other_queue = first.first().map(|it| it.queue.clone()).filter(|it| *it != own.queue);
    let mut array = match (begin(own.clone()), other_queue) {
        (Err(failure), Some(queue)) if failure.exit == Exit::Denied => {
            begin(NewJob { queue, ..own })
        }
        (begun, _) => begun,
    }
    .map_err(first_failed)?;
    if array.id != id {
        narrate(&format!("raftq: job {} holds the unique key; nothing was submitted", array.id));
        return Ok(array);
    }
    if !array.created {
        // An array that was purged has finished.
        sent = fetch_accepted_element_count(id, session).map_err(unfinished)?.unwrap_or(total);
    }
    if sent < total && io::stderr().is_terminal() {
        narrate(&format!("raftq: submitting array {id}; if interrupted, repeat with this --id"));
    }
    let mut count = Count::begin(total, args.progress);
    while sent < total {
        let jobs = next_chunk(plan, sent)?;
        sent += jobs.len() as u64;
        let results = session.submit_atomic(jobs).map_err(|it| unfinished(it.failure))?;
        array.index = results.iter().map(|it| it.index).fold(array.index, Option::max);
        count.iter_mut().for_each(|count| count.show(sent, 0));
    }
    count.into_iter().for_each(|count| count.end(sent, 0));
    // Elements of a purged array with this id are accepted as repeats, but do not join this one.
    if args.id.is_some()
        && fetch_accepted_element_count(id, session)
            .map_err(unfinished)?
            .is_some_and(|it| it < total)
    {
        return Err(Failure::other(format!(
            "array {id} is incomplete, because elements of an earlier array with this id still \
             exist: cancel it, and use another id"
        )));
    }
    Ok(array)
}

/// Returns how many elements an array has accepted, or `None` if there is no such job.
fn fetch_accepted_element_count(id: JobId, session: &Session) -> Result<Option<u64>, Failure> {
    Ok(find_job(id, session)?.map(|job| job.members.map_or(0, |members| members.submitted())))
}

fn setup_from_options(options: Option<&Options>) -> &Setup {
    options.and_then(|options| options.setup.as_deref()).unwrap_or(Setup::NONE)
}

fn find_job(id: JobId, session: &Session) -> Result<Option<JobView>, Failure> {
    match session.get(id) {
        Ok(job) => Ok(Some(job)),
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Returns the elements for one request, which are at least one.
fn next_chunk(plan: &ArrayBuilder, from: u64) -> Result<Vec<NewJob>, Failure> {
    let (mut jobs, mut bytes) = (Vec::new(), 0);
    for element in plan.elements_from(from).take(CHUNK_JOBS_MAX) {
        let element = element?;
        bytes += job_bytes_max(&element);
        if bytes > CHUNK_BYTES_MAX && !jobs.is_empty() {
            break;
        }
        jobs.push(element);
    }
    Ok(jobs)
}
