//! The program's entry point: parses the arguments, runs a subcommand and returns its exit code.

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;

use async_global_executor::{GlobalExecutorConfig, init_with_config};
use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, Args, Command, CommandFactory, FromArgMatches};
use rustix::process::getpid;
use signal_hook::consts::SIGHUP;

use crate::cli::batches::{BatchArgs, BatchVerb};
use crate::cli::checkpoints::waits;
use crate::cli::config::flags;
use crate::cli::cron::{CronArgs, CronCommand};
use crate::cli::foreground::RunArgs;
#[cfg(feature = "tls")]
use crate::cli::node::join;
use crate::cli::submit::placement::{SubmitOptions, warn_about_millicpu_units};
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::own_attempt::attempt_from_env;
use crate::cli::support::{container_init, credentials};
use crate::cli::{
    CommandLine, GlobalArgs, MainCommand, backup, help, open_session_for_verb, run_subcommand,
};
use crate::jobs::terminal::replace_control_chars;
use crate::node::journal;
use crate::worker::guard::reset_inherited_signals;
use crate::worker::proc::ignores_signal;

/// Runs the program with these arguments (the first is its own name).
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    reset_inherited_signals();
    let args: Vec<OsString> = args.into_iter().collect();
    if let Some(code) = container_init::run_as_init_if_pid_1(&args, CommandLine::command) {
        return code;
    }
    let args = flags::expand_config_flag(args, CommandLine::command);
    #[cfg(feature = "tls")]
    let args = args.and_then(join::expand);
    let args = match args {
        Ok(args) => args,
        Err(failure) => {
            failure.report();
            return ExitCode::from(failure.exit.code());
        }
    };
    let cli = match parse_command_line(&args) {
        Ok(parsed) => parsed,
        Err(error) => {
            let exit = report_parse_error(&error);
            if exit == Exit::Usage && is_waiting_subcommand(&args) {
                kill_script_after_usage_error(&error);
            }
            return ExitCode::from(exit.code());
        }
    };
    ignore_sighup_inside_job(&cli.verb);
    warn_if_timeout_flag_misplaced(&cli.verb, &args);
    start_logging(default_log_level(&cli.verb));
    limit_client_io_threads(&cli.verb);
    let code = match run_subcommand(&cli) {
        Ok(code) => code,
        // In `raftq list | head -1`, the reader has closed the pipe on purpose.
        Err(failure) if failure.is_unread && only_displays_data(&cli.verb) => Exit::Ok.code(),
        Err(mut failure) => {
            if failure.exit == Exit::Denied
                && matches!(
                    cli.verb,
                    MainCommand::Submit(_) | MainCommand::Run(_) | MainCommand::Call(_)
                )
            {
                failure.hints.extend(credentials::token_advice_for_command());
            }
            failure.report();
            // A reader that has closed the pipe has all that it wants.
            if must_stop_script_at_error(&cli) && !failure.is_unread {
                waits::kill_enclosing_script(&failure.message, || open_session_for_verb(&cli).ok());
            }
            failure.exit.code()
        }
    };
    ExitCode::from(code)
}

/// Returns whether a script that ignored this subcommand's error would get a wrong result.
fn must_stop_script_at_error(cli: &CommandLine) -> bool {
    if let MainCommand::Inputs(args) = &cli.verb {
        return args.is_for_own_job() && !args.partial && !cli.global.json;
    }
    matches!(cli.verb, MainCommand::Sleep(_) | MainCommand::WaitFor(_) | MainCommand::Call(_))
}

fn kill_script_after_usage_error(error: &clap::Error) {
    let text = error.to_string();
    let first_paragraph = text.lines().take_while(|line| !line.is_empty()).map(str::trim);
    let why = first_paragraph.collect::<Vec<_>>().join(" ");
    // Clap starts its text with the word "error".
    let reason = format!("call, sleep or wait-for had a usage {why}");
    // The session needs only the job's environment, so any valid wait serves.
    let valid = ["raftq", "sleep", "name", "1s"].map(OsString::from);
    waits::kill_enclosing_script(&reason, || {
        open_session_for_verb(&parse_command_line(&valid).ok()?).ok()
    });
}

/// Returns whether a command line that was rejected is a `sleep`, a `wait-for` or a `call`.
fn is_waiting_subcommand(args: &[OsString]) -> bool {
    let grammar = GlobalArgs::augment_args(Command::new("raftq")).allow_external_subcommands(true);
    let matches = grammar.try_get_matches_from(args);
    matches.is_ok_and(|it| matches!(it.subcommand_name(), Some("sleep" | "wait-for" | "call")))
}

