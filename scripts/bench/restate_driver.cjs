// The handlers, load and report of restate.sh, which starts each measurement in its own namespaces.
'use strict';

const { execFileSync, spawn } = require('node:child_process');
const { randomUUID } = require('node:crypto');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const http2 = require('node:http2');
const os = require('node:os');
const { setTimeout: sleep } = require('node:timers/promises');

// Restate contacts the internet when it starts.
if (Object.keys(os.networkInterfaces()).some((name) => name !== 'lo')) {
  throw new Error('the network is not isolated: run restate.sh');
}

const { RAFTQ, RAFTQ_PACKAGE, RESTATE_PACKAGES } = process.env;
const RESTATE = `${RESTATE_PACKAGES}/restate-server-linux-${process.arch}/bin/restate-server`;
const SECS = Number(process.env.SECS);
const LEVELS = process.env.LEVELS.split(',').map(Number);
const KILLS = Number(process.env.KILLS);
const FAILOVER_RATE = Number(process.env.RATE);
const BASE_PORT = Number(process.env.BASE_PORT);

const HOST = '127.0.0.1';
const ARGUMENT = { text: 'x'.repeat(100) };
const BODY = JSON.stringify(ARGUMENT);
const STEPS = 10;
const CHILDREN = Array.from({ length: 10 }, (_, i) => i);
const RESULTS = { empty: 0, steps: (STEPS * (STEPS - 1)) / 2, parent: CHILDREN.join() };
const FAILOVER_SECS_MAX = 15;
const WAIT_MS = 60_000;
const TICK_MS = 10; // The unit of /proc/PID/stat.

// --- The work, which is the same for both systems ---

async function tenSteps(step) {
  let sum = 0;
  for (let i = 0; i < STEPS; i++) sum += await step(`step-${i}`, async () => i);
  return sum;
}

function raftqApp(addrs) {
  const app = new (require(RAFTQ_PACKAGE).App)({ addrs });
  const options = { queue: 'jobs' };
  const tasks = {
    empty: app.task('empty', options, async () => 0),
    steps: app.task('steps', options, (_, job) => tenSteps((name, f) => job.step(name, f))),
    child: app.task('child', options, async (i) => i),
    parent: app.task('parent', options, async (_, job) => {
      const children = CHILDREN.map((i) => tasks.child.with(i));
      return (await job.callAll('children', children, { timeout: '1h' })).join();
    }),
  };
  return { app, tasks };
}

function serveRestate(port) {
  const sdk = require(`${RESTATE_PACKAGES}/restate-sdk`);
  const handlers = {
    empty: async () => 0,
    steps: (context) => tenSteps((name, f) => context.run(name, f)),
    child: async (_, i) => i,
    parent: async (context) => {
      const client = context.serviceClient({ name: 'jobs' });
      return (await sdk.RestatePromise.all(CHILDREN.map((i) => client.child(i)))).join();
    },
  };
  const services = [sdk.service({ name: 'jobs', handlers })];
  const handler = sdk.createEndpointHandler({ services });
  http2.createServer({ maxSessionMemory: 256 }, handler).listen(Number(port), HOST);
}

// --- Tools ---

const agent = new http.Agent({ keepAlive: true, maxFreeSockets: 1024, timeout: WAIT_MS });

function request(port, path, body, headers) {
  return new Promise((resolve, reject) => {
    const options = { host: HOST, port, path, agent };
    if (body !== undefined) {
      options.method = 'POST';
      options.headers = { 'content-type': 'application/json', ...headers };
    }
    const sent = http.request(options, (response) => {
      let text = '';
      response.on('data', (data) => (text += data)).on('error', reject).on('end', () => {
        if (response.statusCode < 300) resolve(text);
        else reject(new Error(`${path}: ${response.statusCode} ${text.slice(0, 200)}`));
      });
    });
    sent.on('error', reject).on('timeout', () => sent.destroy(new Error('no response'))).end(body);
  });
}

/** Repeats `attempt` until it neither throws nor returns false. */
async function until(what, attempt, pauseMs = 200) {
  const deadline = performance.now() + WAIT_MS;
  for (let reason = ''; ; await sleep(pauseMs)) {
    try {
      const value = await attempt();
      if (value !== false) return value;
    } catch (error) {
      reason = `: ${error.message}`;
    }
    if (performance.now() > deadline) throw new Error(`timed out waiting for ${what}${reason}`);
  }
}

