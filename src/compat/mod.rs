//! What exists only for earlier releases: their paths, their frozen types and their programs.
//!
//! The submodules convert between the released types and the private ones that the code uses.
//!
//! This file has the released paths, as aliases of today's. Each inline module is glob-imported by
//! the module that it names: `net_text` by `net::text`, and `root` by the crate root. New code must
//! not use these paths. `tests/released/paths.rs` checks that they compile.

#[cfg(feature = "server")]
mod arguments;
pub(crate) mod assignment;
#[cfg(feature = "server")]
mod inline_runner;
mod messages;
#[cfg(feature = "server")]
pub(crate) mod old_clients;
#[cfg(feature = "server")]
mod old_nodes;
pub(crate) mod reason;
#[cfg(feature = "server")]
pub(crate) mod server;

pub(crate) mod root {
    #[cfg(feature = "server")]
    pub use crate::format as forms;
    pub use crate::msgpack as pack;
    pub use crate::seeded_bugs as planted;
    pub use crate::transport as dial;
}

#[cfg(feature = "server")]
pub(crate) mod bench {
    pub use crate::bench::baseline as floor;
    pub use crate::bench::cleanup as traces;
    pub use crate::bench::cpu_usage as meter;
    pub use crate::bench::local_cluster as own;
    pub use crate::bench::purging as sweep;
}

#[cfg(feature = "server")]
pub(crate) mod cli {
    pub use crate::compat::arguments::{Cli, Verb};
    pub mod args {
        pub use crate::cli::{Cli, GlobalArgs, GuardArgs, Verb};
    }
    pub mod asks {
        pub use crate::format::job_options::Span;
    }
    pub use crate::format::catch_up as behind;
    pub use crate::format::times;
    pub use crate::format::values;
    pub mod shape {
        pub use crate::format::json::*;
        pub use crate::format::number::{EXACT_MAX, Number};
    }
    pub use crate::cli::backup::new_cluster;
    pub use crate::cli::backup::recover;
    pub use crate::cli::backup::save as backup_save;
    pub mod bench_args {
        pub use crate::cli::bench::args::*;
        pub use crate::format::values::payload;
    }
    pub use crate::cli::bench::cleanup as bench_end;
    pub use crate::cli::bench::job_loads as bench_jobs;
    pub use crate::cli::bench::report as bench_say;
    pub use crate::cli::cluster::members;
    pub use crate::cli::cron::import as cron_file;
    #[cfg(feature = "tls")]
    pub use crate::cli::node::join;
    pub use crate::cli::progress_and_result as saying;
    pub use crate::cli::submit::atomic;
    pub mod batch {
        pub use crate::cli::submit::batch::*;
        pub use crate::cli::submit::batch_lines::{Defaults, Item, Items, parse_line};
        pub use crate::cli::support::text_stream::LINE_BYTES_MAX;
    }
    pub use crate::cli::submit::batch_lines;
    pub use crate::cli::submit::unique_conflicts as keys;
    pub use crate::cli::support::addresses as target;
    pub use crate::cli::support::credentials;
    pub use crate::cli::support::deadline;
    pub use crate::cli::support::exit;
    pub mod out {
        pub use crate::cli::support::output::*;
        pub use crate::format::display::{moment, or_nothing, plain};
    }
    pub use crate::cli::support::progress_line as progress;
    pub use crate::cli::support::read_options as reads;
    pub use crate::cli::support::screen;
    pub use crate::cli::support::session;
    pub use crate::cli::support::text_stream as saved;
    pub use crate::cli::worker::exec;
}

pub(crate) mod client {
    pub use crate::client::call::decisions as core;
    pub use crate::client::call::known_nodes as cluster;
    #[cfg(feature = "server")]
    pub use crate::client::http::one_request;
    pub use crate::client::worker::context;
    pub use crate::client::worker::handler;
    pub use crate::client::worker_protocol as duty;
}

#[cfg(feature = "server")]
pub(crate) mod format {
    pub use crate::format::catch_up as behind;
    pub use crate::format::display as words;
    pub use crate::format::job_references as named;
    pub use crate::format::json as shape;
    pub use crate::format::queue_rules as rules;
    pub use crate::format::text_encoding as saved_text;
}