/// Keeps `pkill -HUP raftq`, which is meant for nodes and workers, from failing a job. A step has
/// another process name instead. If it outlived a hangup, it could save its command's partial work.
fn ignore_sighup_inside_job(verb: &MainCommand) {
    let is_protected = attempt_from_env("wait").is_ok() && !matches!(verb, MainCommand::Step(_));
    // A handler would undo `nohup` for child processes.
    if is_protected && !ignores_signal(getpid(), SIGHUP) {
        let _is_registered = signal_hook::flag::register(SIGHUP, Arc::default()).is_ok();
    }
}

/// Only subcommands that run for a long time write a log.
#[expect(clippy::wildcard_enum_match_arm, reason = "a subcommand is silent by default")]
fn default_log_level(verb: &MainCommand) -> &'static str {
    match verb {
        MainCommand::Node(_) => "info",
        MainCommand::Guard(_) | MainCommand::Bench(_) | MainCommand::Dev(_) => "warn",
        MainCommand::Worker(options) if options.runs_worker() => "warn",
        _ => "off",
    }
}

/// Gives a client subcommand one socket thread. By default, it would start one thread per core.
fn limit_client_io_threads(verb: &MainCommand) {
    if !matches!(
        verb,
        MainCommand::Node(_)
            | MainCommand::Worker(_)
            | MainCommand::Guard(_)
            | MainCommand::Bench(_)
            | MainCommand::Sim(_)
    ) {
        init_with_config(GlobalExecutorConfig::default().with_min_threads(1));
    }
}

fn parse_command_line(args: &[OsString]) -> Result<CommandLine, clap::Error> {
    let matches = fast_parse_run_or_submit(args)
        .map_or_else(|| CommandLine::command().try_get_matches_from(args), Ok)
        .map_err(|error| help::improve_parse_error(error, args, CommandLine::command()))?;
    warn_about_millicpu_units(&matches);
    CommandLine::from_arg_matches(&matches)
        .map_err(|error| error.format(&mut CommandLine::command()))
}

/// Matches a valid `run` or `submit` without the grammar of the other subcommands, which would be
/// half of the process's work. Scripts call these two once per job.
fn fast_parse_run_or_submit(args: &[OsString]) -> Option<ArgMatches> {
    let subcommand = args.iter().find_map(|word| match word.to_str()? {
        "run" => Some(RunArgs::augment_args(Command::new("run"))),
        "submit" => Some(SubmitOptions::augment_args(Command::new("submit"))),
        _ => None,
    })?;
    let grammar = GlobalArgs::augment_args(Command::new("raftq")).subcommand_required(true);
    grammar.subcommand(subcommand).try_get_matches_from(args).ok()
}

/// Prints a note if `--timeout` stands among the options of a new job, which it does not limit.
fn warn_if_timeout_flag_misplaced(verb: &MainCommand, args: &[OsString]) {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others wait, or create no job")]
    let (name, job) = match verb {
        MainCommand::Submit(submit) if !submit.args.wait => ("submit", &submit.args.options),
        MainCommand::Cron(CronArgs { verb: CronCommand::Add(add) }) => ("cron", &add.options),
        MainCommand::Batch(BatchArgs { verb: BatchVerb::Open(open) }) => {
            ("batch", &open.submit.options)
        }
        _ => return,
    };
    // Clap does not say on which side of the subcommand a global option was.
    let words = args.iter().filter_map(|it| it.to_str()).skip_while(|it| *it != name);
    let mut flags = words.take_while(|it| *it != "--").filter_map(|it| it.split('=').next());
    if job.job_timeout.is_none() && flags.any(|it| it == "--timeout") {
        narrate(&format!(
            "raftq: note: --timeout limits this request, not the job. To limit the job, use \
            --job-timeout.\nTo hide this note, put --timeout before `{name}`."
        ));
    }
}

/// Returns whether a subcommand only displays data. Losing such output is harmless.
#[expect(clippy::wildcard_enum_match_arm, reason = "by default, lost output is an error")]
fn only_displays_data(verb: &MainCommand) -> bool {
    match verb {
        MainCommand::Get(_)
        | MainCommand::List(_)
        | MainCommand::Show(_)
        | MainCommand::Status(_)
        | MainCommand::Logs(_)
        | MainCommand::Watch(_)
        | MainCommand::Top(_)
        | MainCommand::Workers(_)
        | MainCommand::Log(_)
        | MainCommand::Why(_)
        | MainCommand::Doctor(_) => true,
        MainCommand::Cluster(args) => args.is_shown(),
        MainCommand::Dead(args) => args.is_shown(),
        MainCommand::Queue(options) => options.verb.is_read_only(),
        MainCommand::Worker(args) => args.is_shown(),
        MainCommand::Cron(options) => options.verb.is_read_only(),
        MainCommand::Batch(args) => args.is_shown(),
        MainCommand::Token(args) => args.is_shown(),
        MainCommand::Auth(args) => args.is_read_only(),
        MainCommand::Backup(args) => matches!(args.verb, backup::BackupVerb::Inspect { .. }),
        MainCommand::Recover(args) => args.dry_run,
        _ => false,
    }
}

