//! Builds the responses of text mode from this node's local view.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_std::channel;
use async_std::future::timeout;

use crate::jobs::access::Pass;
use crate::jobs::filter::Filter;
use crate::jobs::intake::Progress;
use crate::jobs::job::waiting::WaitKind;
use crate::jobs::job::{JobView, Serves, Status};
use crate::jobs::options::Options;
use crate::jobs::options::hidden_values::hide_values_from;
use crate::jobs::terminal::{Colours, readable};
use crate::net::http;
use crate::net::inbox::{Ask, ReplyTo};
use crate::net::shared::Ctx;
use crate::net::text::command::{Command, VERBS};
use crate::net::text::local::{TextResponse, job_not_found_message, local_view_header};
use crate::net::text::table::{Table, pairs, plain};
use crate::net::text::{output, why};
use crate::queue::job::Kind;
use crate::queue::machine::Machine;
use crate::raft::core::Role;
use crate::replica::reads::from_image::queue_view;
use crate::replica::view::{Answer, Look};
use crate::tasks::spawn_blocking;
use crate::types::{Index, JobId, Millis, QueueName, TICK_MS};
use crate::wire::message::{LogLine, NodeStatus, Reply, Request};

/// Characters of job output to show, so that a response stays readable.
const OUTPUT_CHARS_MAX: usize = 4096;

/// Characters of a job's command to show.
const COMMAND_CHARS_MAX: usize = 1024;

/// Responds to a command. The last line is `OK` or `ERR CODE message`.
pub(super) async fn answer(ctx: &Arc<Ctx>, reader: Option<Arc<Pass>>, command: Command) -> String {
    match execute(ctx, reader, command).await {
        Ok(text) => format!("{text}OK\n"),
        Err(error) => format!("ERR {error}\n"),
    }
}

async fn execute(ctx: &Arc<Ctx>, reader: Option<Arc<Pass>>, command: Command) -> TextResponse {
    match command {
        Command::Help(verb) => Ok(render_help(ctx, verb.as_deref())),
        Command::Ping => Ok("pong\n".into()),
        Command::Ruok => Ok("imok\n".into()),
        Command::Ready => match http::readiness(&ctx.shared) {
            Ok(()) => Ok("ready\n".into()),
            Err(reason) => Err(format!("NOT_READY {reason}")),
        },
        Command::Version => {
            Ok(format!("raftq version={} node={}\n", ctx.shared.info.version, ctx.config.node))
        }
        Command::Leader => render_leader(ctx),
        Command::Metrics => Ok(http::metrics(&ctx.shared, false)),
        Command::Config => Ok(render_config(ctx)),
        Command::Log { from, limit } => render_log(ctx, from, limit).await,
        Command::Status => {
            let owned = Arc::clone(ctx);
            render_from_local_view(ctx, move |look| Ok(render_status(&owned, look))).await
        }
        Command::Raft => {
            let owned = Arc::clone(ctx);
            render_from_local_view(ctx, move |look| Ok(render_raft(&owned, look))).await
        }
        Command::Nodes => render_from_local_view(ctx, move |look| Ok(render_nodes(look))).await,
        Command::Jobs(filter) => {
            render_from_local_view(ctx, move |look| Ok(render_jobs(look, &filter))).await
        }
        Command::Job(id) => {
            let reader = reader.ok_or("INTERNAL the command was not authorized")?;
            render_from_local_view(ctx, move |look| render_job(look, &reader, id)).await
        }
        Command::Why(id) => {
            render_from_local_view(ctx, move |look| why::render_explanation(look, id)).await
        }
        Command::Output(id) => {
            render_from_local_view(ctx, move |look| output::render_job_output(look, id)).await
        }
        Command::Dead { limit } => {
            render_from_local_view(ctx, move |look| Ok(render_dead_jobs(look, limit))).await
        }
        Command::Workers { limit } => {
            render_from_local_view(ctx, move |look| Ok(render_workers(look, limit))).await
        }
        Command::Queues { limit } => {
            render_from_local_view(ctx, move |look| Ok(render_queues(look, limit))).await
        }
        Command::Cron { limit } => {
            render_from_local_view(ctx, move |look| Ok(render_crons(look, limit))).await
        }
        // The session handles these itself.
        Command::Auth(_) | Command::Shell | Command::Quit => Ok(String::new()),
    }
}

