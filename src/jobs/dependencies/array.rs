//! Arrays: batches whose callback runs nothing, and stands for a fixed list of *elements*.

use crate::jobs::options::Options;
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
    pub(crate) fn array_error(&self) -> Option<String> {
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
