// Remembers the addresses of host names, so that a new connection does not wait for a lookup.
//
// `dns.lookup` runs in libuv's thread pool, which all threads of a process share. Handlers that use
// crypto, zlib or files can keep that pool busy for much longer than a lease.

import { ADDRCONFIG, type LookupAddress, promises as dns } from 'node:dns';
import { isIP } from 'node:net';

/** Minimum time between two background lookups of a name. */
const REFRESH_MS = 1000;

interface Entry {
  addresses?: LookupAddress[];
  pending?: Promise<LookupAddress[]> | undefined;
  refreshDue: number;
}

/** Bounded by the configured nodes. */
const entries = new Map<string, Entry>();

async function refresh(host: string, entry: Entry): Promise<LookupAddress[]> {
  try {
    // The hints of `net.connect`, which would hide 127.0.0.1 on a host that has only IPv6.
    const hints = process.platform === 'win32' || host === 'localhost' ? 0 : ADDRCONFIG;
    return (entry.addresses = await dns.lookup(host, { all: true, hints }));
  } finally {
    entry.pending = undefined;
    entry.refreshDue = performance.now() + REFRESH_MS;
  }
}

/** Returns the last known addresses, and refreshes them in the background. */
export async function resolve(host: string): Promise<LookupAddress[]> {
  const entry = entries.get(host) ?? { refreshDue: 0 };
  entries.set(host, entry);
  if (!entry.addresses) return (entry.pending ??= refresh(host, entry));
  const { addresses } = entry;
  if (performance.now() >= entry.refreshDue) {
    entry.pending ??= refresh(host, entry).catch(() => addresses);
  }
  return addresses;
}

/** Returns whether a connection to this host is waiting for its first lookup. */
export function isUnresolved(host: string): boolean {
  const entry = entries.get(host);
  return entry?.pending !== undefined && !entry.addresses;
}

/** Looks up the names before they are needed. Never rejects, because a connection tries again. */
export async function prefetch(hosts: string[]): Promise<void> {
  await Promise.allSettled(hosts.filter((host) => !isIP(host)).map(resolve));
}
