//! Linearizable, stale and historical reads for the HTTP API.

use hyper::StatusCode;
use serde::Serialize;

use crate::format::values;
use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::net::shared::Ctx;
use crate::queue::machine::Machine;
use crate::types::Index;
use crate::web::query::Query;
use crate::web::response;
use crate::wire::message::Refusal;
use crate::wire::reads::Consistency;

/// Parses the read consistency from a query. The default is linearizable.
pub fn consistency(query: &mut Query) -> Result<Consistency, Refusal> {
    let word = query.by("consistency", |text| match text {
        "linearizable" => Ok(Consistency::Linearizable),
        "stale" => Ok(Consistency::Stale),
        _ => Err("expected linearizable or stale".into()),
    })?;
    let min =
        query.by("min_index", values::entry)?.map(|index| Consistency::MinIndex(Index(index)));
    let at = query.by("at_index", values::entry)?.map(|index| Consistency::AtIndex(Index(index)));
    let mut given = [word, min, at].into_iter().flatten();
    match (given.next(), given.next()) {
        (how, None) => Ok(how.unwrap_or(Consistency::Linearizable)),
        (_, Some(_)) => {
            Err(Refusal::invalid("specify only one of consistency, min_index and at_index"))
        }
    }
}

/// Reads from the queue, and responds with JSON and the index that was read.
pub async fn json<T: Serialize + Send + 'static>(
    ctx: &Ctx,
    consistency: Consistency,
    read: impl FnOnce(&Machine) -> Result<T, Refusal> + Send + 'static,
) -> Result<Response, Refusal> {
    let seen = replica_queries::queue(ctx, consistency, |machine| {
        let index = machine.applied_index();
        // Serialize on the blocking thread, since there may be a thousand jobs.
        read(machine).map(|object| response::json(StatusCode::OK, &object)).map(|it| (it, index))
    });
    let (answer, index) = seen.await??;
    let is_past = matches!(consistency, Consistency::AtIndex(_));
    Ok(response::at(index, is_past, answer))
}
