// Finds the nodes to contact, in the same places as the command line.

import { lstatSync, readFileSync, statSync } from 'node:fs';
import { isIPv6 } from 'node:net';
import { dirname, join } from 'node:path';

import { redact } from '../redaction.js';
import { decodeFile } from './text-file.js';

const ADDRESS_DEFAULT = '127.0.0.1:7101';

export interface Address {
  host: string;
  port: number;
  /** Set for an `https://` URL: its path, without a final slash. */
  prefix?: string;
  /** The address as the user wrote it. */
  text: string;
}

function parseUrl(text: string): Address | undefined {
  // The pattern excludes a user name, a query and a fragment.
  if (!/^https:\/\/[^\s@?#]+$/i.test(text) || !URL.canParse(text)) return undefined;
  const { hostname, port, pathname } = new URL(text);
  const host = hostname.replace(/^\[|\]$/g, '');
  return { host, port: Number(port || 443), prefix: pathname.replace(/\/+$/, ''), text };
}

export function parseAddresses(list: string, origin: string): Address[] {
  const texts = new Set(list.split(',').map((part) => part.trim()).filter(Boolean));
  const advice =
    'write HOST:PORT,HOST:PORT, such as 127.0.0.1:7101, or the https:// URL of a proxy';
  if (texts.size === 0) throw new TypeError(`${origin} has no address: ${advice}`);
  return [...texts].map((text) => {
    const [, ipv6, name, digits] = /^(?:\[(.+)\]|([\w.-]+)):(\d+)$/.exec(text) ?? [];
    const host = ipv6 !== undefined && isIPv6(ipv6) ? ipv6 : name;
    const port = Number(digits);
    if (host !== undefined && port >= 1 && port <= 65_535) return { host, port, text };
    const url = parseUrl(text);
    if (url) return url;
    throw new TypeError(`${origin} has the invalid address \`${redact(text)}\`: ${advice}`);
  });
}

/** Reads the addresses that `scripts/cluster.sh` has written to its state directory. */
function fromCluster(directory: string): Address[] | undefined {
  const path = join(directory, 'addrs');
  let bytes;
  try {
    bytes = readFileSync(path);
  } catch {
    return undefined;
  }
  return parseAddresses(decodeFile(bytes, path), path);
}

/** Returns whether a file and the link to it belong to the caller or root, if the file exists. */
function isOwn(path: string): boolean | undefined {
  const trusted = [0, process.geteuid?.()];
  try {
    return trusted.includes(lstatSync(path).uid) && trusted.includes(statSync(path).uid);
  } catch {
    return undefined;
  }
}

/** The search skips another user's `.cluster/addrs`, whose nodes would receive the token. */
export function findAddresses(
  given: string | undefined,
  logger: { warn(message: string): void },
): Address[] {
  const { RAFTQ_ADDRS, CLUSTER_DIR } = process.env;
  if (given !== undefined) return parseAddresses(given, 'new App: `addrs`');
  if (RAFTQ_ADDRS !== undefined) return parseAddresses(RAFTQ_ADDRS, 'RAFTQ_ADDRS');
  if (CLUSTER_DIR) {
    const found = fromCluster(CLUSTER_DIR);
    if (found) return found;
    throw new TypeError(`CLUSTER_DIR is ${CLUSTER_DIR}, but no cluster was started there`);
  }
  for (let directory = process.cwd(); ; directory = dirname(directory)) {
    const state = join(directory, '.cluster');
    const path = join(state, 'addrs');
    const owned = isOwn(path);
    if (owned === false) {
      const advice = `To use it, set CLUSTER_DIR=${state}`;
      logger.warn(`ignoring ${path}, which belongs to another user. ${advice}`);
    }
    const found = owned && fromCluster(state);
    if (found) return found;
    if (directory === dirname(directory)) return parseAddresses(ADDRESS_DEFAULT, 'the default');
  }
}