function launch(name, program, args) {
  const log = fs.openSync(`${name}.log`, 'a');
  const child = spawn(program, args, { stdio: ['ignore', log, log] });
  child.on('exit', (code, signal) => {
    if (!child.killed) fail(new Error(`${name} ended with ${signal ?? code}`));
  });
  return child;
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);
const quantile = (numbers, q) => numbers.toSorted((a, b) => a - b)[Math.floor(numbers.length * q)];

function inTurn(items) {
  let turn = 0;
  return () => items[turn++ % items.length];
}

function cpuMs(processes) {
  return TICK_MS * sum(processes.flatMap(({ pid }) =>
    fs.readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ')[1]
      .split(' ').slice(11, 13).map(Number)));
}

/** The mean of a field of /proc/PID/status, in MiB. */
function memory(processes, field) {
  const of = ({ pid }) =>
    Number(fs.readFileSync(`/proc/${pid}/status`, 'utf8').match(`${field}:\\s+(\\d+)`)[1]);
  return sum(processes.map(of)) / processes.length / 1024;
}

// --- The two systems. A submit is delayed by an hour, so that neither system runs its job. ---

function raftq(ids) {
  const port = (id) => BASE_PORT + id;
  const addrs = ids.map((id) => `${HOST}:${port(id)}`).join();
  const peers = ids.map((id) => `${id}=${HOST}:${port(id)}`).join();
  const { app, tasks } = raftqApp(addrs);
  const nextPort = inTurn(ids.map(port));
  const bare = JSON.stringify({ queue: 'jobs', payload: ARGUMENT, in: '1h' });
  const ask = (...args) => execFileSync(RAFTQ, ['--addrs', addrs, ...args], { stdio: 'pipe' });
  return {
    startNode: (id) => launch(`node${id}`, RAFTQ, ['node', '--id', id, '--peers', peers,
      '--listen', `${HOST}:${port(id)}`, '--data', `data${id}`, '--trust-socket-owner']),
    async ready() {
      for (const id of ids) await until(`node ${id}`, () => request(port(id), '/readyz'));
      await until('a healthy cluster', () => ask('cluster', 'status'));
    },
    startHandler: () => launch('handler', process.execPath, [__filename, 'raftq-handler', addrs]),
    call: async (name) => (await tasks[name].submit(ARGUMENT)).result(),
    submit: () => tasks.empty.submit(ARGUMENT, { delay: '1h' }),
    submitBare: () => request(nextPort(), '/api/v1/jobs', bare),
    submitOnce: (id) => tasks.empty.submit(ARGUMENT, { delay: '1h', id }),
    stored: async () => (await app.queue('jobs').counts()).pending,
    leader: async () => ({ id: Number(ask('cluster', 'leader')) }),
  };
}

