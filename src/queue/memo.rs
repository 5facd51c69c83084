//! A cached value that is not part of the replicated state.

/// A value that only saves work. Replicas with the same state may have different memos, so all
/// memos compare equal, and a memo must never affect a result.
#[derive(Clone, Debug, Default)]
pub(in crate::queue) struct Memo<T>(pub(in crate::queue) T);

impl<T> PartialEq for Memo<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Memo<T> {}
