//! Figures and warnings that the `bench` subcommands share.

use std::path::Path;

use crate::cli::support::exit::narrate;
use crate::collections;

/// The statfs(2) types of tmpfs and ramfs.
const MEMORY_FS_TYPES: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// Returns the median, or NaN if there are no values.
#[must_use]
pub fn median(mut values: Vec<f64>) -> f64 {
    collections::sort_by(&mut values, f64::total_cmp);
    let middle = values.len() / 2;
    let at = |place: usize| values.get(place).copied().unwrap_or(f64::NAN);
    if values.len() % 2 == 1 {
        at(middle)
    } else {
        f64::midpoint(at(middle.saturating_sub(1)), at(middle))
    }
}

/// Formats a figure for a table. Empty if it is unknown.
#[must_use]
pub fn shown(figure: Option<f64>, digits: usize) -> String {
    figure.map_or(String::new(), |figure| format!("{figure:.digits$}"))
}

/// Warns if a directory is in memory, where a sync costs nothing.
pub fn warn_of_memory(dir: &Path) {
    let kind = rustix::fs::statfs(dir).map(|found| found.f_type);
    if kind.is_ok_and(|kind| {
        MEMORY_FS_TYPES.iter().any(|known| i128::from(kind) == i128::from(*known))
    }) {
        let dir = dir.display();
        narrate(&format!("{dir} is in memory, where a sync costs nothing: use a real disk"));
    }
}
