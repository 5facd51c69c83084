//! One connection per caller, to model many small programs.

use std::sync::Arc;

use bytes::Bytes;
use tokio::task::JoinHandle;

use crate::load::{Failure, Res, Sink, System};

/// Independent clients of one system, one per caller.
pub struct Apart<S>(Vec<S>);

impl<S: System> Apart<S> {
    pub async fn connect(count: usize, connect: impl AsyncFn() -> Res<S>) -> Res<Self> {
        let mut clients = Vec::new();
        for _ in 0..count.max(1) {
            clients.push(connect().await?);
        }
        Ok(Self(clients))
    }
}

impl<S: System> System for Apart<S> {
    async fn submit(&self, slot: usize, number: u64, body: Bytes) -> Result<(), Failure> {
        self.0[slot % self.0.len()].submit(slot, number, body).await
    }

    async fn submit_many(
        &self,
        slot: usize,
        first: u64,
        bodies: Vec<Bytes>,
    ) -> Result<(), Failure> {
        self.0[slot % self.0.len()].submit_many(slot, first, bodies).await
    }

    async fn work(&self, worker: usize, sink: Arc<Sink>) -> Res<()> {
        self.0[worker % self.0.len()].work(worker, sink).await
    }

    fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        S::spawn(task)
    }

    async fn refused(&self) -> Option<u64> {
        self.0[0].refused().await
    }
}
