//! Gives sessions access to the live and the full output of the built-in worker's commands.

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;

use crate::client::call::known_nodes::Addr;
use crate::client::client::Client;
use crate::client::clock;
use crate::net::output_source::{FullOutputs, Outputs, Printed};
use crate::transport::tls::Connector;
use crate::types::{Fence, JobId};
use crate::wire::message::{Reply, Request};
use crate::wire::output::full::Chunk;
use crate::worker::guard_protocol::Piece;
use crate::worker::live_output::{Live, Seen};
use crate::worker::output_files::OutputFiles;

#[derive(Debug)]
pub(super) struct LiveOutputs(pub(super) Live);

impl Outputs for LiveOutputs {
    fn look(
        &self,
        job: JobId,
        fence: Fence,
        from: u64,
        wait: Duration,
    ) -> BoxFuture<'static, Printed> {
        let live = self.0.clone();
        Box::pin(async move {
            match live.look(job, fence, from, wait).await {
                Seen::Piece(Piece { attempt, from, bytes, over }) => {
                    Printed::Bytes { attempt, from, bytes, over }
                }
                Seen::Nothing => Printed::Nothing,
                Seen::Unknown => Printed::Unknown,
                Seen::Busy => Printed::Busy,
            }
        })
    }
}

/// How long another node may take for a piece of output. A client must get a response within 5 s.
const RELAY_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct NodeOutputs {
    live: Live,
    files: OutputFiles,
    client: Client,
}

impl NodeOutputs {
    /// Relays with the node's own rights. The client of the built-in worker may not read output.
    pub(super) fn new(
        live: Live,
        files: OutputFiles,
        addrs: &[String],
        tls: Option<Connector>,
    ) -> Result<Self, String> {
        let client = Client::builder()
            .seeds(addrs.iter().cloned())
            .name(concat!("raftq output/", env!("CARGO_PKG_VERSION")))
            .tls_connector(tls)
            .build()
            .map_err(|error| error.to_string())?;
        Ok(Self { live, files, client })
    }
}

impl FullOutputs for NodeOutputs {
    fn read(&self, attempt: (JobId, Fence), from: u64) -> BoxFuture<'static, io::Result<Chunk>> {
        let (live, files) = (self.live.clone(), self.files.clone());
        Box::pin(async move { files.read(&live, attempt, from).await })
    }

    fn request(&self, addr: &str, request: Request) -> BoxFuture<'static, Result<Reply, String>> {
        let (client, addr) = (self.client.clone(), Addr::from(addr));
        Box::pin(async move {
            client.request_once(&addr, request, clock::now().after(RELAY_TIMEOUT)).await
        })
    }
}
