//! Parses a line of text mode, with prefix matching and spelling suggestions.

use crate::jobs::access::{Right, Secret};
use crate::jobs::filter::Filter;
use crate::types::{Index, JobId, QueueName};

/// Maximum rows in a table. A larger limit is clamped.
pub const ROWS_MAX: usize = 200;

pub const ROWS_DEFAULT: usize = 20;

/// A text-mode command. `VERBS` describes each one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Help(Option<String>),
    Ping,
    /// ZooKeeper's form of `ping`.
    Ruok,
    Ready,
    Version,
    Status,
    Leader,
    Nodes,
    Raft,
    Jobs(Box<Filter>),
    Job(JobId),
    Dead {
        limit: usize,
    },
    Workers {
        limit: usize,
    },
    Queues {
        limit: usize,
    },
    Cron {
        limit: usize,
    },
    Log {
        /// `None` shows the last entries.
        from: Option<Index>,
        limit: usize,
    },
    Why(JobId),
    Output(JobId),
    Metrics,
    Config,
    Auth(Secret),
    Shell,
    Quit,
}

/// Each command's name, arguments, description and example, in the order of `help`.
pub const VERBS: [(&str, &str, &str, &str); 23] = [
    ("help", "[COMMAND]", "list the commands, or describe one", "help jobs"),
    ("ping", "", "print pong if the process is running", "ping"),
    ("ruok", "", "like ping, but print imok", "ruok"),
    ("ready", "", "check that this node can serve requests", "ready"),
    ("version", "", "show the version and node id", "version"),
    ("status", "", "show a summary of this node", "status"),
    ("leader", "", "show the leader's id, address and term", "leader"),
    ("nodes", "", "list the nodes as this node sees them", "nodes"),
    ("raft", "", "show this node's Raft state", "raft"),
    (
        "jobs",
        "[queue=Q] [status=S] [signal=NAME] [limit=N]",
        "list jobs",
        "jobs status=running limit=50",
    ),
    ("job", "ID", "show one job with its output", "job 0192f3a07c6e4b1d8f00a1b2c3d4e5f6"),
    ("dead", "[N]", "list failed jobs, newest first", "dead 5"),
    ("workers", "[limit=N]", "list workers", "workers"),
    ("queues", "[limit=N]", "show the job counts of each queue", "queues"),
    ("cron", "[limit=N]", "list crons and their next runs", "cron"),
    ("log", "[from=INDEX] [limit=N]", "list Raft log entries", "log limit=5"),
    ("metrics", "", "show the metrics as Prometheus text", "metrics"),
    ("config", "", "show the effective settings", "config"),
    ("shell", "", "stay connected, with a prompt", "shell"),
    ("quit", "", "close the connection", "quit"),
    ("why", "ID", "explain a job's status", "why 0192f3a07c6e4b1d8f00a1b2c3d4e5f6"),
    ("auth", "TOKEN", "authenticate with a token", "auth rq_k7qm2xpa_..."),
    (
        "output",
        "ID",
        "show the stored output of a finished job",
        "output 0192f3a07c6e4b1d8f00a1b2c3d4e5f6",
    ),
];

impl Command {
    /// Returns the right that the command requires.
    #[must_use]
    pub fn needs(&self) -> Right {
        match self {
            Self::Help(_)
            | Self::Ping
            | Self::Ruok
            | Self::Ready
            | Self::Version
            | Self::Auth(_)
            | Self::Shell
            | Self::Quit => Right::Any,
            Self::Status
            | Self::Leader
            | Self::Nodes
            | Self::Raft
            | Self::Jobs { .. }
            | Self::Job(_)
            | Self::Dead { .. }
            | Self::Workers { .. }
            | Self::Queues { .. }
            | Self::Cron { .. }
            | Self::Log { .. }
            | Self::Why(_)
            | Self::Output(_)
            | Self::Metrics
            | Self::Config => Right::Read,
        }
    }
}

/// A parse error, worded for the user.
pub type Fault = String;

/// Parses a non-blank line. Command names ignore case, and a unique prefix is enough.
pub fn parse(line: &str) -> Result<Command, Fault> {
    let mut words = line.split_whitespace();
    let verb = find_command(&words.next().unwrap_or_default().to_lowercase())?;
    let rest: Vec<&str> = words.collect();
    if verb != "jobs" {
        return parse_arguments(verb, &rest);
    }
    let mut found =
        Arguments::parse(verb, &rest, &["queue", "status", "state", "signal", "limit"])?;
    let queue = found.take("queue").map(QueueName::new).transpose();
    let queue = queue.map_err(|error| format!("queue: {error}"))?;
    let status = found.take("status").or_else(|| found.take("state"));
    let state = status.map(|word| word.to_lowercase().parse()).transpose()?;
    let selected = Filter::selecting(state, found.take("signal").map(String::from))?;
    let limit = u32::try_from(found.take_row_limit()?).unwrap_or(u32::MAX);
    Ok(Command::Jobs(Box::new(Filter { queue, limit, ..selected })))
}

