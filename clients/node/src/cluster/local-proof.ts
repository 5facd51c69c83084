// Proves to a node on this host which user has opened a connection (wire-spec.md, section 19).

import { once } from 'node:events';
import { type Socket, createServer } from 'node:net';

const end = (ip = '', port = 0) => `${ip.replace(/^::ffff:(?=.*\.)|%.*/, '')}/${port}`;

/** Call before the first byte is sent. Without a proof, the node requires another credential. */
export async function proveUser(socket: Socket): Promise<void> {
  if (process.platform !== 'linux' || socket.destroyed) return;
  const own = end(socket.localAddress, socket.localPort);
  const node = end(socket.remoteAddress, socket.remotePort);
  // The node checks once. A proof must not outlive its connection, whose port others may reuse.
  const proof = createServer((caller) => {
    caller.destroy();
    proof.close();
  });
  socket.once('close', () => proof.close());
  // Without `exclusive`, the primary of `node:cluster` would listen.
  proof.on('error', () => undefined).listen({ path: `\0raftq/${own}/${node}`, exclusive: true });
  await once(proof.unref(), 'listening').catch(() => undefined);
}
