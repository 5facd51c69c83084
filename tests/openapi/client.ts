// Submits, waits for, lists and works a job with the types that scripts/check/openapi.sh makes.

import createClient, { type Client } from 'openapi-fetch';

import type { paths } from './api.js';

// The media type selects the JSON form of `GET events`, which can also be a stream.
type Api = Client<paths, 'application/json'>;

function ok<T>({ data, error }: { data?: T; error?: unknown }): T {
  if (data === undefined) throw new Error(JSON.stringify(error));
  return data;
}

function same<T>(actual: T, expected: T): void {
  if (actual !== expected) throw new Error(`expected ${expected}, got ${actual}`);
}

async function submitAndWait(api: Api): Promise<void> {
  const job = ok(await api.POST('/jobs', {
    params: { query: { wait: '30s' } },
    body: { command: ['sh', '-c', 'echo $A; exit 3'], env: { A: 'hello' }, 'ok-codes': [3] },
  }));
  same(job.created, true);
  same(job.status, 'completed');
  same(job.output, 'hello\n');

  const page = ok(await api.GET('/jobs', { params: { query: { status: 'completed', limit: 1 } } }));
  same(page.jobs.map(({ id }) => id).join(), job.id);

  const query = { after: 'oldest', job: job.id };
  const feed = ok(await api.GET('/events', { params: { query } }));
  same(feed.events[0].what, 'submitted');
}

async function work(api: Api): Promise<void> {
  const { id } = ok(await api.POST('/jobs', { body: { queue: 'typescript', payload: 'ping' } }));
  const params = { path: { name: 'typescript' } };
  const { incarnation } = ok(await api.POST('/workers/{name}:register', {
    params, body: { queues: ['typescript'] },
  }));
  const { jobs: [{ fence, payload }] } = ok(await api.POST('/workers/{name}:reserve', {
    params, body: { incarnation, wait: '30s' },
  }));
  same(payload, 'ping');

  const { withdrawn } = ok(await api.POST('/workers/{name}:heartbeat', {
    params, body: { incarnation, jobs: [{ id, fence }] },
  }));
  same(withdrawn.length, 0);

  const report = ok(await api.POST('/workers/{name}:report', {
    params, body: { jobs: [{ id, fence, output: 'pong' }] },
  }));
  same(report.jobs[0].taken, true);

  const done = ok(await api.GET('/jobs/{id}', {
    params: { path: { id }, query: { wait: '30s' } },
  }));
  same(done.status, 'completed');
  same(done.stdout, 'pong');
}

// Both the compiler and the node must reject these requests.
async function makeMistakes(api: Api): Promise<void> {
  // @ts-expect-error: unknown status
  const list = await api.GET('/jobs', { params: { query: { status: 'nonsense' } } });
  same(list.error?.code, 'INVALID_ARGUMENT');
  // @ts-expect-error: the body is required
  const submit = await api.POST('/jobs', {});
  same(submit.error?.code, 'INVALID_ARGUMENT');
}

export async function run(baseUrl: string): Promise<void> {
  const api = createClient<paths, 'application/json'>({ baseUrl });
  await submitAndWait(api);
  await work(api);
  await makeMistakes(api);
  console.log('the TypeScript client submitted, waited, listed and worked a job');
}
