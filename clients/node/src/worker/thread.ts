// The entry point of the protocol thread.

import { workerData } from 'node:worker_threads';

import type { ThreadData, ToProtocol } from './messages.js';
import { Protocol } from './protocol.js';

const { settings, port } = workerData as ThreadData;
const protocol = new Protocol(settings, (message) => port.postMessage(message));
port.on('message', (message: ToProtocol) => protocol.receive(message));
void protocol.run();
