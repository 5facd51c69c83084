//! Advice for words that mean something in other job queues or earlier releases, but not here.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Replaces clap's tips, which go by spelling, if the meaning of the rejected word is known.
pub(super) fn replace_clap_tips(error: &mut clap::Error, args: &[OsString], grammar: &Command) {
    let kinds =
        [ContextKind::InvalidSubcommand, ContextKind::InvalidValue, ContextKind::InvalidArg];
    let Some(ContextValue::String(word)) = kinds.into_iter().find_map(|it| error.get(it)) else {
        return;
    };
    let before = args.iter().skip(1).take_while(|it| *it != word.as_str());
    let command =
        before.fold(grammar, |command, it| command.find_subcommand(it).unwrap_or(command));
    let Some(tip) = tip_for_rejected_word(error.kind(), command, word) else {
        return;
    };
    // The usage line would include the flag that clap suggests.
    for kind in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Usage] {
        error.remove(kind);
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

fn tip_for_rejected_word(kind: ErrorKind, command: &Command, word: &str) -> Option<&'static str> {
    let has = |flag| command.get_arguments().any(|it| it.get_long() == Some(flag));
    let is_unknown = matches!(kind, ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument);
    Some(match (command.get_name(), word) {
        _ if !is_unknown => return None,
        ("raftq", "retry") => "to run a failed job again: raftq dead retry ID",
        ("raftq", "kill") => "to stop a pending or running job: raftq cancel ID",
        ("raftq", "rm") => {
            "to stop a job: raftq cancel ID; to delete a failed job: raftq dead purge ID"
        }
        ("raftq", "jobs" | "ls" | "ps") => "to list jobs: raftq list",
        ("retry", "--keep-waits") => {
            "omit it: a retry keeps every timeout that the job has handled"
        }
        ("log", _) => "for a job's output: raftq logs ID; for the replicated log: raftq log list",
        ("list", "--task") if has("meta") => "to list the jobs of a task: --meta task=NAME",
        (_, "--mem" | "--memory") if has("need") => "to reserve memory: --need mem=8GiB",
        (_, "--mem" | "--memory") if has("resource") => "to offer memory: --resource mem=64GiB",
        (_, "--gpus" | "--gpu") if has("need") => "to reserve a GPU: --need gpu=1",
        (_, "--gpus" | "--gpu") if has("resource") => "to offer GPUs: --resource gpu=0,1",
        _ => return None,
    })
}
