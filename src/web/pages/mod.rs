//! The server-rendered web pages.
//!
//! `route` selects one of the `views`. A view finds jobs with `search`, renders them with `widgets`
//! and `charts`, and is wrapped in the `layout`. Every button posts to `actions`.

mod actions;
mod assets;
mod charts;
mod compression;
mod layout;
mod live;
pub(crate) mod route;
mod search;
mod views;
mod widgets;

pub(crate) use charts::BacklogHistory;
