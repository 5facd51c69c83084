// Finds the nodes of a cluster, for a read whose result depends on the node.

import { type Address, parseAddresses } from './addresses.js';
import type { Transport } from './transport.js';

interface Status {
  cluster_id: string;
  nodes: { addr: string }[];
}

function statusOf(transport: Transport, signal: AbortSignal): Promise<Status> {
  return transport.request('GET', 'cluster', { isSingleTry: true, signal });
}

/** Returns the cluster's id and its nodes' own addresses, or nothing after a failure. */
async function members(transport: Transport, signal: AbortSignal) {
  try {
    const { cluster_id: id, nodes } = await statusOf(transport, signal);
    return { id, addresses: parseAddresses(nodes.map(({ addr }) => addr).join(), 'the cluster') };
  } catch {
    return undefined;
  }
}

const isProxy = ({ prefix }: Address) => prefix !== undefined;
const isLocal = ({ host }: Address) => /^(localhost|127(\.\d+){3}|0\.0\.0\.0|::1?)$/i.test(host);

/** Yields `first`, a transport for each configured address, and one for each further node. */
export async function* eachNode(
  transport: Transport,
  first: Transport | undefined,
  signal: AbortSignal,
): AsyncGenerator<Transport> {
  if (first) yield first;
  const { addresses } = transport;
  for (const address of addresses) yield transport.at(address);
  // An application that uses a proxy must not bypass it.
  const cluster = addresses.some(isProxy) ? undefined : await members(transport, signal);
  if (!cluster) return;
  for (const address of cluster.addresses) {
    if (addresses.some(({ text }) => text === address.text)) continue;
    // A remote cluster's loopback address leads to this host, where anyone could get the token.
    if (isLocal(address) && !addresses.some(isLocal)) continue;
    const node = transport.at(address);
    // Seen from behind a forwarded port, a node's own address may belong to another cluster.
    const status = await statusOf(node, signal).catch(() => undefined);
    if (status?.cluster_id === cluster.id) yield node;
  }
}
