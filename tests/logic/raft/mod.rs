//! Tests of the Raft core alone: the paper's statements, scripted scenarios, and random runs that
//! check every invariant after every turn.
//!
//! Prefixes such as `r14_` refer to `docs/raft-rules.md`, which lists rules that real Raft
//! implementations have broken. Each such test states the rule and cites the bug.

mod disk;
mod founding;
mod golden;
mod healing;
mod members;
mod paper;
mod quorum;
mod random;
mod reads;
mod replay;
mod rules_log;
mod rules_more;
mod rules_votes;
mod world;
