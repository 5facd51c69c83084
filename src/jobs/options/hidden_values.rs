//! Hides the values of a job's or cron's variables from everybody but its owner and admins.
//!
//! Whatever shows options to a caller passes them through [`hide_values_from`] first. A worker gets
//! the values with its attempt instead.

use std::sync::Arc;

use crate::jobs::access::{Pass, Right, Role};
use crate::jobs::options::variables::HIDDEN_VALUE;
#[cfg(feature = "server")]
use crate::jobs::options::variables::{HIDDEN_FAULT, HIDDEN_TEXT};
use crate::jobs::options::{Options, Setup};

/// Hides the values, unless `pass` may read them.
pub(crate) fn hide_values_from(pass: &Pass, options: &mut Option<Arc<Options>>) {
    let Some(setup) = options.as_ref().and_then(|options| options.setup.as_deref()) else { return };
    if pass.role == Role::Admin || setup.owner.as_ref().is_some_and(|it| it.as_str() == &*pass.name)
    {
        return;
    }
    // A submitter needs an array's digest to repeat the submit.
    let may_resubmit = setup.owner.is_none() && pass.commands && pass.role.has(Right::Submit);
    let digest = setup.array_digest.filter(|_| may_resubmit);
    hide_values_and_set_digest(options, digest);
}

/// Hides the values, and an array's digest, against which a reader could test guesses.
#[cfg(feature = "server")]
pub(crate) fn hide_values(options: &mut Option<Arc<Options>>) {
    hide_values_and_set_digest(options, None);
}

fn hide_values_and_set_digest(options: &mut Option<Arc<Options>>, array_digest: Option<u64>) {
    let Some(options) = options else { return };
    let Some(setup) = options.setup.as_deref() else { return };
    if setup.env_count() == 0
        && setup.array_digest == array_digest
        && setup.submitter_queues.is_empty()
    {
        return;
    }
    let shared = setup.shared_variables().into_iter().flat_map(|it| it.as_map().keys());
    let names = setup.env.keys().chain(shared);
    let env = names.map(|name| (name.clone(), HIDDEN_VALUE.into())).collect();
    let hidden = Setup {
        env,
        shared_env: None,
        array_digest,
        submitter_queues: Vec::new(),
        ..setup.clone()
    };
    Arc::make_mut(options).setup = hidden.shared();
}

#[cfg(feature = "server")]
impl Options {
    /// Returns whether a node has hidden the values from the reader of these options.
    pub(crate) fn has_hidden_values(&self) -> bool {
        self.setup.as_ref().is_some_and(|setup| setup.env.values().any(|it| it == HIDDEN_VALUE))
    }

    /// Returns an error message if a value is [`HIDDEN_TEXT`]. Only the leader checks this, because
    /// a log of an earlier release may contain that value.
    pub(crate) fn placeholder_error(&self) -> Option<String> {
        let (name, _) = self.setup.as_ref()?.env.iter().find(|(_, value)| *value == HIDDEN_TEXT)?;
        Some(format!("env: {name:?} {HIDDEN_FAULT}"))
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::jobs::options::shared_env::{SharedEnv, ValidVariables};
    use crate::types::GroupName;

    fn shown(setup: &Setup, name: &str, role: Role) -> Arc<Options> {
        let mut options =
            Options::shared(Options { setup: setup.clone().shared(), ..<_>::default() });
        hide_values_from(&Pass { role, ..Pass::full(name) }, &mut options);
        options.unwrap_or_default()
    }

    #[test]
    fn own_and_shared_values_are_hidden_and_cannot_be_submitted() {
        let variables = Arc::new(ValidVariables::new([("A".into(), "a".into())].into()).unwrap());
        let setup = Setup {
            env: [("B".into(), "b".into())].into(),
            shared_env: Some(Arc::new(SharedEnv { id: 1, variables })),
            owner: GroupName::new("alice").ok(),
            ..Setup::default()
        };
        assert_eq!(shown(&setup, "alice", Role::Submitter).setup.as_deref(), Some(&setup));
        assert_eq!(shown(&setup, "bob", Role::Admin).setup.as_deref(), Some(&setup));
        let hidden = shown(&setup, "bob", Role::Submitter);
        let env = ["A", "B"].map(|name| (name.into(), HIDDEN_VALUE.into())).into();
        assert_eq!(hidden.setup.as_deref(), Some(&Setup { env, shared_env: None, ..setup }));
        assert!(hidden.has_hidden_values() && hidden.fault().unwrap().contains(HIDDEN_FAULT));
    }

    #[test]
    fn digest_goes_only_to_those_who_may_submit_the_array_again() {
        let digest = |owner: Option<&str>, role| {
            let owner = owner.map(|name| GroupName::new(name).unwrap());
            let setup =
                Setup { owner, array_size: Some(2), array_digest: Some(7), ..Setup::default() };
            shown(&setup, "bob", role).setup.as_ref().unwrap().array_digest
        };
        assert_eq!(digest(None, Role::Submitter), Some(7));
        assert_eq!(digest(Some("bob"), Role::Submitter), Some(7));
        assert_eq!(digest(Some("alice"), Role::Submitter), None);
        assert_eq!(digest(None, Role::Reader), None);
    }

    #[test]
    fn options_without_variables_are_not_copied() {
        let setup = Setup { slots: Some(2), ..Setup::default() }.shared();
        let stored = Arc::new(Options { setup, ..Options::default() });
        let mut shown = Some(Arc::clone(&stored));
        hide_values_from(&Pass { role: Role::Reader, ..Pass::full("") }, &mut shown);
        assert!(Arc::ptr_eq(&stored, &shown.unwrap()));
    }
}