pub(crate) mod jobs {
    #[cfg(feature = "server")]
    pub use self::moved_to_queue::*;
    #[cfg(feature = "server")]
    mod moved_to_queue {
        pub use crate::queue::apply::timers;
        pub use crate::queue::codec;
        pub use crate::queue::cron_slots;
        pub use crate::queue::digest;
        pub use crate::queue::index::crons;
        pub mod afters {
            pub use crate::queue::index::dependencies::{Dependencies as Afters, *};
        }
        pub mod books {
            pub use crate::queue::index::jobs::{Indexes as Books, *};
        }
        pub use crate::queue::index::purged_ids as forgotten;
        pub use crate::queue::index::ready_lines as lane;
        pub use crate::queue::index::sorted_map as ordered;
        pub use crate::queue::index::workers as registry;
        pub use crate::queue::job as resident;
        pub use crate::queue::job_extra as extra;
        pub use crate::queue::machine;
        pub use crate::queue::query::list;
        pub use crate::queue::query::why;
        pub use crate::queue::queues as queue;
        pub use crate::queue::scheduler;
        pub use crate::queue::snapshot::consistency as check;
        pub use crate::queue::snapshot::image;
        pub use crate::queue::snapshot::restore;
        pub mod unique {
            pub use crate::queue::apply::unique_keys::held_until_end;
            pub use crate::queue::index::unique_keys::*;
        }
    }
    pub use crate::jobs::command_setup as setup;
    pub use crate::jobs::dependencies as after;
    pub use crate::jobs::output_layout as layout;
    pub use crate::jobs::queue_rules as rules;
    pub use crate::jobs::text_search as find;
    #[cfg(feature = "server")]
    pub use crate::jobs::token_format as secret;
}

pub(crate) mod jobs_queue_rules {
    /// Formats a duration in the largest unit that represents it exactly.
    #[must_use]
    pub fn in_words(ms: u64) -> String {
        crate::jobs::duration::format_ms(ms)
    }
}

#[cfg(feature = "server")]
pub(crate) mod net {
    pub(crate) use crate::compat::old_clients;
    pub use crate::net::auth::peer_user;
    pub use crate::net::connection as conn;
    pub use crate::net::session::admission as gate;
    pub mod flights {
        pub use crate::net::session::in_flight::{InFlight as Flights, *};
    }
    pub mod guard {
        pub use crate::net::frame_memory::*;
        pub use crate::net::shared::PARTIAL_BYTES_MAX;
    }
    pub use crate::net::http::messages as page;
    pub mod output {
        pub use crate::net::job_output::*;
        pub use crate::net::output_source::{Outputs, Printed};
    }
    pub use crate::net::output_source as printed;
    pub use crate::net::peer::discovery as meeting;
    pub use crate::net::peer::duplicate_nodes as copies;
    pub use crate::net::peer::incoming as link;
    pub use crate::net::peer::outgoing as peers;
    pub use crate::net::peer::shortage;
    pub use crate::net::peer::target;
    pub use crate::net::permits as places;
    pub use crate::net::protocol_detection as sniff;
    pub use crate::net::replica_queries as asking;
    pub use crate::net::session::admission;
    pub use crate::net::session::direct_responses as direct;
    pub use crate::net::session::in_flight;
}

#[cfg(feature = "server")]
pub(crate) mod net_text {
    pub use crate::net::text::responses as answers;
    pub use crate::net::text::session as dialogue;
}

#[cfg(feature = "server")]
pub(crate) mod node {
    pub use crate::clock;
    pub use crate::node::fatal_errors as stop;
    pub use crate::node::membership as place;
}

#[cfg(feature = "server")]
pub(crate) mod queue {
    pub use crate::queue::apply::cycle_search_cost as joining;
    pub use crate::queue::apply::timers;
    pub use crate::queue::apply::unique_keys as locking;
    pub use crate::queue::index::crons;
    pub use crate::queue::index::dependencies;
    pub use crate::queue::index::jobs as indexes;
    pub use crate::queue::index::purged_ids as forgotten;
    pub use crate::queue::index::ready_lines as lane;
    pub use crate::queue::index::sorted_map as ordered;
    pub use crate::queue::index::unique_keys as unique;
    pub use crate::queue::index::workers as registry;
    pub use crate::queue::job as resident;
    pub use crate::queue::job_extra as extra;
    pub use crate::queue::payload_store as stored;
    pub use crate::queue::query::list;
    pub use crate::queue::query::why;
    pub use crate::queue::snapshot::consistency as check;
    pub use crate::queue::snapshot::image;
    pub use crate::queue::snapshot::rebase;
    pub use crate::queue::snapshot::restore;
    pub use crate::queue::tokens as keys;
}

pub(crate) mod raft {
    pub use crate::raft::fingerprint as essence;
}

#[cfg(feature = "server")]
pub(crate) mod replica {
    pub use crate::replica::capacity::disk as disk_room;
    pub use crate::replica::capacity::memory as room;
    pub use crate::replica::leader::crash_attribution as blame;
    pub use crate::replica::leader::worker_liveness as liveness;
    pub use crate::replica::log_clock as clock;
    pub use crate::replica::membership::bootstrap as founding;
    pub use crate::replica::membership::level;
    pub use crate::replica::membership::planning as places;
    pub use crate::replica::membership::routes;
    pub use crate::replica::reads::change_history as history;
    pub use crate::replica::reads::from_image as reading;
    pub use crate::replica::reads::point_in_time as past;
}