/// Builds a response on a blocking thread. Building a table may scan every job. Dropping the last
/// reference to an old queue image is also slow.
async fn render_from_local_view(
    ctx: &Ctx,
    make: impl FnOnce(&Look) -> TextResponse + Send + 'static,
) -> TextResponse {
    let look = fetch_local_replica_state(ctx).await?;
    spawn_blocking(move || make(&look)).await
}

async fn call_raft_thread(ctx: &Ctx, make: impl FnOnce(ReplyTo) -> Ask) -> Result<Answer, String> {
    let (session, answers) = channel::bounded(1);
    if ctx.shared.inbox.ask(make(ReplyTo::by(session, 0))).is_err() {
        return Err(
            "RESOURCE_EXHAUSTED the Raft thread's inbox is full, or the thread has stopped".into(),
        );
    }
    match timeout(ctx.config.patience.look, answers.recv()).await {
        Ok(Ok((_, answer))) => Ok(answer),
        Ok(Err(_)) => Err("UNAVAILABLE the Raft thread is stopping".into()),
        Err(_) => Err(format!(
            "UNAVAILABLE the Raft thread did not respond within {:?}; try: metrics",
            ctx.config.patience.look
        )),
    }
}

async fn fetch_local_replica_state(ctx: &Ctx) -> Result<Look, String> {
    match call_raft_thread(ctx, |reply| Ask::Look { reply }).await? {
        Answer::Look(look) => Ok(*look),
        Answer::Reply(Reply::Refused(refusal)) => Err(format_rejection(&refusal)),
        Answer::Reply(_) | Answer::Changes(_) | Answer::Image { .. } => {
            Err("INTERNAL expected a local view".into())
        }
    }
}

fn format_rejection(refusal: &crate::wire::message::Refusal) -> String {
    format!("{} {}", refusal.code.as_str(), plain(&refusal.message, 200))
}

fn render_help(ctx: &Ctx, verb: Option<&str>) -> String {
    let mut text = String::new();
    if let Some((name, arguments, does, example)) =
        verb.and_then(|verb| VERBS.iter().find(|(name, ..)| *name == verb))
    {
        return format!(
            "{}\n  {does}\n  example: {example}\n",
            format!("{name} {arguments}").trim_end()
        );
    }
    text.push_str(&format!(
        "raftq {}, node {}, read-only; responses show this node's own view\n",
        ctx.shared.info.version, ctx.config.node
    ));
    let mut table = Table::new(&["COMMAND", "DOES", "EXAMPLE"]);
    for (name, arguments, does, example) in VERBS {
        let usage = format!("{name} {arguments}");
        table.row(vec![usage.trim_end().into(), does.into(), example.into()]);
    }
    text.push_str(&table.render());
    text.push_str("Commands can be abbreviated: nc HOST PORT <<< stat\n");
    text.push_str(
        "Type shell to stay connected with a prompt, until you type quit or are idle for 5 \
         minutes.\n",
    );
    text
}

fn render_leader(ctx: &Ctx) -> TextResponse {
    let view = ctx.shared.view.load();
    match &view.leader {
        Some(hint) => Ok(format!("n{} {} term={}\n", hint.id, hint.addr, hint.term)),
        None => Err(format!("UNAVAILABLE no leader is known in term {}", view.term)),
    }
}

fn render_config(ctx: &Ctx) -> String {
    let info = &ctx.shared.info;
    let mut lines = vec![
        ("node", ctx.config.node.to_string()),
        ("dir", ctx.config.dir.to_string()),
        ("listen", ctx.config.listen.clone()),
        ("data", info.data.clone()),
        ("connections_max", ctx.config.connections_max.to_string()),
    ];
    lines.extend(info.config.iter().map(|(key, value)| (key.as_str(), value.clone())));
    pairs(&lines)
}

fn role_name(look: &Look) -> &'static str {
    match look.raft.role {
        _ if look.raft.healing.is_some() => "healing",
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::PreCandidate | Role::Candidate => "candidate",
    }
}

fn format_or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

