// Only compiled. tsc fails if it accepts a line after `@ts-expect-error`.

import {
  type Aborted, App, type CallingJob, type DurableJob, type Handler, type Job,
  type JobContext, type Schema, type Task, currentJob,
} from 'raftq';

/** An exhaustive switch. */
export function mayRunElsewhere({ why }: Aborted): boolean {
  switch (why) {
    case 'lost':
      return true;
    case 'timeout':
    case 'cancelled':
    case 'shutdown':
      return false;
  }
}

export async function calls(app: App): Promise<unknown[]> {
  const length = app.task('length', (text: string) => Promise.resolve(text.length));
  const double = app.task('double', { group: (n: number) => `g${n}` }, (n) => n * 2);
  const sum = app.task('sum', (numbers: number[]) => numbers.length);
  const pair = app.task('pair', ([a, b]: [number, number]) => a + b);
  const either = app.task('either', (value: string | number) => value);
  const parsed = app.task('parsed', { parse: (value) => String(value) }, (text) => text.length);
  const nothing = app.task('nothing', () => undefined);

  const number: number = await (await length.submit('a', { delay: '1m' })).result();
  const none: null = await (await nothing.submit()).result();
  const chain: Job<number> = await length.with('a').pipe(double).submit();
  const jobs: Job<number>[] = await length.map(['a']).submit();
  length.map(['a']).pipe(sum).pipe(either).pipe(nothing);
  app.all([length.with('a'), parsed.with('a').pipe(double)]).pipe(pair);

  // @ts-expect-error: wrong argument
  await length.submit(1);
  // @ts-expect-error: missing argument
  await length.submit();
  // @ts-expect-error: the task takes no argument
  await nothing.submit(1);
  // @ts-expect-error: wrong item
  length.map([1]);
  // @ts-expect-error: misspelled option
  await length.submit('a', { retrys: 3 });
  // @ts-expect-error: misspelled option
  app.task('a', { retrys: 3 }, () => 1); // eslint-disable-line @typescript-eslint/no-deprecated
  // @ts-expect-error: the result is a number
  const text: string = await (await length.submit('a')).result();
  // @ts-expect-error: a number is not a string
  double.with(1).pipe(length);
  // @ts-expect-error: the result may be a string
  either.with(1).pipe(double);
  // @ts-expect-error: a fan-in passes an array
  length.map(['a']).pipe(double);
  // @ts-expect-error: one result is missing
  app.all([length.with('a')]).pipe(pair);
  return [number, none, chain, jobs, text];
}

/** Generic wrappers. */
export function wrap<A, R>(app: App, handler: Handler<A, R>): [Task<A, R>, Task<A, R>] {
  return [app.task('a', handler), app.task('b', { retries: 1 }, handler)];
}

export async function run<A, R>(task: Task<A, R>, argument: A): Promise<R | null> {
  return (await task.submit(argument)).result();
}

type Json = string | number | boolean | null | Json[] | { [key: string]: Json };

export async function values(app: App, schema: Schema<{ id: number }>): Promise<unknown[]> {
  const post = app.task('post', { discardResult: true }, (url: string) => fetch(url));
  const none: null = await (await post.submit('url')).result();
  const tree = app.task('tree', (json: Json) => json);
  const json: Json = await (await tree.submit([{ a: 1 }])).result();
  await app.task('optional', (it: { id: number; at?: Date }) => it.id).submit({ id: 1 });
  await app.task('throws', () => Promise.reject(new Error('no'))).submit();
  const checked = app.task('checked', { schema }, (order) => order.id);
  const id: number = await (await checked.submit({ id: 1 })).result();
  const declared = app.declare<number, { at: Date }>('declared');
  declared.handle((ms) => ({ at: new Date(ms) }));
  const time: string = (await (await declared.submit(1)).result()).at;

  // @ts-expect-error: wrong result
  declared.handle(() => 1);
  return [none, json, id, time];
}

/** A program can substitute a hand-built context for the current one. */
export function substitute(built: JobContext): ReturnType<typeof currentJob>[] {
  let job = currentJob();
  job ??= built;
  return [job, built];
}