function restate(ids, partitions) {
  const [fabric, admin, ingress] = [10, 20, 30].map((offset) => (id) => BASE_PORT + offset + id);
  const handlerPort = BASE_PORT + 40;
  const copies = Math.min(ids.length, 2);
  const nextPort = inTurn(ids.map(ingress));
  const down = new Set();
  const send = (port, headers) => request(port, '/restate/send/jobs/empty?delay=1h', BODY, headers);

  // The memory sizes are those that Restate's page on memory gives for a small deployment.
  const config = (id) => `
    node-name = "node${id}"
    force-node-id = ${id}
    base-dir = ${JSON.stringify(`${process.cwd()}/data`)}
    auto-provision = ${id === 1}
    default-replication = ${copies}
    default-num-partitions = ${partitions}
    disable-telemetry = true
    log-filter = "warn"
    log-format = "compact"
    log-disable-ansi-codes = true
    listen-mode = "tcp"
    bind-ip = "${HOST}"
    advertised-host = "${HOST}"
    bind-port = ${fabric(id)}
    rocksdb-total-memory-size = "1 GiB"
    metadata-client.addresses = ${JSON.stringify(ids.map((n) => `http://${HOST}:${fabric(n)}`))}
    admin.bind-port = ${admin(id)}
    admin.query-engine.memory-size = "256 MiB"
    ingress.bind-port = ${ingress(id)}
    bifrost.record-cache-memory-size = "128 MiB"
    log-server.rocksdb-disable-wal-fsync = false
  `;

  async function gauges(id) {
    const text = await request(fabric(id), '/metrics');
    const of = (name) =>
      Number(text.match(new RegExp(`^restate_${name}\\{.*\\} (\\S+)`, 'm'))?.[1] ?? 0);
    return {
      id,
      leads: of('num_active_partition_leaders'),
      runs: of('num_active_partitions'),
      isMember: of('metadata_server_replicated_leader_id') > 0,
    };
  }

  /** The copies of partitions and of the log, from the call behind `restatectl config get`. */
  async function replication() {
    const session = http2.connect(`http://${HOST}:${fabric(1)}`).on('error', () => {});
    try {
      const stream = session.request({
        ':method': 'POST',
        ':path': '/restate.cluster_ctrl.ClusterCtrlSvc/GetClusterConfiguration',
        'content-type': 'application/grpc',
      }).end(Buffer.alloc(5));
      const text = Buffer.concat(await stream.toArray()).toString('latin1');
      return [...text.matchAll(/\{node: (\d+)\}/g)].map((match) => Number(match[1]));
    } finally {
      session.destroy();
    }
  }

  return {
    startNode(id) {
      down.delete(ingress(id));
      fs.writeFileSync(`node${id}.toml`, config(id));
      return launch(`node${id}`, RESTATE, ['--no-logo', '--config-file', `node${id}.toml`]);
    },
    async ready() {
      for (const id of ids) {
        await until(`node ${id}`, () => request(ingress(id), '/restate/health'));
      }
      // Leaders move for a while after a node has joined.
      const seen = [];
      await until('the partitions to settle', async () => {
        const nodes = await Promise.all(ids.map(gauges));
        seen.unshift(JSON.stringify(nodes));
        return nodes.every((node) => node.isMember && node.runs > 0) &&
          sum(nodes.map((node) => node.leads)) === partitions &&
          sum(nodes.map((node) => node.runs)) === partitions * copies &&
          seen[0] === seen[1] && seen[0] === seen[2];
      }, 500);
      await until(`${copies} copies of the log`, async () =>
        (await replication()).join() === `${copies},${copies}`);
    },
    async startHandler() {
      const child =
        launch('handler', process.execPath, [__filename, 'restate-handler', handlerPort]);
      const deployment = JSON.stringify({ uri: `http://${HOST}:${handlerPort}` });
      await until('the registration', () => request(admin(1), '/deployments', deployment));
      for (const id of ids) {
        await until('the service', () => request(ingress(id), '/restate/call/jobs/empty', BODY));
      }
      return child;
    },
    call: async (name) => JSON.parse(await request(nextPort(), `/restate/call/jobs/${name}`, BODY)),
    submit: () => send(nextPort()),
    /** Like a load balancer, it avoids a node after the first broken connection. */
    async submitOnce(key) {
      let port = nextPort();
      if (down.has(port)) port = nextPort();
      try {
        await send(port, { 'idempotency-key': key });
      } catch (error) {
        if (error.code === 'ECONNREFUSED') down.add(port);
        throw error;
      }
    },
    async stored() {
      const id = ids.find((n) => !down.has(ingress(n)));
      const query = "select count(*) as n from sys_invocation_status where status = 'scheduled'";
      const text = await request(admin(id), '/query', JSON.stringify({ query }),
        { accept: 'application/json' });
      return JSON.parse(text).rows[0].n;
    },
    async leader() {
      const [most] = (await Promise.all(ids.map(gauges))).sort((a, b) => b.leads - a.leads);
      return { id: most.id, share: `${most.leads} of ${partitions}` };
    },
  };
}

// --- Measuring ---

/** Keeps `inFlight` operations going for `secs`, and counts until the last one has ended. */
async function load(inFlight, secs, operation) {
  const latencies = [];
  const started = performance.now();
  await Promise.all(Array.from({ length: inFlight }, async () => {
    do {
      const before = performance.now();
      await operation();
      latencies.push(performance.now() - before);
    } while (performance.now() - started < secs * 1000);
  }));
  const count = latencies.length;
  const rate = (count * 1000) / (performance.now() - started);
  return { inFlight, count, rate, p50: quantile(latencies, 0.5), p99: quantile(latencies, 0.99) };
}

