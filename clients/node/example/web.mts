import express from 'express';
import { JobFailed, RaftqError, ResultTimeout } from 'raftq';

import { buyLabel, confirm } from './shop.mjs';

const web = express().use(express.json());

web.post('/customers/:customer/orders', async (request, response) => {
  const { customer } = request.params;
  const { addresses } = request.body as { addresses: string[] };
  const parcels = addresses.map((address) => ({ customer, address }));
  const job = await buyLabel.map(parcels).pipe(confirm).submit();
  response.status(202).json({ order: job.id });
});

web.get('/orders/:id', async (request, response) => {
  try {
    response.json(await confirm.job(request.params.id).result({ timeout: '5s' }));
  } catch (error) {
    if (error instanceof ResultTimeout) response.status(202).json({ status: 'in progress' });
    else if (error instanceof RaftqError && error.code === 'NOT_FOUND') response.sendStatus(404);
    else if (!(error instanceof JobFailed)) throw error;
    else response.status(422).json({ error: (error.cause ?? error).job.error });
  }
});

web.listen(Number(process.env.PORT ?? 3000), '127.0.0.1', () => console.log('listening'));
