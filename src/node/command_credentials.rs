//! Passes cluster credentials to a node's commands through environment variables.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::jobs::job::attempt::Attempt;
use crate::net::auth::Auth;
use crate::net::auth::job_token::{ADDR_VARIABLE, AttemptId, TOKEN_VARIABLE};
use crate::net::local_socket::connectable_addr;
use crate::replica::view::Notice;

/// Adds credentials to the commands in `notice`. `listen` is the node's listen address.
pub(super) fn add_credentials_to_assignments(notice: &mut Notice, auth: &Auth, listen: SocketAddr) {
    let Some(tokens) = auth.job_tokens() else { return };
    let assignments = match notice {
        Notice::Begin { assignment, .. } => std::slice::from_mut(assignment),
        Notice::Held { assignments, .. } => assignments,
        Notice::End { .. } | Notice::Leader => &mut [],
    };
    for assignment in assignments {
        let token = tokens.issue(AttemptId { job: assignment.id, fence: assignment.fence });
        set_env_var(assignment, TOKEN_VARIABLE, token.expose());
        set_env_var(assignment, ADDR_VARIABLE, &connectable_addr(listen).to_string());
    }
}

fn set_env_var(assignment: &mut Attempt, name: &str, value: &str) {
    let setup = Arc::make_mut(assignment.setup.get_or_insert_default());
    setup.env.insert(name.into(), value.into());
}