/** Submits at a fixed rate until a second after the recovery, and kills `node` after a second. */
async function failover(system, node) {
  const acks = [];
  const submits = [];
  const started = performance.now();
  const killAt = started + 1000;
  let killed;
  let stopAt = killAt + FAILOVER_SECS_MAX * 1000;
  while (performance.now() < stopAt) {
    if (submits.length < ((performance.now() - started) * FAILOVER_RATE) / 1000) {
      const [id, sent] = [randomUUID(), performance.now()];
      submits.push(until('a submit', () => system.submitOnce(id), 5).then(() => {
        acks.push(performance.now());
        return acks.at(-1) > killed ? acks.at(-1) - sent : 0;
      }));
      // The cluster has recovered once it has acknowledged the second of submits after the kill.
      if (submits.length === FAILOVER_RATE * 2) {
        void Promise.all(submits).then(() => (stopAt = Math.min(stopAt, performance.now() + 1000)));
      }
    } else {
      await sleep(1);
    }
    if (killed === undefined && performance.now() >= killAt) {
      node.kill('SIGKILL');
      killed = performance.now();
    }
  }
  const waits = await Promise.all(submits);
  const gaps = acks.map((at, i) => (at > killed ? at - (acks[i - 1] ?? killed) : 0));
  return { count: submits.length, gap: Math.max(...gaps), slowest: Math.max(...waits) };
}

async function measure(name, size, partitions) {
  setTimeout(() => fail(new Error('out of time')), 180_000 + SECS * 30_000 + KILLS * 60_000);
  const ids = Array.from({ length: Number(size) }, (_, i) => i + 1);
  const system = { raftq, restate }[name](ids, Number(partitions));
  const nodes = ids.map(system.startNode);
  await system.ready();
  const handler = await system.startHandler();
  const result = { name, size, partitions };

  const job = (kind) => async () => {
    const value = await system.call(kind);
    if (value !== RESULTS[kind]) throw new Error(`${kind} returned ${value}`);
  };
  await job('empty')();

  await sleep(SECS * 500);
  const idleFrom = cpuMs(nodes);
  await sleep(SECS * 1000);
  result.idle = {
    cpu: (cpuMs(nodes) - idleFrom) / (SECS * 10) / nodes.length,
    rss: memory(nodes, 'VmRSS'),
    anon: memory(nodes, 'RssAnon'),
  };

  let jobs = 0;
  async function measureJobs(kind) {
    jobs += (await load(LEVELS.at(LEVELS.length >> 1), SECS * 0.75, job(kind))).count; // Warm-up.
    result[kind] = [];
    for (const level of LEVELS) {
      const cpu = () => [nodes, [handler], [process]].map(cpuMs);
      const before = cpu();
      const cell = await load(level, SECS, job(kind));
      result[kind].push({ ...cell, cpu: cpu().map((ms, i) => (ms - before[i]) / cell.count) });
      jobs += cell.count;
    }
  }
  await measureJobs('empty');
  await measureJobs('steps');
  result.wait = await load(1, SECS, job('empty'));
  result.loaded = {
    jobs: jobs + result.wait.count,
    rss: memory(nodes, 'VmRSS'),
    anon: memory(nodes, 'RssAnon'),
    handler: memory([handler], 'VmRSS'),
  };

  await measureJobs('parent');

  result.one = await load(1, SECS, system.submit);
  result.many = await load(64, SECS, system.submit);
  let acknowledged = result.one.count + result.many.count;
  result.bare = result.many;
  if (system.submitBare) {
    result.bare = await load(64, SECS, system.submitBare);
    acknowledged += result.bare.count;
  }

  result.kills = [];
  for (let kill = 1; kill <= KILLS && nodes.length > 1; kill++) {
    await sleep(SECS * 500); // Followers catch up.
    const { id, share } = await system.leader();
    const node = nodes[id - 1];
    const [outcome] = await Promise.all([failover(system, node), once(node, 'exit')]);
    result.kills.push({ ...outcome, share });
    acknowledged += outcome.count;
    if (kill < KILLS) {
      nodes[id - 1] = system.startNode(id);
      await system.ready();
    }
  }

  const stored = await until('the count of stored jobs', system.stored);
  if (stored !== acknowledged) throw new Error(`${acknowledged} acknowledged, ${stored} stored`);
  result.stored = stored;
  fs.appendFileSync('../results', `${JSON.stringify(result)}\n`);
  await Promise.all([handler, ...nodes].map((child) =>
    child.kill('SIGKILL') && once(child, 'exit')));
  process.exit(0);
}