fn parse_arguments(verb: &str, rest: &[&str]) -> Result<Command, Fault> {
    let limit = || Arguments::parse(verb, rest, &["limit"])?.take_row_limit();
    match verb {
        "help" => Ok(Command::Help(match rest.first() {
            Some(word) => Some(find_command(&word.to_lowercase())?.to_owned()),
            None => None,
        })),
        "job" => parse_job_id(verb, rest).map(Command::Job),
        "why" => parse_job_id(verb, rest).map(Command::Why),
        "output" => parse_job_id(verb, rest).map(Command::Output),
        "auth" => match rest {
            [token] => Ok(Command::Auth(Secret::new(token))),
            _ => Err("auth takes one token".into()),
        },
        "dead" => match rest {
            [count] if !count.contains('=') => Ok(Command::Dead { limit: parse_row_count(count)? }),
            _ => Ok(Command::Dead { limit: limit()? }),
        },
        "workers" => Ok(Command::Workers { limit: limit()? }),
        "queues" => Ok(Command::Queues { limit: limit()? }),
        "cron" => Ok(Command::Cron { limit: limit()? }),
        "log" => {
            let mut found = Arguments::parse(verb, rest, &["from", "limit"])?;
            Ok(Command::Log {
                from: found.take_number("from")?.map(Index),
                limit: found.take_row_limit()?,
            })
        }
        _ => {
            Arguments::parse(verb, rest, &[])?;
            parse_without_arguments(verb)
        }
    }
}

/// Parses the commands that take no arguments.
fn parse_without_arguments(verb: &str) -> Result<Command, Fault> {
    Ok(match verb {
        "ping" => Command::Ping,
        "ruok" => Command::Ruok,
        "ready" => Command::Ready,
        "version" => Command::Version,
        "status" => Command::Status,
        "leader" => Command::Leader,
        "nodes" => Command::Nodes,
        "raft" => Command::Raft,
        "metrics" => Command::Metrics,
        "config" => Command::Config,
        "shell" => Command::Shell,
        "quit" => Command::Quit,
        other => return Err(format!("unknown command {other}; try: help")),
    })
}

/// Parses the arguments of a command that takes exactly one job id.
fn parse_job_id(verb: &str, words: &[&str]) -> Result<JobId, Fault> {
    let [id] = words else { return Err(format!("{verb} takes one id; see: jobs")) };
    id.parse().map_err(|error| format!("{verb}: {error}"))
}

fn parse_row_count(word: &str) -> Result<usize, Fault> {
    let wanted: u64 = word
        .parse()
        .map_err(|_not_a_number| format!("dead takes a number, not {}", truncate_word(word)))?;
    Ok(usize::try_from(wanted).unwrap_or(usize::MAX).clamp(1, ROWS_MAX))
}

/// Finds a command by its name or a unique prefix.
fn find_command(word: &str) -> Result<&'static str, Fault> {
    let verbs = || VERBS.iter().map(|(verb, ..)| *verb);
    if let Some(verb) = verbs().find(|verb| *verb == word) {
        return Ok(verb);
    }
    let begun: Vec<&'static str> = verbs().filter(|verb| verb.starts_with(word)).collect();
    match begun.as_slice() {
        [verb] => Ok(verb),
        [] if word == "submit" => {
            Err("text mode is read-only; to submit a job, run: raftq submit -- COMMAND".into())
        }
        [] if word == "cancel" => {
            Err("text mode is read-only; to cancel a job, run: raftq cancel ID".into())
        }
        [] => Err(match closest_command(word) {
            Some(verb) => {
                format!("no command {}; did you mean {verb}? try: help", truncate_word(word))
            }
            None => format!("no command {}; try: help", truncate_word(word)),
        }),
        several => Err(format!("{} could be {}", truncate_word(word), several.join(" or "))),
    }
}

/// Maximum edit distance for a suggestion.
const DISTANCE_MAX: usize = 2;

/// Longer words are truncated in messages.
const WORD_CHARS_MAX: usize = 24;

fn truncate_word(word: &str) -> String {
    crate::net::text::table::plain(word, WORD_CHARS_MAX)
}

fn closest_command(word: &str) -> Option<&'static str> {
    // The difference in length is a lower bound on the distance.
    let letters = word.chars().count();
    let near = VERBS.iter().filter(|(verb, ..)| verb.len().abs_diff(letters) <= DISTANCE_MAX);
    let verbs = near.map(|(verb, ..)| (strsim::levenshtein(word, verb), *verb));
    verbs.min().filter(|(distance, _)| *distance <= DISTANCE_MAX).map(|(_, verb)| verb)
}

