import { App, Final, RetryAfter } from 'raftq';

const CARRIER = process.env.CARRIER_URL ?? 'https://carrier.example';

export const app = new App({ name: 'shop' });

export const buyLabel = app.task('buy-label', {
  queue: 'carrier',
  retries: 5,
  timeout: '30s',
  group: (parcel: { customer: string; address: string }) => parcel.customer,
  limitPerGroup: 1, // one request per customer at a time, across all workers
}, async (parcel, job) => {
  const response = await fetch(`${CARRIER}/labels`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'idempotency-key': job.id },
    body: JSON.stringify(parcel),
    signal: job.signal,
  });
  if (response.status === 429) {
    throw RetryAfter.fromHeader(response.headers.get('retry-after'), { holdGroup: true });
  }
  if (response.status === 422) throw new Final(`no such address: ${parcel.address}`);
  if (!response.ok) throw new Error(`the carrier responded with ${response.status}`);
  return response.text();
});

export const confirm = app.task('confirm', (labels: string[], job) => {
  job.log('confirming %d parcels', labels.length);
  return { labels };
});

app.cron('pickup', { schedule: '0 16 * * mon-fri', tz: 'Europe/Berlin' }, async ({ signal }) => {
  const response = await fetch(`${CARRIER}/pickups`, { method: 'POST', signal });
  if (!response.ok) throw new Error(`the carrier responded with ${response.status}`);
});
