//! Resolves job arguments (ids, partial ids and files) to ids before anything is changed.

use std::fs::File;
use std::io::{self, Read};

use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::list_style::ListStyle;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::cli::support::text_stream::TextStream;
use crate::format::display::plain;
use crate::format::job_references::Named;
use crate::jobs::job::JobView;
use crate::jobs::text_search::IdPart;
use crate::types::JobId;
use crate::wire::message::Filter;

/// Maximum lines in a file of ids.
const LINES_MAX: u64 = 10_000_000;

/// Maximum number of partial ids per command, because the cluster scans all its jobs for each one.
const PARTIAL_IDS_MAX: usize = 100;

/// Maximum matches shown for an ambiguous partial id.
const SHOWN_MAX: usize = 10;

/// What the ids will be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum LookupPurpose {
    /// A read. Any partial id that matches one job is accepted.
    Read(ReadArgs),
    /// A change or a dependency. See [`IdPart::surely_means`].
    Change,
}

/// Resolves one job argument, using the default read options.
pub(in crate::cli) fn resolve_for_read(named: &Named, session: &Session) -> Result<JobId, Failure> {
    resolve_one(named, LookupPurpose::Read(ReadArgs::default()), session)
}

pub(in crate::cli) fn resolve_one(
    named: &Named,
    purpose: LookupPurpose,
    session: &Session,
) -> Result<JobId, Failure> {
    match resolve_all(std::slice::from_ref(named), purpose, session)?.as_slice() {
        [id] => Ok(*id),
        ids => Err(Failure::usage(format!("expected one job, but {} were given", ids.len()))),
    }
}

pub(in crate::cli) fn resolve_all(
    named: &[Named],
    purpose: LookupPurpose,
    session: &Session,
) -> Result<Vec<JobId>, Failure> {
    let mut found = Resolver { ids: Vec::new(), partial_ids: 0, purpose, session };
    named.iter().try_for_each(|named| found.resolve_argument(named))?;
    if found.ids.is_empty() {
        narrate("raftq: the list of ids is empty");
    }
    Ok(found.ids)
}

struct Resolver<'a> {
    ids: Vec<JobId>,
    partial_ids: usize,
    purpose: LookupPurpose,
    session: &'a Session,
}

impl Resolver<'_> {
    fn resolve_argument(&mut self, named: &Named) -> Result<(), Failure> {
        match named {
            Named::Whole(ids) => self.ids.extend(ids),
            Named::Part(_) if self.partial_ids == PARTIAL_IDS_MAX => {
                return Err(Failure::usage(format!(
                    "more than {PARTIAL_IDS_MAX} partial ids: give full ids, as list prints them"
                )));
            }
            Named::Part(part) => {
                self.partial_ids += 1;
                self.ids.push(resolve_partial_id(*part, self.purpose, self.session)?);
            }
            Named::Stdin => self.read_ids(io::stdin().lock(), "stdin")?,
            Named::File(path) => {
                let file = File::open(path).map_err(|error| {
                    Failure::usage(format!("cannot read ids from {path}: {error}"))
                })?;
                self.read_ids(file, path)?;
            }
        }
        Ok(())
    }

    fn read_ids(&mut self, source: impl Read, name: &str) -> Result<(), Failure> {
        let mut text = TextStream::new(source);
        loop {
            let number = text.line_number();
            let wrong = |why: String| {
                Failure::usage(format!("line {number} of {name}: {why}; nothing was done"))
            };
            let Some(line) = text.read_line().map_err(wrong)? else { return Ok(()) };
            if number > LINES_MAX {
                return Err(wrong("too many lines: split the list".into()));
            }
            if let Some(named) = Named::of_line(&line).map_err(wrong)? {
                self.resolve_argument(&named)?;
            }
        }
    }
}

fn resolve_partial_id(
    part: IdPart,
    purpose: LookupPurpose,
    session: &Session,
) -> Result<JobId, Failure> {
    let reads = match purpose {
        LookupPurpose::Read(reads) => reads,
        LookupPurpose::Change => ReadArgs::default(),
    };
    let jobs = fetch_jobs_matching_partial_id(part, reads, session).map_err(|failure| {
        failure.hint(format!("Resolving {part} requires listing all jobs; a full id does not."))
    })?;
    let why = match jobs.as_slice() {
        [] => {
            return Err(Failure::new(
                Exit::NotFound,
                format!("no job has an id that begins or ends with {part}"),
            ));
        }
        [job] if purpose != LookupPurpose::Change || part.surely_means(job.id) => return Ok(job.id),
        [_] => "matches one job, but could also refer to a purged job".into(),
        jobs if jobs.len() > SHOWN_MAX => format!("matches more than {SHOWN_MAX} jobs"),
        jobs => format!("matches {} jobs", jobs.len()),
    };
    let failure = Failure::usage(format!(
        "{part} {why}; nothing was done. Give the full id, or its last 8 digits:"
    ));
    let row = |job: &JobView| {
        plain(&format!(
            "{}  {}  {}",
            job.id,
            job.status.as_str(),
            ListStyle::Program.format_job(job)
        ))
    };
    Err(jobs.iter().take(SHOWN_MAX).map(row).fold(failure, Failure::hint))
}

/// Lists the jobs that match a partial id. Stops once there are too many matches to show.
fn fetch_jobs_matching_partial_id(
    part: IdPart,
    reads: ReadArgs,
    session: &Session,
) -> Result<Vec<JobView>, Failure> {
    let mut filter =
        Filter { id_part: Some(part.to_string()), previews: true, ..Filter::default() };
    let mut jobs = Vec::new();
    loop {
        let page = reads.page(filter.clone(), session)?;
        jobs.extend(page.jobs);
        if page.next <= filter.after || jobs.len() > SHOWN_MAX {
            return Ok(jobs);
        }
        filter.after = page.next;
    }
}