export async function steps(job: DurableJob, tree: Json, loose: unknown): Promise<unknown[]> {
  const row: { at: string } = await job.step('a', () => Promise.resolve({ at: new Date() }));
  const none: null = await job.step('b', () => Promise.resolve());
  const found: number | null = await job.step('c', () => [1].find(Boolean));
  const json: Json = await job.step('d', () => tree);
  await job.step('e', () => loose);
  await job.step('f', () => Promise.reject(new Error('no')));
  const inner: number | undefined = await currentJob<DurableJob>()?.step('g', () => 1);
  const rows = await job.cursor('rows', 0);
  await rows.save(rows.value + 1);
  const page = await job.cursor<string | null>('page', null);
  await page.save('next');
  const since = await job.cursor('since', new Date());
  await since.save(new Date(since.value.trim()));
  const state = await job.cursor('state', { done: false, seen: [1] });
  await state.save({ ...state.value, done: true });

  // @ts-expect-error: a Response cannot be stored
  await job.step('h', () => fetch('url'));
  // @ts-expect-error: a bigint cannot be stored, even if it is optional
  await job.step('i', (): { rows: { id?: bigint }[] } => ({ rows: [] }));
  // @ts-expect-error: a Set cannot be stored
  await job.cursor('j', new Set<string>());
  // @ts-expect-error: the work has already started
  await job.step('k', Promise.resolve(1));
  // @ts-expect-error: the cursor is a number
  await rows.save('1');
  // @ts-expect-error: a Date returns as a string
  const date: Date = await job.step('l', () => new Date());
  return [row, none, found, json, inner, date];
}

/** A program can build a `DurableJob`, and pass it to its own handlers. */
export function handBuilt(
  app: App, base: DurableJob, handler: (n: number, job: DurableJob) => number,
) {
  const job: DurableJob =
    { ...base, sleep: () => Promise.resolve(), waitFor: () => Promise.reject(new Error('no')) };
  app.task('a', handler);
  app.declare<number, number>('b').handle(handler);
  app.cron('c', { schedule: '@daily' }, (it: DurableJob) => it.sleep('a', 1));
  const declared = app.declare<number, number>('d');
  declared.handle((n, inline) => inline.call('a', declared.with(n), { timeout: '1h' }));
  return handler(1, job);
}

export async function children(app: App, job: CallingJob): Promise<unknown[]> {
  const [length, day] = [app.task('length', (text: string) => text.length), { timeout: '1d' }];
  const date = app.declare<void, Date>('date');
  app.task('parent', (text: string, { call }) => call('a', length.with(text), day));
  const one: number = await job.call('a', length.with('a'), day);
  const mapped: number[] = await job.callAll('b', length.map(['a']), day);
  const listed: number[] = await job.callAll('c', ['a'].map((it) => length.with(it)), day);
  const mixed: [number, string] = await job.callAll('d', [length.with('a'), date.with()], day);
  const all: PromiseSettledResult<number>[] = await job.callAllSettled('g', length.map(['a']), day);
  const [first, second] = await job.callAllSettled('h', [length.with('a'), date.with()], day);
  const size: number | string = first.status === 'fulfilled' ? first.value : first.reason.jobId;
  // @ts-expect-error: the second result is a string
  const wrong: PromiseSettledResult<number> = second;

  // @ts-expect-error: the timeout is required
  await job.call('e', length.with('a'), {});
  // @ts-expect-error: the result is a number
  const text: string = await job.call('f', length.with('a'), day);
  return [one, mapped, listed, mixed, all, size, wrong, text];
}

/** ESLint fails unless each is deprecated. */
export function deprecated(app: App): [
  Task<void, { at: Date }>, Task<{ at: Date }, number>, Task<string, Response>, Task<void, bigint>,
] {
  return [
    // eslint-disable-next-line @typescript-eslint/no-deprecated
    app.task('row', () => JSON.parse('{"at":"2026-01-01"}') as { at: Date }),
    // eslint-disable-next-line @typescript-eslint/no-deprecated
    app.task('date', (order: { at: Date }) => order.at.getTime()),
    // eslint-disable-next-line @typescript-eslint/no-deprecated
    app.task('response', { retries: 1 }, (url: string) => fetch(url)),
    // eslint-disable-next-line @typescript-eslint/no-deprecated
    app.cron('bigint', { schedule: '@daily' }, () => 1n),
  ];
}
