// Follows the cluster's events for the jobs of one queue that have failed permanently.

import type { FailureWatch } from '../backend.js';
import { sleep } from '../clock.js';
import { RaftqError, messageOf } from '../errors.js';
import { type JobBody, stored } from './job-format.js';
import { eachNode } from './nodes.js';
import type { Transport } from './transport.js';

const WAIT_MS = 10_000;

/** Lets events that arrive one by one share a response. */
const PAUSE_MS = 20;

const RETRY_MS = 5000;

interface Page {
  events: { position: string; what: string; job?: string; error?: string }[];
  next: string;
}

function isExpired(error: unknown): boolean {
  return error instanceof RaftqError && error.code === 'FAILED_PRECONDITION';
}

/** Resolves once the watch has its start position. `done` resolves after the watch's abort. */
export async function watchFailures(
  transport: Transport,
  watch: FailureWatch,
): Promise<{ done: Promise<void> }> {
  const { queue, signal } = watch;
  const path = `events?queue=${queue}&progress=false`;
  const readPresent = () => transport.request<Page>('GET', path, { signal });
  let after = (await readPresent()).next;

  const deliver = async (id: string, reason: string | null) => {
    try {
      const { info } = stored(await transport.request<JobBody>('GET', `jobs/${id}`, { signal }));
      // The job may have been retried since.
      const error = info.status === 'failed' ? info.error : reason;
      await watch.failed({ ...info, status: 'failed', error });
    } catch (error) {
      if (!(error instanceof RaftqError) || error.code !== 'NOT_FOUND') throw error;
      watch.warn(`job ${id} failed, and was purged before onFailure could read it: ${reason}`);
    }
  };
  /** The node that last had events which the usual one had discarded. */
  let spare: Transport | undefined;
  /** Tries every node, because they discard events at different times. */
  const readElsewhere = async (error: unknown) => {
    if (!isExpired(error)) throw error;
    // Unreachable nodes make the search slow, and the failures during it must not be skipped.
    const present = await readPresent();
    const [url, options] = [`${path}&after=${after}`, { isSingleTry: true, signal }];
    for await (const node of eachNode(transport, spare, signal)) {
      const page = await node.request<Page>('GET', url, options).catch(() => undefined);
      // A node that has nothing after the position lags behind, and may never catch up.
      if (!page || page.next === after) continue;
      spare = node;
      return page;
    }
    signal.throwIfAborted();
    watch.warn(`onFailure may have missed failures of queue ${queue}: ${messageOf(error)}`);
    return present;
  };
  const poll = async () => {
    const query = `&after=${after}&wait=${WAIT_MS}ms`;
    const options = { waitMs: WAIT_MS, signal };
    const page = await transport.request<Page>('GET', path + query, options).catch(readElsewhere);
    for (const { position, what, job, error = null } of page.events) {
      if (what === 'failed' && job !== undefined) await deliver(job, error);
      after = position;
    }
    after = page.next;
  };
  const follow = async () => {
    for (;;) {
      let pauseMs = PAUSE_MS;
      try {
        await poll();
      } catch (error) {
        if (signal.aborted) return;
        const reason = messageOf(error);
        watch.warn(`onFailure will keep trying to read failures of queue ${queue}: ${reason}`);
        pauseMs = RETRY_MS;
      }
      await sleep(pauseMs, { signal }).catch(() => undefined);
    }
  };
  return { done: follow() };
}
