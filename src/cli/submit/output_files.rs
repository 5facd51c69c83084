//! Rejects a submit in which two jobs would overwrite each other's output file.

use std::collections::BTreeMap;
use std::path::Path;

use crate::jobs::dependencies::array::ELEMENTS_MAX;
use crate::jobs::job::NewJob;
use crate::jobs::output_path;
use crate::queue::digest::Fold;

/// Maximum number of remembered files. Later files are compared only with these.
const FILES_MAX: usize = 2 * ELEMENTS_MAX as usize;

/// The paths that any number of jobs can write to.
const DEVICES: [&str; 3] = ["/dev/null", "/dev/stdout", "/dev/stderr"];

/// Maps the hash of each path to the hash of the job that writes to it.
#[derive(Debug, Default)]
pub(super) struct OutputFiles(BTreeMap<u128, u128>);

impl OutputFiles {
    /// Records a job's files, or returns an error message and a hint if another job has one.
    pub(super) fn claim_unique_paths(&mut self, job: &NewJob) -> Result<(), String> {
        let Some(options) = &job.options else { return Ok(()) };
        let Some(setup) = &options.setup else { return Ok(()) };
        for template in setup.stdout_path.iter().chain(&setup.stderr_path) {
            // The validation of the job reports an invalid template.
            let Ok(path) = output_path::expand_placeholders(template, job.id, 1) else { continue };
            if DEVICES.contains(&path.as_str()) {
                continue;
            }
            let whole = Path::new(setup.chdir.as_deref().unwrap_or_default()).join(&path);
            let mut file = Fold::new(b'f');
            for part in whole.components() {
                file.bytes(part.as_os_str().as_encoded_bytes());
            }
            // Lines with the same id or unique key are one job.
            let writer = match &options.unique {
                Some(key) => Fold::new(b'u').bytes(key.as_str().as_bytes()).finish(),
                None => Fold::new(b'i').id(&job.id.0).finish(),
            };
            let file = file.finish();
            if self.0.get(&file).is_some_and(|other| *other != writer) {
                return Err(format!(
                    "two jobs would overwrite each other's output in {path}\n\
                     Give each job its own file, for example with {{id}} in the path."
                ));
            }
            if self.0.len() < FILES_MAX {
                self.0.insert(file, writer);
            }
        }
        Ok(())
    }
}
