// Tasks that branch on the errors of real libraries. `SERVICES` has the ports of the mock servers.

import { appendFileSync } from 'node:fs';
import { inspect } from 'node:util';

import axios, { AxiosError } from 'axios';
import pg from 'pg';
import Stripe from 'stripe';
import { z } from 'zod';

import { App } from 'raftq';

export const TOKEN = 'PLANTtokenPLANTtoken';
export const CARD = '4242424242424242';

interface Services {
  http: number;
  postgres: number;
  closed: number;
  /** The file that gets a line for each effect. */
  trace: string;
}

const services = () => JSON.parse(process.env.SERVICES ?? '{}') as Services;
const url = (port = services().http) => `http://127.0.0.1:${port}/`;

function charge(): Promise<unknown> {
  const options = { host: '127.0.0.1', port: services().http, protocol: 'http' } as const;
  const stripe = new Stripe(`sk_test_${TOKEN}`, { ...options, maxNetworkRetries: 0 });
  return stripe.charges.create({ amount: 1, metadata: { card: CARD } });
}

function post(): Promise<unknown> {
  const headers = { 'authorization': `Bearer ${TOKEN}`, 'x-shop': TOKEN };
  return axios.post(`${url()}?api_key=${TOKEN}`, { n: CARD, t: TOKEN }, { headers, proxy: false });
}

async function insert(): Promise<void> {
  const client = new pg.Client({ host: '127.0.0.1', port: services().postgres, password: TOKEN });
  await client.on('error', () => undefined).connect();
}

const parse = () => z.object({ a: z.number() }).parse({ a: CARD }, { reportInput: true });

async function request(): Promise<never> {
  throw Object.assign(new Error('rejected'), { response: await fetch(url()) });
}

async function timeOut(): Promise<void> {
  await fetch(`${url()}slow`, { signal: AbortSignal.timeout(10) });
}

type Axios = Required<AxiosError<{ why: string }>>;
type CardError = InstanceType<typeof Stripe.errors.StripeCardError>;
type Fetched = Error & { response: Response; cause: { code: string } };

/** What fails, and a test that is true for its real error. */
type Case = [() => unknown, (error: never) => unknown];

/** A wake-up takes the same branch. */
export const SAME: Record<string, Case> = {
  'stripe-class': [charge, (error) => (error as unknown) instanceof Stripe.errors.StripeCardError],
  'stripe-other': [charge, (error: Error) => !(error instanceof Stripe.errors.StripeAPIError)],
  'stripe-code': [charge, (error: CardError) => error.decline_code === 'insufficient_funds'],
  'stripe-intent': [charge, (error: CardError) => error.payment_intent?.status === 'canceled'],
  'stripe-logged': [charge, (error: object) => JSON.stringify([error, Object.entries(error)])],
  'axios-class': [post, (error: Error) => error instanceof AxiosError && error.status === 402],
  'axios-body': [post, (error: Axios) => axios.isAxiosError(error) && error.response.data.why],
  'axios-header': [post, (error: Axios) => error.response.headers['retry-after'] === '1'],
  'axios-logged': [post, (error: Axios) => JSON.stringify(error) + inspect(error)],
  'pg': [insert, (error: Error) => (
    error instanceof pg.DatabaseError && error.code === '23505' && error.constraint === 'cards_key'
  )],
  'zod-class': [parse, (error: Error) => error instanceof z.ZodError],
  'zod-issues': [parse, (error: z.ZodError) => error.issues.some(({ path }) => path[0] === 'a')],
  'fetch-refused': [() => fetch(url(services().closed)), (error: Fetched) => (
    error instanceof TypeError && error.cause.code === 'ECONNREFUSED'
  )],
  'fetch-timeout': [timeOut, (error) => (
    (error as unknown) instanceof DOMException && (error as Error).name === 'TimeoutError'
  )],
  'fetch-header': [request, (error: Fetched) => error.response.headers.get('retry-after') === '1'],
};

/** The job fails with the remedy, before its wait. */
export const EARLY: Record<string, Case> = {
  'stripe-secret': [charge, (error: CardError) => error.payment_intent?.client_secret],
  'axios-token': [post, (error: Axios) => error.config.headers.get('authorization')],
  'axios-own-header': [post, (error: Axios) => error.config.headers['x-shop'] as unknown],
  'axios-request': [post, (error: Axios) => error.config.data as unknown],
  'axios-url': [post, (error: Axios) => error.config.url],
  'pg-row': [insert, (error: pg.DatabaseError) => error.detail],
  'zod-input': [parse, (error: z.ZodError) => error.issues[0]?.input],
  'fetch-cookie': [request, (error: Fetched) => error.response.headers.get('set-cookie')],
  'fetch-body': [request, (error: Fetched) => error.response.json()],
};

/** The job fails with the remedy, at its wake-up. */
export const LATE: Record<string, Case> = {
  'axios-text': [post, (error: Axios) => JSON.stringify(error.response.data).includes('funds')],
  'axios-constructor': [post, (error: Axios) => error.constructor === AxiosError],
};

export const app = new App();

export const collect = app.task('collect', { retries: 2 }, async (name: string, job) => {
  const [work, test] = { ...SAME, ...EARLY, ...LATE }[name] as Case;
  const trace = (effect: string) => appendFileSync(services().trace, `${name} ${effect}\n`);
  let branch = 'card';
  try {
    await job.step('card', async () => {
      trace('card');
      await work();
    });
  } catch (error) {
    job.log(error);
    branch = (await test(error as never)) ? 'invoice' : 'cancel';
    await job.step(branch, () => trace(branch));
  }
  await job.waitFor('go', { timeout: '1d' });
  return branch;
});