fn render_status(ctx: &Ctx, look: &Look) -> String {
    let (raft, cluster) = (&look.raft, &look.cluster);
    let view = ctx.shared.view.load();
    let (counts, waits) = (look.machine.counts(), look.machine.wait_counts(None));
    // A follower is in contact only with its leader, so it cannot tell which nodes are down.
    let alive =
        cluster.from_leader.then(|| cluster.nodes.iter().filter(|node| node.is_alive).count());
    let uptime_s = (ctx.shared.wall)().since(ctx.shared.info.started) / 1000;
    let health = http::health(&ctx.shared).map_or_else(|reason| reason, |()| "ok".into());
    local_view_header(look)
        + &pairs(&[
            ("node", cluster.node.to_string()),
            ("version", ctx.shared.info.version.clone()),
            ("cluster", cluster.cluster_id.to_string()),
            ("role", role_name(look).into()),
            ("term", raft.term.to_string()),
            ("leader", format_or_dash(cluster.leader)),
            ("ready", http::readiness(&ctx.shared).is_ok().to_string()),
            ("stopping", view.stopping.to_string()),
            ("health", health),
            ("nodes", cluster.nodes.len().to_string()),
            ("nodes_alive", format_or_dash(alive)),
            ("commit_index", raft.commit_index.to_string()),
            ("applied_index", look.machine.applied_index().to_string()),
            ("last_index", raft.last_index.to_string()),
            ("snapshot_index", raft.snapshot_index.to_string()),
            ("memory_snapshot_index", ctx.newest_snapshot_index().to_string()),
            ("jobs_pending", counts.pending.to_string()),
            ("jobs_held", counts.held.to_string()),
            ("jobs_running", counts.running.to_string()),
            ("jobs_completed", counts.completed.to_string()),
            ("jobs_failed", counts.failed.to_string()),
            ("jobs_cancelled", counts.cancelled.to_string()),
            ("workers_live", counts.workers_live.to_string()),
            ("connections", ctx.metrics().connections_open.value().to_string()),
            ("uptime_s", uptime_s.to_string()),
            ("jobs_waiting", waits.waiting.to_string()),
            ("jobs_sleeping", waits.sleeping.to_string()),
        ])
}

fn render_nodes(look: &Look) -> String {
    let cluster = &look.cluster;
    let mut table = Table::new(&[
        "ID", "ADDR", "ROLE", "ALIVE", "MATCH", "LAG", "APPLIED", "CONTACT", "DIGEST",
    ]);
    let last = look.raft.last_index;
    for node in &cluster.nodes {
        let mark = if cluster.leader == Some(node.id) { "*" } else { "" };
        let is_known = cluster.from_leader || node.id == cluster.node;
        let number = |value: Index| if is_known { value.to_string() } else { "-".into() };
        table.row(vec![
            format!("{}{mark}", node.id),
            node.addr.clone(),
            node.role.clone(),
            match (node.is_alive, cluster.from_leader) {
                (true, _) => "yes".into(),
                (false, true) => "no".into(),
                (false, false) => "-".into(),
            },
            number(node.match_index),
            number(Index(last.0.saturating_sub(node.match_index.0))),
            number(node.applied_index),
            format_last_contact(look, node),
            format_digest(node),
        ]);
    }
    local_view_header(look) + &table.render()
}

fn format_last_contact(look: &Look, node: &NodeStatus) -> String {
    if node.id == look.cluster.node {
        return "self".into();
    }
    let peer = look.raft.peers.iter().find(|peer| peer.id == node.id);
    match peer.and_then(|peer| peer.ticks_since_heard) {
        Some(ticks) => format!("{}ms", ticks.saturating_mul(TICK_MS)),
        None => "-".into(),
    }
}

/// The first digits are enough for comparing by eye.
fn format_digest(node: &NodeStatus) -> String {
    let digits: String = node.digest.chars().take(8).collect();
    if digits.is_empty() { "-".into() } else { format!("{digits}@{}", node.digest_index) }
}

