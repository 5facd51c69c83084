//! Job tokens: the credential of a command that runs as another user (`node --run-as`).
//!
//! A job token contains a job id and a MAC. The MAC covers the id and the attempt's fence. The MAC
//! key never leaves the node's process. So only the node that runs the attempt accepts the token,
//! and only while the attempt is running.

use std::fmt;
use std::io::{self, Read};

use sha2::{Digest, Sha256};

use crate::jobs::access::{Pass, QueuePattern, Role, Secret, TokenId};
use crate::jobs::token_format;
use crate::types::{Fence, JobId};

/// The environment variable that contains a command's job token.
pub(crate) const TOKEN_VARIABLE: &str = "RAFTQ_JOB_TOKEN";

/// The environment variable that tells a command which node accepts its job token.
pub(crate) const ADDR_VARIABLE: &str = "RAFTQ_JOB_ADDR";

/// The token id that all job tokens share.
const ID: &str = "jobtoken";

/// Issues and verifies the job tokens of one node process.
pub(crate) struct JobTokens {
    key: [u8; 32],
}

impl fmt::Debug for JobTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JobTokens")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AttemptId {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
}

impl AttemptId {
    /// Returns a pass for this attempt. The pass allows no queues, so code that is unaware of job
    /// tokens denies access.
    pub(in crate::net) fn to_pass(self) -> Pass {
        Pass {
            name: format!("job {} fence {}", self.job, self.fence).into(),
            token: ID.parse().ok(),
            role: Role::Worker,
            queues: vec![QueuePattern::matching_nothing()],
            commands: false,
            expires_ms: None,
        }
    }

    /// Extracts the attempt from a pass. Returns `None` unless the pass came from a job token.
    pub(crate) fn from_pass(pass: &Pass) -> Option<Self> {
        pass.token.filter(|id| id.as_str() == ID)?;
        let (job, fence) = pass.name.strip_prefix("job ")?.split_once(" fence ")?;
        Some(Self { job: job.parse().ok()?, fence: Fence(fence.parse().ok()?) })
    }
}

impl JobTokens {
    /// Generates a random key.
    pub(crate) fn new() -> io::Result<Self> {
        let mut key = [0; 32];
        std::fs::File::open("/dev/urandom")?.read_exact(&mut key)?;
        Ok(Self { key })
    }

    pub(super) fn is_job_token(token: &Secret) -> bool {
        token_format::id(token).as_ref().map(TokenId::as_str) == Some(ID)
    }

    /// Returns the job id in a token, without verifying the token.
    pub(super) fn unverified_job_id(token: &Secret) -> Option<JobId> {
        token_format::decode_first_secret_number(token).map(|number| JobId(number.to_be_bytes()))
    }

    pub(crate) fn issue(&self, AttemptId { job, fence }: AttemptId) -> Secret {
        // The input has a fixed length, so a keyed hash is a sound MAC. The token contains 125 bits
        // of the hash.
        let hash = Sha256::new().chain_update(self.key).chain_update(job.0);
        let hash = hash.chain_update(fence.0.to_be_bytes()).finalize();
        let mac = hash.iter().take(16).fold(0, |mac, byte| mac << 8 | u128::from(*byte));
        token_format::encode_token(ID, [u128::from_be_bytes(job.0), mac])
    }

    pub(in crate::net) fn verify(&self, token: &Secret, attempt: AttemptId) -> bool {
        token_format::is_same(
            &token_format::digest(token),
            &token_format::digest(&self.issue(attempt)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::QueueName;

    #[test]
    fn a_job_token_is_valid_for_one_attempt_on_one_node() {
        let (node, other_node) = (JobTokens::new().unwrap(), JobTokens::new().unwrap());
        for job in [JobId([0; 16]), JobId([7; 16]), JobId([255; 16])] {
            let attempt = AttemptId { job, fence: Fence(4096) };
            let token = node.issue(attempt);
            assert_eq!(token_format::fault(&token), None);
            assert!(JobTokens::is_job_token(&token));
            assert_eq!(JobTokens::unverified_job_id(&token), Some(job));
            assert!(node.verify(&token, attempt));
            assert!(!node.verify(&token, AttemptId { fence: Fence(8192), ..attempt }));
            assert!(!node.verify(&token, AttemptId { job: JobId([8; 16]), ..attempt }));
            assert!(!other_node.verify(&token, attempt));
        }
    }

    #[test]
    fn job_token_permissions_name_the_attempt_and_grant_no_queue() {
        let attempt = AttemptId { job: JobId([7; 16]), fence: Fence(u64::MAX) };
        assert_eq!(AttemptId::from_pass(&attempt.to_pass()), Some(attempt));
        assert!(!attempt.to_pass().is_for(&QueueName::default()));
        assert_eq!(AttemptId::from_pass(&Pass::full(attempt.to_pass().name)), None);
    }
}
