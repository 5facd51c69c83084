//! Arrays: batches whose callback runs nothing, and stands for a fixed list of *elements*.

#[cfg(feature = "server")]
use std::{borrow::Cow, sync::Arc};

use crate::jobs::options::Options;
#[cfg(feature = "server")]
use crate::jobs::options::{Setup, shared_env::SharedEnv};
use crate::types::JobId;

/// Maximum number of elements of an array.
pub(crate) const ELEMENTS_MAX: u32 = 100_000;

/// The metadata entry that holds an element's index.
#[cfg(feature = "server")]
pub(crate) const INDEX: &str = "index";

/// The bits of an id that follow its time.
const LOW_BITS: u128 = (1 << 80) - 1;

/// Returns the id of the element at `position`, counted from 0. The ids of an array's elements
/// share its time, and are consecutive. The multiplication separates arrays with similar ids.
pub(crate) fn element_id(array: JobId, position: u64) -> JobId {
    const MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15_f39d;
    let array = u128::from_be_bytes(array.0);
    let low = array.wrapping_add(1).wrapping_mul(MULTIPLIER).wrapping_add(position.into());
    JobId(((array & !LOW_BITS) | (low & LOW_BITS)).to_be_bytes())
}

/// Returns whether an element of `array` can have this id.
#[cfg(feature = "server")]
pub(crate) fn is_element_id(array: JobId, id: JobId) -> bool {
    let (first, id) = (u128::from_be_bytes(element_id(array, 0).0), u128::from_be_bytes(id.0));
    first ^ id <= LOW_BITS && id.wrapping_sub(first) & LOW_BITS < u128::from(ELEMENTS_MAX)
}

impl Options {
    /// Returns the number of elements, if these are the options of an array.
    pub(crate) fn array_size(&self) -> Option<u32> {
        self.setup.as_ref()?.array_size
    }

    /// Returns an error message if these options describe an invalid array.
    pub(crate) fn invalid_array_error(&self) -> Option<String> {
        match self.array_limit() {
            Some(_) if self.array_size().is_none() => {
                return Some("only an array can have an array limit: omit the option".into());
            }
            Some(0) => return Some("the array limit cannot be zero: omit it for no limit".into()),
            Some(_) | None => {}
        }
        let size = self.array_size()?;
        if !(1..=ELEMENTS_MAX).contains(&size) {
            return Some(format!("an array has 1 to {ELEMENTS_MAX} elements, not {size}"));
        }
        let waits = !self.after.is_empty() || self.after_failed.is_some() || self.group.is_some();
        (!self.hold || waits || self.replace || self.ttl_ms.is_some()).then(|| {
            "an array requires `hold`, and cannot have `after`, `after_failed`, `group`, \
             `replace` or `ttl`: set them on its elements"
                .into()
        })
    }
}

#[cfg(feature = "server")]
impl Options {
    pub(crate) fn shared_env(&self) -> Option<&Arc<SharedEnv>> {
        self.setup.as_ref()?.shared_env.as_ref()
    }

    pub(crate) fn set_shared_env(&mut self, shared: &Arc<SharedEnv>) {
        Arc::make_mut(self.setup.get_or_insert_default()).shared_env = Some(Arc::clone(shared));
    }

    pub(crate) fn without_shared_env(&self) -> Self {
        match self.setup.as_deref().filter(|setup| setup.shared_env.is_some()) {
            Some(setup) => {
                Self { setup: Setup { shared_env: None, ..setup.clone() }.shared(), ..self.clone() }
            }
            None => self.clone(),
        }
    }

    /// Returns the options as a client sees them, with the shared variables in `env`.
    pub(crate) fn with_full_env(&self) -> Cow<'_, Self> {
        match self.shared_env() {
            Some(_) => Cow::Owned(Self { setup: self.setup_with_full_env(), ..self.clone() }),
            None => Cow::Borrowed(self),
        }
    }

    pub(crate) fn setup_with_full_env(&self) -> Option<Arc<Setup>> {
        let (setup, Some(shared)) = (self.setup.as_ref()?, self.shared_env()) else {
            return self.setup.clone();
        };
        let mut env = shared.variables.as_map().clone();
        env.extend(setup.env.clone());
        Setup { env, shared_env: None, ..Setup::clone(setup) }.shared()
    }

    /// Returns the memory of [`Options::setup_with_full_env`].
    pub(crate) fn full_setup_memory(&self) -> usize {
        self.setup_memory() + self.shared_env().map_or(0, |shared| shared.memory_bytes())
    }
}
