//! A world in one thread: whole replicas and their storage on a virtual network, disk and clock, with virtual clients
//! and workers, checked while it runs. The same seed gives the same history.
//!
//! - `world`: the nodes, what is on its way between them, and how time passes; `event`: what can happen, and in
//!   which order; `turning`: the turns of a node; `transfers`: snapshots on their way;
//! - `node`: one node; `starting`: its starts, whole or healing; `store`: the production storage under it; `disk`: what of it survives; `settings`: its limits;
//! - `faults`: what goes wrong, as a list; `trouble`: how it does; `network`: who hears whom;
//! - `meeting`: how nodes hear of each other's clusters; `new_disks`: nodes that come back empty;
//! - `operator`: members that come and go; `quorums`: what must hold of them;
//! - `oracle`: what must hold of every node at every step; `healing`: and of one that heals, its disk damaged;
//! - `actors`: everybody outside: each `client`, `newcomer` and `worker`, with the production's own decisions
//!   (`calling`, `process`); `guard`: the commands of a worker; `habits`: how its jobs go; `conduct`: what it owes them;
//! - `tokens`: a user whose tokens are revoked; `revocations`: the checks on those tokens;
//!   `access`: connects both to a world;
//! - `watcher`, `rereads`: who watches the changes, and reads the past again;
//! - `recorder`, `holders`: what they were told, and who runs what;
//! - `checks`: what must hold for them at every step and at the end of a round; `reference`: what each entry came to, `crons`: and each slot of a cron;
//! - `history`, `rules`: what clients asked and were told, and the rules for all of it;
//! - `generate`: histories that are legal by construction;
//! - `linear`, `job_model`: whether a history is one that a single copy could have produced;
//! - `restores`: the clusters that are restored or recovered from a world after its end;
//! - `runner`: many worlds, one after the other, and what came of them; `shrink`: fewer faults that do the same.

mod access;
pub mod actors;
pub mod calling;
pub mod checks;
pub mod client;
mod conduct;
pub mod crons;
mod decisions;
pub mod disk;
mod event;
pub mod faults;
pub mod generate;
mod guard;
mod habits;
mod healing;
pub mod history;
pub mod holders;
pub mod job_model;
pub mod linear;
mod meeting;
mod network;
mod new_disks;
pub mod newcomer;
mod node;
mod operator;
mod oracle;
mod ordering;
mod process;
mod programs;
mod quorums;
pub mod recorder;
pub mod reference;
pub mod rereads;
mod restores;
mod revocations;
pub mod rules;
pub mod runner;
mod settings;
pub mod shrink;
mod starting;
mod store;
mod tokens;
mod transfers;
mod trouble;
mod turning;
pub mod violation;
pub mod watcher;
pub mod worker;
mod workflows;
pub mod world;
