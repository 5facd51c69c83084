// Only compiled. tsc fails if it accepts a line after `@ts-expect-error`.

import { type Aborted, App, type Job } from 'raftq';

/** An exhaustive switch of a program that was written for 0.2.0. */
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
  app.task('a', { retrys: 3 }, () => 1);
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
