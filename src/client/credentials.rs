//! The credentials that a client takes from its environment.

use crate::dial::local_auth;

/// Returns whether the environment turns local authentication on.
pub(crate) fn wants_local_auth() -> bool {
    std::env::var_os(local_auth::VARIABLE).is_some_and(|value| value == "1")
}
