//! What `-h` shows for the commands whose whole help does not fit on a screen.

use clap::{Arg, Command};

/// A long flag, and a summary that fits beside it in 80 columns.
type Flag = (&'static str, &'static str);

struct ShortHelp {
    paths: &'static [&'static str],
    /// The common options. The others are only named.
    flags: &'static [Flag],
    /// Replaces the text that follows the options.
    examples: &'static str,
}

const QUEUE: Flag = ("queue", "The queue");
const PAYLOAD: Flag = ("payload", "Data for your own worker, in place of a command");
const RETRIES: Flag = ("retries", "Retries after a failed attempt [default: 0]");
const JOB_TIMEOUT: Flag = ("job-timeout", "Time limit for one attempt [default: none]");
const PRIORITY: Flag = ("priority", "Higher priorities start first [default: 5]");
const NEED: Flag = ("need", "Reserve a resource, such as gpu=1 or mem=8GiB");
const TAG: Flag = ("tag", "Run only on a worker that has this tag");
const CHDIR: Flag = ("chdir", "The command's directory; . is your current one");
const ENV: Flag = ("env", "Set an environment variable, or pass yours on");
const CONFIG: Flag = ("config", "Read options from a TOML file");
const OFFERED_TAG: Flag = ("tag", "A tag that jobs can require");
const RESOURCE: Flag = ("resource", "Offer a resource: mem=auto, gpu=0,1");
const RUN_AS: Flag = ("run-as", "Run commands as this user");

const SHORT_HELPS: [ShortHelp; 8] = [
    ShortHelp {
        paths: &["raftq submit"],
        flags: &[
            ("wait", "Wait, and print the job's output, not its id"),
            ("here", "Use your current directory and environment"),
            QUEUE,
            RETRIES,
            JOB_TIMEOUT,
            ("in", "Start after a delay, such as 30s or 1h30m"),
            ("after", "Start after these jobs have completed"),
            PRIORITY,
            NEED,
            ("array", "One job per {index}, such as 1-100, under one id"),
            ("batch", "One job per line of JSON"),
            PAYLOAD,
        ],
        examples: "\
Examples:
  raftq submit -- echo hello                     print the job's id
  raftq submit --wait -- sh -c 'date; hostname'  print the command's output
  raftq submit --here --retries 3 -- ./fetch     up to 4 attempts
  raftq submit --array 1-99 -- echo {index}      99 jobs under one id
  raftq submit --queue mail --payload @a.txt     for your own worker

A command can run twice: if its host is lost, another host starts it again.",
    },
    ShortHelp {
        paths: &["raftq run"],
        flags: &[
            QUEUE,
            NEED,
            ("slots", "Slots to take, such as one per core [default: 1]"),
            TAG,
            JOB_TIMEOUT,
            PRIORITY,
            ENV,
        ],
        examples: "\
Examples:
  raftq run -- make test                     like running it here
  raftq run --need gpu=1 -- python train.py  on a worker with a free GPU
  echo 6 7 | raftq run -- ./multiply         with up to 64 KiB of input

The command runs in your current directory, which must exist on the worker, and with your \
environment variables, except likely secrets. The exit code is the command's. Ctrl-C cancels the \
job.",
    },
    ShortHelp {
        paths: &["raftq call"],
        flags: &[
            ("within", "The time limit; the child keeps running after it"),
            ("array", "One child per {index}, such as 1-100"),
            ("each-line", "One child per line"),
            QUEUE,
            RETRIES,
            CHDIR,
            PAYLOAD,
        ],
        examples: "\
Examples:
  label=$(raftq call label --within 1h --retries 3 -- ./render 42)
  raftq call parts --within 1d --array 1-100 -- ./resize {index}

When the child finishes, the script starts again from the top, so put earlier work in `raftq step`. \
The exit code is 8 if the child failed, and 124 after the time limit.",
    },
    ShortHelp {
        paths: &["raftq batch open"],
        flags: &[
            QUEUE,
            ("after-failed", "What the callback does if a job of the batch fails [default: run]"),
            RETRIES,
            JOB_TIMEOUT,
            CHDIR,
            PAYLOAD,
        ],
        examples: "\
Example:
  B=$(raftq batch open -- ./report)       submit the callback
  raftq submit --in-batch $B -- ./part 1  add a job to the batch
  raftq batch close $B                    ./report runs when all have finished",
    },
    ShortHelp {
        paths: &["raftq cron add"],
        flags: &[
            ("tz", "The schedule's time zone [default: UTC]"),
            ("replace", "Replace a cron of the same name"),
            QUEUE,
            RETRIES,
            ("job-timeout", "Time limit for one attempt"),
            ("unique", "Skip a run while the last is unfinished"),
            ("on-failure", "Run this when a job has failed"),
            ("chdir", "The command's directory"),
            ("payload", "Data for your own worker"),
        ],
        examples: "\
SPEC is `minute hour day-of-month month day-of-week`, as in a crontab. It can also be @hourly, \
@daily, '@every 90s', or words such as 'monday 8:30'.

Examples:
  raftq cron add tidy '*/10 * * * *' -- ./tidy
  raftq cron add backup @daily --tz Europe/Berlin --job-timeout 2h -- ./backup",
    },
    ShortHelp {
        paths: &["raftq cron import", "raftq cron apply"],
        flags: &[
            ("dry-run", "Show the changes without making them"),
            ("tz", "The time zone, if not this host's"),
            QUEUE,
            ("tag", "Run only on a worker with this tag"),
            ("on-failure", "Run this when a job has failed"),
        ],
        examples: "\
Comments above a line set its cron's name and options:
  # name: backup
  # options: --retries 3 --job-timeout 1h
  30 2 * * * ./backup

`apply` changes and removes only the crons that came from the same file.

Examples:
  crontab -l | raftq cron import -
  raftq cron apply shop.cron --dry-run",
    },
    ShortHelp {
        paths: &["raftq worker"],
        flags: &[
            ("commands", "Run command jobs, as a node does"),
            ("exec", "Run this for each payload; must come last"),
            ("queue", "A queue to take jobs from (repeatable)"),
            ("slots", "Slots; 4 with --commands"),
            ("name", "The worker's name"),
            ("data", "The worker's own state directory"),
            OFFERED_TAG,
            RESOURCE,
            RUN_AS,
            CONFIG,
        ],
        examples: "\
Examples:
  raftq worker --commands --slots 8 --data /var/lib/builder
  raftq worker --queue mail --exec ./send-mail   the payload is on stdin
  raftq worker drain builder-1 --wait            finish its jobs and exit",
    },
    ShortHelp {
        paths: &["raftq node"],
        flags: &[
            ("id", "This node's id: 1 or more, never reused"),
            ("listen", "The address for other nodes and clients"),
            ("data", "The directory for the log and snapshots"),
            ("peers", "All members of a new cluster"),
            ("join", "Join a running cluster"),
            ("tls", "The certificates (see raftq cert -h)"),
            ("slots", "Slots for commands, or auto"),
            OFFERED_TAG,
            RESOURCE,
            RUN_AS,
            ("backup-dir", "Save hourly backups in this directory"),
            CONFIG,
        ],
        examples: "\
Example: three nodes on this host, each in its own terminal, and then a fourth:
  PEERS=1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103
  raftq node --id 1 --listen 127.0.0.1:7101 --peers $PEERS --data raftq-data-1
  raftq node --id 2 --listen 127.0.0.1:7102 --peers $PEERS --data raftq-data-2
  raftq node --id 3 --listen 127.0.0.1:7103 --peers $PEERS --data raftq-data-3
  raftq node --join 127.0.0.1:7101 --listen 127.0.0.1:7104 --data raftq-data-4

To restart a node, use the same command line. For development, use raftq dev.",
    },
];

