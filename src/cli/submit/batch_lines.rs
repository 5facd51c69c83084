//! Parses and validates the jobs of a batch in bounded memory.

use std::io::Read;
use std::path::PathBuf;

pub use crate::cli::submit::csv_rows::Separator;
use crate::cli::submit::csv_table::CsvJobReader;
use crate::cli::submit::json_objects;
use crate::cli::submit::json_objects::JsonJobReader;
use crate::cli::submit::local_options::resolve_paths_env_and_stdin;
use crate::cli::submit::output_files::OutputFiles;
use crate::cli::submit::placement::{NO_PLACEMENT, TemplatedFlags};
use crate::cli::submit::shell_lines::ShellLineReader;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::session::Session;
use crate::cli::support::text_stream::TextStream;
use crate::format::job_options::JobOptions;
use crate::format::new_job;
use crate::jobs::job::NewJob;
use crate::phrases::NOTHING_SUBMITTED;
use crate::text::TextFault;
use crate::types::QueueName;

/// The input format of a batch.
#[derive(Clone, Debug, Default)]
pub enum Form {
    #[default]
    Json,
    Shell,
    /// CSV rows, whose cells fill a template.
    Csv {
        pattern: Box<JobOptions>,
        separator: Option<Separator>,
    },
}

/// Default values for the options that a line does not set.
#[derive(Clone, Debug, Default)]
pub struct Defaults {
    pub queue: QueueName,
    pub options: JobOptions,
    pub form: Form,
    /// The batch's file, for an error about its encoding.
    pub file: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Counted from 1.
    pub line: u64,
    pub job: NewJob,
    /// The line has `"wait":true`.
    pub wait: bool,
}

/// Parses one line. Returns `None` if it is empty.
pub fn parse_line(number: u64, text: &[u8], defaults: &Defaults) -> Result<Option<Item>, String> {
    let text = crate::text::decode(text).map_err(|why| format!("it {}", why.fault))?;
    let text = text.trim_ascii();
    if text.is_empty() {
        return Ok(None);
    }
    build_item(number, json_objects::parse_job_object(text, number)?, defaults).map(Some)
}

fn build_item(line: u64, asked: JobOptions, defaults: &Defaults) -> Result<Item, String> {
    let asked = resolve_paths_env_and_stdin(asked, false)?;
    let wait = asked.wait.unwrap_or_default();
    let id = asked.id.unwrap_or_else(Session::new_id);
    let job = new_job::job(asked, id, &defaults.queue, &defaults.options)?;
    // Crons share the options of jobs, so the parser accepts `on-failure`.
    if job.options.as_ref().is_some_and(|options| options.on_failure.is_some())
        && let Some(fault) = job.fault()
    {
        return Err(fault);
    }
    Ok(Item { line, job, wait })
}

pub struct Items<'a, R> {
    text: TextStream<R>,
    defaults: &'a Defaults,
    jobs: JobReader<'a>,
    files: OutputFiles,
}

/// The reader for each [`Form`]. A reader returns the next job or an error, and records its first
/// line number.
enum JobReader<'a> {
    Json(JsonJobReader),
    Shell(ShellLineReader),
    Csv(Box<CsvJobReader<'a>>),
}

impl<'a, R: Read> Items<'a, R> {
    pub fn new(source: R, defaults: &'a Defaults) -> Self {
        Self::with_templated_flags(source, defaults, &NO_PLACEMENT)
    }

    pub(super) fn with_templated_flags(
        source: R,
        defaults: &'a Defaults,
        placement: &'a TemplatedFlags,
    ) -> Self {
        let jobs = match &defaults.form {
            Form::Json => JobReader::Json(JsonJobReader::default()),
            Form::Shell => JobReader::Shell(ShellLineReader::default()),
            Form::Csv { pattern, separator } => {
                JobReader::Csv(Box::new(CsvJobReader::new((&**pattern, placement), *separator)))
            }
        };
        Self { text: TextStream::new(source), defaults, jobs, files: OutputFiles::default() }
    }

    pub fn next_item(&mut self) -> Result<Option<Item>, Failure> {
        let mut line = self.text.line_number();
        let asked = match &mut self.jobs {
            JobReader::Json(objects) => objects.next_job(&mut self.text, &mut line),
            JobReader::Shell(commands) => commands.next_job(&mut self.text, &mut line),
            JobReader::Csv(rows) => rows.next_job(&mut self.text, &mut line),
        };
        let item = asked.and_then(|asked| {
            asked.map(|asked| build_item(line, asked, self.defaults)).transpose()
        });
        let item = item.map_err(|why| self.malformed_line_error(line, &why))?;
        if let Some(item) = &item {
            self.files
                .claim_unique_paths(&item.job)
                .map_err(|why| self.malformed_line_error(line, &why))?;
        }
        Ok(item)
    }

    /// Warns about skipped lines that might have been jobs.
    pub fn tell_skipped(&self) {
        if let JobReader::Csv(rows) = &self.jobs
            && let Some(remark) = rows.skipped_title_lines_notice()
        {
            narrate(&format!("raftq: {remark}"));
        }
    }

    /// Builds the error for a malformed line. Every line of `why` after the first becomes a hint.
    fn malformed_line_error(&self, line: u64, why: &str) -> Failure {
        if let Some(fault) = self.text.text_fault() {
            return self.invalid_text_error(fault);
        }
        let mut lines = why.lines();
        let why = lines.next().unwrap_or_default();
        let exit = if self.text.has_io_error() { Exit::Failure } else { Exit::Usage };
        let failure = |place: &str| {
            Failure::new(exit, format!("line {line} of the batch{place}: {why}{NOTHING_SUBMITTED}"))
        };
        let failure = match &self.jobs {
            JobReader::Json(objects) => failure(&objects.describe_position()).hint(
                r#"A line is {"command":["echo","hello"]} or {"queue":"mail","payload":"text"}."#,
            ),
            JobReader::Shell(_) | JobReader::Csv(_) => failure(""),
        };
        lines.fold(failure, Failure::hint)
    }

    fn invalid_text_error(&self, fault: TextFault) -> Failure {
        let name = self.defaults.file.as_ref().map_or("it".into(), |it| it.display().to_string());
        let line = self.text.line_number();
        let failure =
            Failure::usage(format!("line {line} of the batch: {name} {fault}{NOTHING_SUBMITTED}"));
        match self.jobs {
            JobReader::Csv(_) => {
                failure.hint(r#"In a spreadsheet, save the sheet as "CSV UTF-8"."#)
            }
            JobReader::Json(_) | JobReader::Shell(_) => failure,
        }
    }
}