#[cfg(feature = "server")]
pub(crate) mod sim {
    pub use crate::sim::actors::calls as calling;
    pub mod client {
        pub use crate::sim::actors::client::*;
        pub use crate::sim::history::generate::tagged;
    }
    pub use crate::sim::actors::crons;
    pub use crate::sim::actors::newcomer;
    pub use crate::sim::actors::watcher;
    pub use crate::sim::actors::worker;
    pub use crate::sim::checks::holders;
    pub use crate::sim::checks::reference;
    pub use crate::sim::checks::rereads;
    pub mod shadow {
        pub use crate::sim::checks::reference::Reference as Shadow;
    }
    pub use crate::sim::cluster::disk;
    pub use crate::sim::history::generate;
    pub use crate::sim::history::job_model;
    pub use crate::sim::history::linearizability as linear;
    pub use crate::sim::history::recorder;
    pub use crate::sim::history::rules;
}

#[cfg(feature = "server")]
pub(crate) mod storage {
    pub use crate::storage::backup::file as backup_file;
    pub use crate::storage::backup::new_cluster;
    pub use crate::storage::backup::survivor;
    pub use crate::storage::disk::memory;
    pub use crate::storage::disk::read_only;
    pub use crate::storage::doctor::log_inspection as autopsy;
    pub use crate::storage::log::blocks;
    pub use crate::storage::log::payloads;
    pub use crate::storage::payload_files as shelf;
    pub use crate::storage::snapshot::file as snapshot_file;
}

pub(crate) mod transport {
    pub use crate::transport::connect as reach;
    pub use crate::transport::dns as names;
    pub use crate::transport::plaintext as plain;
}

#[cfg(feature = "server")]
pub(crate) mod web {
    pub use crate::web::origin_check as guard;
    pub use crate::web::reads as see;
    pub use crate::web::request as call;
    pub use crate::web::response as answer;
    pub use crate::web::state as common;
}

pub(crate) mod wire {
    pub use crate::wire::peer::bulk;
}

#[cfg(feature = "server")]
pub(crate) mod worker {
    pub use crate::worker::guard::environment as surroundings;
    pub use crate::worker::guard::leftover_processes as linger;
    pub use crate::worker::guard::output_buffers as outputs;
    pub use crate::worker::guard_link as link;
    pub use crate::worker::guard_protocol as protocol;
    pub use crate::worker::live_output as live;
    pub use crate::worker::orphans as remains;
    pub use crate::worker::supervisor::signalled_commands as signalled;

    pub mod launch {
        use std::ffi::OsString;
        use std::process::ExitCode;

        /// Returns `None`. The guard starts commands directly, so `main` need not call this.
        #[must_use]
        pub fn step_between(_args: &[OsString]) -> Option<ExitCode> {
            None
        }
    }
}

#[cfg(feature = "server")]
pub(crate) mod cli_bench {
    pub use crate::cli::bench::report::{median, shown, warn_of_memory};
}

#[cfg(feature = "server")]
pub(crate) mod cli_cron {
    pub use crate::compat::arguments::subcommands::cron::{CronArgs, CronVerb, run};
    pub use crate::format::schedule::spec;
}

#[cfg(feature = "server")]
pub(crate) mod cli_cron_import {
    pub use crate::compat::arguments::subcommands::cron::ApplyArgs;
}

#[cfg(feature = "server")]
pub(crate) mod cli_logs {
    pub use crate::compat::arguments::subcommands::logs as run;
}

#[cfg(feature = "server")]
pub(crate) mod cli_queues {
    pub use crate::compat::arguments::subcommands::queues::{QueueArgs, QueueVerb, run};
    pub use crate::format::queue_rules::{limit, rate};
}

#[cfg(feature = "server")]
pub(crate) mod cli_result {
    pub use crate::compat::arguments::subcommands::result;
}

#[cfg(feature = "server")]
pub(crate) mod cli_show {
    pub use crate::compat::old_nodes::show;
    pub use crate::format::timeline::{Event, timeline};
}

#[cfg(feature = "server")]
pub(crate) mod cli_submit {
    pub use crate::format::display::quote;
    pub use crate::format::new_job::{WORD_BYTES_MAX, fault};
}

#[cfg(feature = "server")]
pub(crate) mod cli_why {
    pub use crate::format::why::lines;
}

#[cfg(feature = "server")]
pub(crate) mod cli_worker {
    pub use crate::compat::arguments::subcommands::worker as run;
}

#[cfg(feature = "server")]
pub(crate) mod net_inbox {
    pub use crate::compat::inline_runner::{InlineRunner, InlineRunner as Attendant};
    pub use crate::net::inbox::FastPath as ShortWay;
}

#[cfg(feature = "server")]
pub(crate) mod net_shared {
    pub use crate::net::permits::{IMAGES_MAX, IMAGES_WAITING_MAX, Images, Place, Places, Working};
}

#[cfg(feature = "server")]
pub(crate) mod sim_checks {
    pub use crate::sim::violation::Violation;
}

#[cfg(feature = "server")]
pub(crate) mod worker_runner {
    pub use crate::client::worker_protocol::StopReport;
    pub use crate::worker::runner::{Config as BuiltInConfig, Runner as BuiltIn};
}