/// Shortens the `-h` of a command and its subcommands, and leaves `--help` as it is.
pub(super) fn shorten_help(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        shorten_help(subcommand, &path)
    });
    let Some(short) = SHORT_HELPS.iter().find(|it| it.paths.contains(&path)) else {
        return command;
    };
    let command = command.mut_args(|arg| shorten_arg_help(arg, short.flags));
    let others =
        command.get_arguments().filter(|it| it.is_hide_short_help_set() && !it.is_hide_set());
    let mut others: Vec<&Arg> = others.collect();
    // Job options are declared in their stored order.
    for section in
        others.chunk_by_mut(|one, next| one.get_help_heading() == next.get_help_heading())
    {
        section.sort_by_key(|it| it.get_display_order());
    }
    let others: Vec<&str> = others.into_iter().filter_map(Arg::get_long).collect();
    let footer = format!("More options, described by `{path} --help`:\n  --{}", others.join(" --"));
    let whole = command.get_after_long_help().or(command.get_after_help());
    let whole = whole.cloned().unwrap_or_default();
    command.after_long_help(whole).after_help(format!("{}\n\n{footer}", short.examples))
}

fn shorten_arg_help(arg: Arg, flags: &[Flag]) -> Arg {
    let Some(long) = arg.get_long() else { return arg };
    let Some((_, summary)) = flags.iter().find(|(name, _)| *name == long) else {
        return arg.hide_short_help(true);
    };
    let whole = arg.get_long_help().or(arg.get_help()).cloned().unwrap_or_default();
    arg.long_help(whole).help(*summary)
}