/// The `key=value` arguments of a command.
struct Arguments<'a> {
    pairs: Vec<(&'a str, &'a str)>,
}

impl<'a> Arguments<'a> {
    fn parse(verb: &str, words: &[&'a str], known: &[&str]) -> Result<Self, Fault> {
        let mut pairs: Vec<(&str, &str)> = Vec::new();
        for word in words {
            match word.split_once('=') {
                Some((key, value)) if known.contains(&key) => {
                    if pairs.iter().any(|(given, _)| *given == key) {
                        return Err(format!("{verb}: {key} is given twice"));
                    }
                    if value.is_empty() {
                        return Err(format!("{verb}: {key} is empty: specify a value, or omit it"));
                    }
                    pairs.push((key, value));
                }
                Some(_) | None if known.is_empty() => {
                    return Err(format!(
                        "{verb} takes no arguments, but got {}",
                        truncate_word(word)
                    ));
                }
                Some(_) | None => {
                    let keys: Vec<String> = known.iter().map(|key| format!("{key}=...")).collect();
                    return Err(format!(
                        "{verb} takes {}, not {}",
                        keys.join(" "),
                        truncate_word(word)
                    ));
                }
            }
        }
        Ok(Self { pairs })
    }

    fn take(&mut self, key: &str) -> Option<&'a str> {
        let at = self.pairs.iter().position(|(given, _)| *given == key)?;
        Some(self.pairs.swap_remove(at).1)
    }

    fn take_number(&mut self, key: &str) -> Result<Option<u64>, Fault> {
        let parse = |value: &str| {
            value.parse().map_err(|_not_a_number| {
                format!("{key} takes a number, not {}", truncate_word(value))
            })
        };
        self.take(key).map(parse).transpose()
    }

    fn take_row_limit(&mut self) -> Result<usize, Fault> {
        let wanted = self
            .take_number("limit")?
            .map_or(ROWS_DEFAULT, |n| usize::try_from(n).unwrap_or(usize::MAX));
        Ok(wanted.clamp(1, ROWS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::Status;

    #[test]
    fn command_lookup_is_case_insensitive() {
        for (verb, arguments, _, example) in VERBS {
            assert_eq!(find_command(verb), Ok(verb));
            assert!(parse(example).is_ok(), "{example}");
            assert!(
                parse(
                    &example
                        .to_uppercase()
                        .replace("STATUS=", "status=")
                        .replace("LIMIT=", "limit=")
                )
                .is_ok()
            );
            if arguments.is_empty() {
                assert!(parse(&format!("{verb} more")).is_err(), "{verb}");
            }
        }
    }

    #[test]
    fn unique_prefix_selects_a_command() {
        assert_eq!(parse("stat"), Ok(Command::Status));
        assert_eq!(parse("le"), Ok(Command::Leader));
        assert_eq!(parse("l"), Err("l could be leader or log".into()));
        assert_eq!(parse("job"), Err("job takes one id; see: jobs".into()));
    }

    #[test]
    fn misspelt_command_gets_a_suggestion() {
        assert!(parse("staus").expect_err("misspelt").contains("did you mean status?"));
        assert!(parse("xyzzyplugh").expect_err("nonsense").ends_with("try: help"));
        let long = "x".repeat(4000);
        assert!(parse(&long).expect_err("nonsense").len() < 100);
    }

    #[test]
    fn arguments_are_validated_and_limits_clamped() {
        let jobs = parse("jobs queue=mail state=RUNNING limit=99999");
        let (queue, status) = (QueueName::new("mail").ok(), Some(Status::Running));
        let limit = u32::try_from(ROWS_MAX).unwrap();
        assert_eq!(
            jobs,
            Ok(Command::Jobs(Box::new(Filter { queue, status, limit, ..Filter::default() })))
        );
        assert_eq!(parse("dead"), Ok(Command::Dead { limit: ROWS_DEFAULT }));
        assert_eq!(parse("dead 0"), Ok(Command::Dead { limit: 1 }));
        assert_eq!(parse("dead limit=99999"), Ok(Command::Dead { limit: ROWS_MAX }));
        for bad in [
            "jobs queue=",
            "jobs status=pending state=",
            "jobs status=dead",
            "jobs limit=x",
            "jobs 5",
            "jobs limit=1 limit=2",
            "job xyz",
            "why",
            "why xyz",
            "output",
            "output xyz",
            "dead x",
            "dead 1 2",
            "dead queue=q",
            "log from=-1",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
