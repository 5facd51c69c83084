//! Predicts the size of a fresh snapshot file, by correcting the estimate with the newest file.

/// The estimate ignores queue names and overstates options, so it can be wrong by a large factor.
/// The newest file shows that factor, but only for the jobs that it contains.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct FileSize {
    /// The estimate for the newest file.
    file_estimate: u64,
    /// That file's real size, or the predicted one until it is written.
    file_bytes: u64,
    /// The part of `file_estimate` that is sure to remain in the state.
    remaining_estimate: u64,
    last_estimate: u64,
}

impl FileSize {
    /// `file_bytes` is 0 if there is no file.
    pub(in crate::replica) fn new(estimate: u64, file_bytes: u64) -> Self {
        Self {
            file_estimate: estimate,
            file_bytes: if file_bytes == 0 { estimate } else { file_bytes },
            remaining_estimate: estimate,
            last_estimate: estimate,
        }
    }

    /// Assumes that any removed jobs were in the file. Jobs that replace them then count as growth.
    pub(in crate::replica) fn record_estimate(&mut self, estimate: u64) {
        let removed = std::mem::replace(&mut self.last_estimate, estimate).saturating_sub(estimate);
        self.remaining_estimate = self.remaining_estimate.saturating_sub(removed);
    }

    pub(in crate::replica) fn record_file_started(&mut self, estimate: u64) {
        *self = Self::new(estimate, self.predicted_bytes(estimate));
    }

    pub(in crate::replica) fn record_file_written(&mut self, bytes: u64) {
        self.file_bytes = bytes;
    }

    pub(in crate::replica) fn newest_file_bytes(&self) -> u64 {
        self.file_bytes
    }

    pub(in crate::replica) fn predicted_bytes(&self, estimate: u64) -> u64 {
        let old = self.remaining_estimate.min(estimate);
        let scaled =
            u128::from(old) * u128::from(self.file_bytes) / u128::from(self.file_estimate.max(1));
        estimate - old + u64::try_from(scaled).unwrap_or(self.file_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the prediction after a file, and then these estimates.
    fn predict(file_estimate: u64, file_bytes: u64, estimates: &[u64]) -> u64 {
        let mut size = FileSize::new(file_estimate, file_bytes);
        estimates.iter().for_each(|it| size.record_estimate(*it));
        size.predicted_bytes(*estimates.last().unwrap())
    }

    #[test]
    fn jobs_of_the_newest_file_are_scaled() {
        assert_eq!(predict(80, 128, &[80]), 128);
        assert_eq!(predict(80, 128, &[40]), 64);
        assert_eq!(predict(280, 20, &[280]), 20);
    }

    #[test]
    fn growth_is_not_scaled() {
        assert_eq!(predict(10, 16, &[560]), 566);
        assert_eq!(predict(280, 20, &[830]), 570);
        assert_eq!(predict(0, 0, &[550]), 550);
        assert_eq!(predict(80, 0, &[80]), 80);
    }

    #[test]
    fn jobs_that_replace_others_count_as_growth() {
        assert_eq!(predict(80, 128, &[40, 80]), 104);
        assert_eq!(predict(80, 128, &[120, 80]), 104);
        assert_eq!(predict(80, 128, &[0, 200, 80]), 80);
    }

    #[test]
    fn unfinished_file_keeps_the_prediction() {
        let mut size = FileSize::new(80, 128);
        size.record_file_started(90);
        assert_eq!((size.newest_file_bytes(), size.predicted_bytes(90)), (138, 138));
        size.record_file_written(144);
        assert_eq!(size.predicted_bytes(91), 145);
    }
}