/// Prints a parse error with hints. Clap also returns `--help` and `--version` as parse errors.
fn report_parse_error(error: &clap::Error) -> Exit {
    if let Err(failure) = error.print().and_then(|()| std::io::stdout().flush())
        && failure.kind() != std::io::ErrorKind::BrokenPipe
        && !error.use_stderr()
    {
        let failure = Failure::stdout(&failure);
        failure.report();
        return failure.exit;
    }
    let about = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let is_word = !about(ContextKind::InvalidArg).starts_with('-');
    let is_submit = about(ContextKind::Usage).contains("raftq submit");
    if error.kind() == ErrorKind::UnknownArgument && is_word && is_submit {
        narrate("Put the command after two dashes: raftq submit -- echo hello");
    }
    let is_run = about(ContextKind::Usage).contains("raftq run ");
    if error.kind() == ErrorKind::UnknownArgument && is_word && is_run {
        narrate("Put the command after two dashes: raftq run -- echo hello");
    }
    let verb = about(ContextKind::InvalidSubcommand);
    if ["leader", "ready", "may-stop"].contains(&verb.as_str()) {
        narrate(&format!("Did you mean: raftq cluster {verb}"));
    }
    if ["signal", "approve", "wake"].contains(&verb.as_str()) {
        narrate("Did you mean: raftq send ID SIGNAL [VALUE]");
    }
    let is_status = about(ContextKind::Usage).contains("raftq status");
    if error.kind() == ErrorKind::MissingRequiredArgument && is_status {
        narrate("Did you mean: raftq cluster status");
    }
    if error.kind() == ErrorKind::InvalidUtf8 {
        narrate(
            "Arguments and RAFTQ_ADDRS must be UTF-8. For other data, use: raftq submit \
            --payload @FILE",
        );
    }
    // Clap reports the option's name even if the value came from the environment.
    let known = std::env::var("RAFTQ_ADDRS").ok();
    if about(ContextKind::InvalidArg).starts_with("--addrs")
        && known.is_some_and(|known| known == about(ContextKind::InvalidValue))
    {
        narrate("The value may come from the environment: see RAFTQ_ADDRS, or unset it.");
    }
    if error.use_stderr() { Exit::Usage } else { Exit::Ok }
}

/// Sends the log to stderr, at `level` unless `RUST_LOG` says otherwise.
fn start_logging(level: &str) {
    let mut builder =
        env_logger::Builder::from_env(env_logger::Env::default().default_filter_or(level));
    builder.format_timestamp_millis();
    if journal::is_stderr_the_journal() {
        builder.format(|out, record| {
            let (time, level, target) = (out.timestamp_millis(), record.level(), record.target());
            let line = format!("[{time} {level:<5} {target}] {}", record.args());
            writeln!(out, "{}", journal::with_priority_prefix(level, line))
        });
    }
    let logger = builder.build();
    let level = logger.filter();
    match log::set_boxed_logger(Box::new(PrintableLog(logger))) {
        Ok(()) => log::set_max_level(level),
        Err(error) => narrate(&format!("raftq: cannot start logging: {error}")),
    }
}

/// Replaces control characters, because a record may quote a job or a client.
struct PrintableLog(env_logger::Logger);

impl log::Log for PrintableLog {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        self.0.enabled(metadata)
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            let text = replace_control_chars(&record.args().to_string());
            let metadata = record.metadata().clone();
            self.0.log(
                &log::Record::builder().metadata(metadata).args(format_args!("{text}")).build(),
            );
        }
    }

    fn flush(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_parser_for_run_and_submit_matches_the_full_parser() {
        let parsed = |matches| format!("{:?}", CommandLine::from_arg_matches(&matches).unwrap());
        for (line, is_new_job) in [
            ("raftq run -- submit --json", true),
            ("raftq --timeout 3s run --addrs a:1 --queue submit --need gpu=1 -- true", true),
            ("raftq --json submit --here --array 1-3 --queue q{index} -- run", true),
            ("raftq submit --payload run --timeout 1s --wait", true),
            ("raftq dev -- raftq run -- true", false),
            ("raftq bench submit", false),
            ("raftq help run", false),
            ("raftq --version run -- true", false),
            ("raftq submit -h", false),
            ("raftq run --wait -- true", false),
            ("raftq run", false),
            ("run --json", false),
        ] {
            let args: Vec<OsString> = line.split(' ').map(Into::into).collect();
            let whole = is_new_job.then(|| CommandLine::command().try_get_matches_from(&args));
            let expected = whole.map(Result::unwrap).map(parsed);
            assert_eq!(fast_parse_run_or_submit(&args).map(parsed), expected, "{line}");
        }
    }
}
