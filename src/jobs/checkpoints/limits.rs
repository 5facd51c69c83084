//! The limits of checkpoints, and their errors.

pub(crate) const NAME_BYTES_MAX: usize = 128;

pub(crate) const VALUE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of checkpoints per job.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) const CHECKPOINTS_MAX: usize = 1000;

/// Maximum number of saved failures per job, including those that were forgotten.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) const FAILURES_MAX: usize = 1000;

/// Maximum size of all values of one job, including those of its failures.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) const JOB_BYTES_MAX: usize = 1 << 20;

pub(crate) fn invalid_name_error(name: &str) -> Option<String> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        let bytes = name.len();
        return Some(format!(
            "the name of a step or cursor has {bytes} bytes: expected 1 to {NAME_BYTES_MAX}"
        ));
    }
    let has_control = name.chars().any(|it| it.is_ascii_control());
    has_control.then(|| format!("invalid name {name:?}: remove its control characters"))
}

pub(crate) fn oversized_value_error(kind: &str, name: &str, bytes: usize) -> Option<String> {
    (bytes > VALUE_BYTES_MAX).then(|| {
        format!(
            "{kind} {name:?} has a value of {bytes} bytes, and the limit is {VALUE_BYTES_MAX}: store \
             the data elsewhere, and save a reference to it"
        )
    })
}

/// Returns an error message if a save would leave a job with this many checkpoints and bytes.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn checkpoint_quota_error(
    name: &str,
    count: usize,
    value_bytes: usize,
) -> Option<String> {
    let (limit, advice) = if count > CHECKPOINTS_MAX {
        (format!("{CHECKPOINTS_MAX} steps and cursors"), "use one cursor for a loop")
    } else if value_bytes > JOB_BYTES_MAX {
        (format!("{JOB_BYTES_MAX} bytes of saved values"), "save references to the data")
    } else {
        return None;
    };
    Some(format!("cannot save {name:?}, because a job may have at most {limit}: {advice}"))
}

/// Returns an error message if a save would leave a job with this many failures and bytes.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn failure_quota_error(name: &str, count: usize, value_bytes: usize) -> Option<String> {
    let limit = if count > FAILURES_MAX {
        format!("{FAILURES_MAX} saved failures")
    } else if value_bytes > JOB_BYTES_MAX {
        format!("{JOB_BYTES_MAX} bytes of saved values")
    } else {
        return None;
    };
    Some(format!(
        "cannot save the failure of {name:?}, because a job may have at most {limit}: handle \
         expected errors inside the step"
    ))
}

/// Returns the error for a name that one attempt uses twice.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn duplicate_name_error(name: &str) -> String {
    format!(
        "the name {name:?} is used twice in this attempt: give each step and cursor its own name, \
         for example with the loop's item in it"
    )
}