fn render_raft(ctx: &Ctx, look: &Look) -> String {
    let raft = &look.raft;
    let metrics = ctx.metrics();
    let mut text = local_view_header(look)
        + &pairs(&[
            ("role", role_name(look).into()),
            ("term", raft.term.to_string()),
            ("voted_for", format_or_dash(raft.vote)),
            ("leader", format_or_dash(raft.leader)),
            ("commit_index", raft.commit_index.to_string()),
            ("applied_index", raft.applied_index.to_string()),
            ("durable_index", raft.durable_index.to_string()),
            ("last_index", raft.last_index.to_string()),
            ("first_index", raft.first_index.to_string()),
            ("memory_first_index", raft.window_first_index.to_string()),
            ("memory_entries", raft.window_entries.to_string()),
            ("memory_bytes", raft.window_bytes.to_string()),
            ("disk_bytes", metrics.log_disk_bytes.value().to_string()),
            ("snapshot_index", raft.snapshot_index.to_string()),
            ("memory_snapshot_index", ctx.newest_snapshot_index().to_string()),
            ("snapshot_bytes", metrics.snapshot_bytes.value().to_string()),
            ("snapshots_sent", metrics.snapshots_sent.value().to_string()),
            ("snapshots_received", metrics.snapshots_received.value().to_string()),
            ("uncommitted_entries", raft.uncommitted_entries.to_string()),
            ("uncommitted_bytes", raft.uncommitted_bytes.to_string()),
            ("transferring_to", format_or_dash(raft.transferring)),
            ("waiting", look.waiting.to_string()),
            ("refused_messages", raft.refused_messages.to_string()),
            ("longest_turn_us", metrics.turns.micros_max().to_string()),
            ("longest_turn_cpu_us", metrics.turn_cpu_micros_max.value().to_string()),
            ("longest_sync_us", metrics.syncs.micros_max().to_string()),
        ]);
    if raft.role == Role::Leader {
        let mut table = Table::new(&["PEER", "STATE", "MATCH", "NEXT", "ALIVE"]);
        for peer in &raft.peers {
            table.row(vec![
                peer.id.to_string(),
                if peer.is_healing {
                    format!("{:?}, healing", peer.state).to_lowercase()
                } else {
                    format!("{:?}", peer.state).to_lowercase()
                },
                peer.match_index.to_string(),
                peer.next_index.to_string(),
                if peer.is_alive { "yes".into() } else { "no".into() },
            ]);
        }
        text.push_str(&table.render());
    }
    text
}