// --- The table ---

function report(results, loadBefore) {
  const columns =
    fs.readFileSync(results, 'utf8').trim().split('\n').map((line) => JSON.parse(line));
  const n = (x) => x.toLocaleString('en-US',
    x >= 100 ? { maximumFractionDigits: 0 } : { maximumSignificantDigits: x >= 10 ? 3 : 2 });
  const list = (...numbers) => numbers.map(n).join(' / ');
  const best = (cells) => cells.reduce((a, b) => (b.rate > a.rate ? b : a));
  const rates = (letter, kind, what) => [
    [`(${letter}) ${what}/s, best (in flight)`,
      (c) => `**${n(best(c[kind]).rate)}** (${best(c[kind]).inFlight})`],
    [`(${letter}) the same with ${LEVELS.join(' / ')} in flight`,
      (c) => list(...c[kind].map((cell) => cell.rate))],
  ];
  const kills = (show) => (c) => c.kills.map(show).join('; ') || '-';
  const rows = [
    ['(a) submits/s, one at a time', (c) => n(c.one.rate)],
    ['(a) submits/s, 64 in flight', (c) => n(c.many.rate)],
    ['(a) the same with one HTTP request each', (c) => n(c.bare.rate)],
    ...rates('b', 'empty', 'empty jobs'),
    ...rates('c', 'steps', 'jobs of ten steps'),
    ['(d) submit and wait, ms: p50 / p99', (c) => list(c.wait.p50, c.wait.p99)],
    ['(e) idle MiB per node: resident / anonymous', (c) => list(c.idle.rss, c.idle.anon)],
    ['(e) the same after (b) to (d)', (c) => list(c.loaded.rss, c.loaded.anon)],
    ['(e) jobs done by then', (c) => n(c.loaded.jobs)],
    ['(e) resident MiB of the handler by then', (c) => n(c.loaded.handler)],
    ['(e) idle CPU per node, % of a core', (c) => n(c.idle.cpu)],
    ['(e) CPU ms per empty job: all nodes / handler / client', (c) => list(...best(c.empty).cpu)],
    ['(e) CPU ms per job of ten steps', (c) => list(...best(c.steps).cpu)],
    ['(f) longest time without any acknowledgement, ms', kills((kill) => n(kill.gap))],
    ['(f) longest wait of one submit, ms', kills((kill) => n(kill.slowest))],
    ['(f) partitions that the killed node led', kills((kill) => kill.share ?? 'all')],
    ...rates('g', 'parent', 'parents of ten children'),
    ['(g) CPU ms per parent: all nodes / handler / client', (c) => list(...best(c.parent).cpu)],
    ['submits acknowledged, and counted again at the end', (c) => n(c.stored)],
  ];
  const title = (c) => `${c.name === 'raftq' ? 'raftq' : `Restate, ${c.partitions} partitions`}, ` +
    (c.size === '1' ? '1 node' : `${c.size} nodes`);
  const line = (cells) => console.log(`| ${cells.join(' | ')} |`);
  line(['', ...columns.map(title)]);
  line(['---', ...columns.map(() => '---')]);
  for (const [label, show] of rows) {
    line([label, ...columns.map((c) => (c.failed ? 'failed' : show(c)))]);
  }
  const version = (program) => String(execFileSync(program, ['--version'])).split('\n')[0];
  console.log(`
${version(RAFTQ)}; ${version(RESTATE)}; Node.js ${process.versions.node}; \
${os.availableParallelism()} cores, which nodes, handler and client share; \
load average ${loadBefore} before the run; one run of ${SECS} s per figure.
Both sync their log before they acknowledge, on two of three nodes. Each has one handler process.
raftq's client is its package, which merges concurrent requests.
Restate's is node:http with keep-alive.
The jobs of (a) and (f) are delayed, so they do not run. (f) sends ${FAILOVER_RATE} submits/s.
Restate's other partitions keep acknowledging, so the longest wait is the figure to compare.`);
}

const [role, ...args] = process.argv.slice(2);
const roles = {
  'raftq-handler': (addrs) => raftqApp(addrs).app.work({ slots: Math.max(...LEVELS) }),
  'restate-handler': serveRestate,
  measure,
  report,
};
process.on('unhandledRejection', fail);
void roles[role](...args);
