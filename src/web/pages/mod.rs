//! The pages, made on the server: `route` finds the one that is asked for, `frame` is what all have in common, `parts` are the
//! pieces that several use. `act` is where their buttons lead, `live` tells an open page that something has changed, and
//! `assets` are the script and the style sheet.

mod act;
mod assets;
mod certificates;
mod changes;
mod cluster;
mod copying;
mod crons;
mod failed;
mod failure;
mod frame;
mod health;
mod job;
mod jobs;
mod live;
mod overview;
mod parts;
mod queues;
pub(crate) mod route;
mod spark;
mod submitting;
mod words;
mod workers;