/// Formats an age by the log's clock.
fn format_age(look: &Look, at: Millis) -> String {
    let seconds = look.log_now.since(at) / 1000;
    match seconds {
        0..=119 => format!("{seconds}s"),
        120..=7199 => format!("{}m", seconds / 60),
        7200..=172_799 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

fn render_jobs(look: &Look, filter: &Filter) -> String {
    let (page, more) = look.machine.list(filter);
    let mut headings = vec!["ID", "QUEUE", "STATUS", "ATT", "WORKER", "EXIT", "AGE"];
    headings.extend(filter.wait.is_some().then_some("WAITING_FOR"));
    let mut table = Table::new(&headings);
    for job in &page {
        let mut cells = vec![
            job.id.to_string(),
            job.queue.to_string(),
            job.status.as_str().into(),
            job.attempt.to_string(),
            format_or_dash(job.worker.as_ref()),
            format_or_dash(job.exit_code),
            format_age(look, job.created_ms),
        ];
        let stored = look.machine.job(job.id).filter(|_| filter.wait.is_some());
        cells.extend(stored.and_then(|it| Some(it.awaited_signal_or_sleep()?.0.into())));
        table.row(cells);
    }
    let rest = if more {
        "# there are more jobs; use limit=N, or run: raftq list --after ID\n"
    } else {
        ""
    };
    local_view_header(look) + &table.render() + rest
}

/// Options that are shown for every job, in this order. Other options follow if they differ from
/// their defaults.
const OPTIONS_ALWAYS_SHOWN: [&str; 6] =
    ["priority", "tags", "unique", "ttl_ms", "timeout_ms", "retries"];

fn render_job(look: &Look, reader: &Pass, id: JobId) -> TextResponse {
    let Some(kept) = look.machine.job(id) else { return Err(job_not_found_message(look, id)) };
    let mut job = kept.view_here(true);
    hide_values_from(reader, &mut job.options);
    let body = match kept.kind {
        Kind::Command => ("command", plain(&kept.preview(usize::MAX), COMMAND_CHARS_MAX)),
        Kind::Payload => ("payload_bytes", kept.body.len().to_string()),
    };
    let options = job.options.as_deref().unwrap_or(Options::NONE);
    let mut lines = vec![
        ("id", job.id.to_string()),
        ("queue", job.queue.to_string()),
        ("status", job.status.as_str().into()),
        ("priority", options.priority.to_string()),
        (
            "tags",
            format_or_dash((!options.tags.is_empty()).then(|| options.tags.to_comma_separated())),
        ),
        ("unique", format_or_dash(options.unique.as_ref())),
        ("held_ms", format_or_dash(job.held_ms)),
        ("ttl_ms", format_or_dash(options.ttl_ms)),
        ("timeout_ms", format_or_dash(options.timeout_ms)),
        ("retries", options.retries.to_string()),
        ("attempt", job.attempt.to_string()),
        ("worker", format_or_dash(job.worker.as_ref())),
        ("fence", format_or_dash(job.fence)),
        ("progress", format_or_dash(job.progress.as_ref().map(Progress::in_words))),
        ("exit_code", format_or_dash(job.exit_code)),
        ("error", format_or_dash(job.error.as_ref())),
        ("created_ms", job.created_ms.to_string()),
        ("started_ms", format_or_dash(job.started_ms)),
        ("finished_ms", format_or_dash(job.finished_ms)),
        body,
        (
            "output_bytes",
            kept.kept_output().map_or(job.output.len(), |it| it.bytes.len()).to_string(),
        ),
        ("output_cut", job.output_cut.to_string()),
    ];
    let others = options
        .rows()
        .filter(|(name, differs, _)| *differs && !OPTIONS_ALWAYS_SHOWN.contains(name));
    lines.extend(others.map(|(name, _, value)| (name, value.to_string())));
    lines.extend(kept.owner().map(|owner| ("owner", owner.to_string())));
    if let Some((name, kind)) = kept.awaited_signal_or_sleep() {
        lines.push((if kind == WaitKind::Sleep { "sleeping" } else { "waiting_for" }, name.into()));
    }
    let mut text = local_view_header(look) + &pairs(&lines);
    text.push_str(&format_attempts(&job));
    text.push_str(&format_output(&job));
    Ok(text)
}

/// Formats the job's earlier attempts, if any.
fn format_attempts(job: &JobView) -> String {
    if job.past.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["ATTEMPT", "WORKER", "STARTED_MS", "ENDED_MS", "EXIT", "ERROR"]);
    for past in &job.past {
        table.row(vec![
            past.attempt.to_string(),
            format_or_dash(past.worker.as_ref()),
            past.started_ms.to_string(),
            past.ended_ms.to_string(),
            format_or_dash(past.exit_code),
            past.error.clone(),
        ]);
    }
    table.render()
}

/// Failed jobs scanned per page.
const DEAD_PAGE_MAX: u32 = 10_000;

/// Lists the most recently failed jobs. Jobs are ordered by id, not by failure time, so all of them
/// are scanned.
fn render_dead_jobs(look: &Look, limit: usize) -> String {
    let mut newest: BTreeMap<(Millis, JobId), JobView> = BTreeMap::new();
    let mut after = None;
    loop {
        let status = Some(Status::Failed);
        let filter = Filter { status, after, limit: DEAD_PAGE_MAX, ..Filter::default() };
        let (page, more) = look.machine.list(&filter);
        after = page.last().map(|job| job.id);
        for job in page {
            newest.insert((job.finished_ms.unwrap_or_default(), job.id), job);
            if newest.len() > limit {
                newest.pop_first();
            }
        }
        if !more || after.is_none() {
            break;
        }
    }
    let mut table = Table::new(&["ID", "QUEUE", "ATT", "EXIT", "FAILED", "ERROR"]);
    for ((failed, _), job) in newest.iter().rev() {
        table.row(vec![
            job.id.to_string(),
            job.queue.to_string(),
            job.attempt.to_string(),
            format_or_dash(job.exit_code),
            format_age(look, *failed),
            format_or_dash(job.error.as_ref()),
        ]);
    }
    let total = look.machine.counts().failed;
    let shown = u64::try_from(newest.len()).unwrap_or(u64::MAX);
    let rest = if total > shown {
        format!("# {total} in all; see: raftq dead list\n")
    } else {
        String::new()
    };
    local_view_header(look) + &table.render() + &rest
}

/// Prefixes each output line with a bar, so that it cannot be mistaken for a protocol line.
fn format_output(job: &JobView) -> String {
    let shown: String =
        readable(&job.output, Colours::Dropped).chars().take(OUTPUT_CHARS_MAX).collect();
    shown.lines().map(|line| format!("| {}\n", plain(line, OUTPUT_CHARS_MAX))).collect()
}

fn render_workers(look: &Look, limit: usize) -> String {
    let mut table =
        Table::new(&["WORKER", "STATE", "RUNNING", "SLOTS", "SERVES", "TAGS", "REGISTERED"]);
    for worker in look.machine.workers().take(limit) {
        let serves = match &worker.serves {
            Serves::Commands => look.machine.worker_job_filter(&worker.id).to_string(),
            Serves::Payloads(queues) => {
                let names: Vec<&str> = queues.iter().map(QueueName::as_str).collect();
                names.join(",")
            }
        };
        table.row(vec![
            worker.id.to_string(),
            worker.intake.beside(worker.state.as_str()),
            look.machine.occupied_slots(worker).to_string(),
            worker.slots.to_string(),
            serves,
            format_or_dash((!worker.tags.is_empty()).then(|| worker.tags.to_comma_separated())),
            format_age(look, worker.registered_ms),
        ]);
    }
    let total = look.machine.counts().workers;
    let shown = u64::try_from(limit).unwrap_or(u64::MAX);
    let rest = if total > shown { format!("# {total} in all\n") } else { String::new() };
    local_view_header(look) + &table.render() + &rest
}

fn render_queues(look: &Look, limit: usize) -> String {
    let mut table = Table::new(&[
        "QUEUE",
        "PENDING",
        "COMMANDS",
        "PAYLOADS",
        "HELD",
        "RUNNING",
        "COMPLETED",
        "FAILED",
        "CANCELLED",
        "RULES",
    ]);
    let machine: &Machine = &look.machine;
    for (name, queue) in machine.queues().take(limit) {
        let counts = &queue.counts;
        let numbers = [
            counts.pending(),
            counts.pending_commands,
            counts.pending_payloads,
            counts.held,
            counts.running,
            counts.completed,
            counts.failed,
            counts.cancelled,
        ];
        let mut cells = vec![name.to_string()];
        cells.extend(numbers.iter().map(ToString::to_string));
        let per_group = queue.rules.as_ref().map(|rules| rules.per_group).unwrap_or_default();
        cells.push(per_group.appended_to(queue_view(name, queue).rules_in_words()));
        table.row(cells);
    }
    local_view_header(look) + &table.render()
}

fn render_crons(look: &Look, limit: usize) -> String {
    let mut table =
        Table::new(&["CRON", "SPEC", "ZONE", "QUEUE", "NEXT_MS", "LAST_MS", "FIRED", "NOTE"]);
    let ms = |at: Option<Millis>| format_or_dash(at.map(|at| at.to_string()));
    let crons = look.machine.crons();
    for cron in crons.after(None).take(limit) {
        let view = look.machine.cron_view(cron, false);
        table.row(vec![
            view.name.to_string(),
            view.spec.replace(' ', "_"),
            view.tz.clone(),
            view.queue.to_string(),
            ms(view.next_ms),
            ms(view.last_slot_ms),
            view.fired.to_string(),
            view.note(|at| at.to_string()),
        ]);
    }
    let rest =
        if crons.len() > limit { format!("# {} in all\n", crons.len()) } else { String::new() };
    local_view_header(look) + &table.render() + &rest
}

async fn render_log(ctx: &Arc<Ctx>, from: Option<Index>, limit: usize) -> TextResponse {
    let count = u32::try_from(limit).unwrap_or(u32::MAX);
    let from = match from {
        Some(from) => from,
        None => {
            let last = fetch_local_replica_state(ctx).await?.raft.last_index;
            Index((last.0 + 1).saturating_sub(u64::from(count)).max(1))
        }
    };
    let arrived = (ctx.shared.clock)();
    let request = Request::ListLog { from, limit: count };
    match call_raft_thread(ctx, |reply| Ask::Request { request, reply, arrived }).await? {
        Answer::Reply(Reply::Log(lines)) => Ok(render_log_table(&lines)),
        Answer::Reply(Reply::Refused(refusal)) => Err(format_rejection(&refusal)),
        Answer::Reply(_) | Answer::Changes(_) | Answer::Image { .. } | Answer::Look(_) => {
            Err("INTERNAL expected log entries".into())
        }
    }
}

fn render_log_table(lines: &[LogLine]) -> String {
    let mut table = Table::new(&["INDEX", "TERM", "KIND", "BYTES", "TIME_MS", "SUMMARY"]);
    for line in lines {
        table.row(vec![
            line.index.to_string(),
            line.term.to_string(),
            line.kind.clone(),
            line.bytes.to_string(),
            line.now_ms.to_string(),
            line.summary.clone(),
        ]);
    }
    table.render()
}
