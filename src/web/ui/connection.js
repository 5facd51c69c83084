// Listens to the node's heartbeats: reloads after a change, warns about stale data, and fails over.

import {
  TOKEN_REJECTED, UNAUTHORIZED, base, body, closest, find, findAll, isLive, setText,
} from './dom.js';
import { loaded, refresh } from './refresh.js';
import { toast } from './toast.js';

/** The node sends a heartbeat every second. After this much silence, it counts as unresponsive. */
const SILENCE_MS = 3500;

/** Without a change, the content is reloaded this often, because it shows elapsed times. */
const IDLE_REFRESH_MS = 1500;

/** The content counts as stale if reloads have not succeeded for this long. */
const STALE_MS = 5000;

/** A longer gap between two checks means that the browser was busy or suspended. */
const STALL_MS = 2000;

const CHECK_INTERVAL_MS = 250;
const RECONNECT_MS = 2000;
const PROBE_TIMEOUT_MS = 2000;

const nodes = (body.dataset.nodes ?? '').split(' ');

/** @type {EventSource | null} */
let stream = null;
let connectedAt = -Infinity;
let heardAt = performance.now();
/** When the page last became visible or was resumed. Staleness is measured from no earlier. */
let watchedSince = performance.now();
let checkedAt = performance.now();
/** Whether the last check found the node silent or the content stale. */
let wasStale = false;
let errors = 0;
let index = '';
let nodeWarning = find('#warning')?.textContent ?? '';
let isPaused = false;
let isProbing = false;
/** Whether the node responds, but no longer accepts the token. */
let isRejected = false;

function connect() {
  stream?.close();
  connectedAt = performance.now();
  stream = new EventSource(`${base}ui/live`);
  stream.onmessage = (event) => {
    const beat = JSON.parse(event.data);
    [heardAt, errors, nodeWarning] = [performance.now(), 0, beat.warning ?? ''];
    isRejected = false;
    const isDue = beat.index !== index || heardAt - loaded.at > IDLE_REFRESH_MS;
    index = beat.index;
    if (isLive && !isPaused && isDue) refresh();
    check();
  };
  stream.onerror = () => {
    disconnect();
    errors += 1;
  };
}

function disconnect() {
  stream?.close();
  stream = null;
}

/** Updates the banner and the indicator, and reconnects if necessary. */
function check() {
  if (document.hidden) return;
  const now = performance.now();
  // A stalled page could not receive heartbeats, so their absence says nothing about the node.
  // Nor does a stall disprove an earlier warning.
  if (now - checkedAt > STALL_MS && !wasStale) watchedSince = now;
  checkedAt = now;
  const isSilent = errors > 1 || now - Math.max(heardAt, watchedSince) > SILENCE_MS;
  const isStale = isLive && !isPaused && now - Math.max(loaded.at, watchedSince) > STALE_MS;
  wasStale = isSilent || isStale;
  const asOf = `Data as of ${loaded.date.toLocaleTimeString('en-GB')}.`;
  let warning = nodeWarning;
  if (isRejected) warning = `${TOKEN_REJECTED} ${asOf}`;
  else if (isSilent) warning = `${location.host} is not responding. ${asOf}`;
  else if (isStale && !warning) warning = `This page cannot be updated. ${asOf}`;
  setText(find('#warning'), warning);
  body.classList.toggle('stale', warning !== '');
  body.classList.toggle('paused', isPaused);
  setText(find('#state'), (warning && 'Stale') || (isPaused ? 'Paused' : 'Live'));

  const delay = stream ? SILENCE_MS : Math.min(500 * errors, RECONNECT_MS);
  // Each further connection would open another password prompt.
  if (isRejected) return;
  if ((!stream || isSilent) && now - connectedAt > delay) connect();
  if (isSilent && !isProbing) diagnoseSilence();
}

/** Returns whether any field has unsubmitted input. */
const hasInput = () => findAll('main input, main textarea').some((field) => {
  const input = /** @type {HTMLInputElement} */ (field);
  const isChoice = /checkbox|radio/.test(input.type);
  return isChoice ? input.checked !== input.defaultChecked : input.value !== input.defaultValue;
});

/** Returns whether the node rejects the token. An event stream does not reveal its status. */
async function isTokenRejected() {
  const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS);
  const request = fetch(`${base}ui/live`, { method: 'HEAD', cache: 'no-store', signal });
  return (await request.catch(() => null))?.status === UNAUTHORIZED;
}

/** Returns another node that responds, if this page can move to one. */
function findOtherNode() {
  // A proxy does its own failover, and a form or a selection would be lost.
  if (base !== `http://${location.host}/` || !isLive || hasInput()) return null;
  const probes = nodes.filter((node) => node && node !== location.host).map(async (node) => {
    const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS);
    await fetch(`http://${node}/healthz`, { mode: 'no-cors', cache: 'no-store', signal });
    return node;
  });
  return Promise.any(probes).catch(() => null);
}

/** Finds out why the heartbeats have stopped, and fails over unless the token is the cause. */
async function diagnoseSilence() {
  isProbing = true;
  const otherNode = findOtherNode();
  isRejected = await isTokenRejected();
  const node = isRejected ? null : await otherNode;
  const hasRecovered = errors === 0 && performance.now() - heardAt < SILENCE_MS;
  if (node && !hasRecovered && !hasInput()) failOver(node);
  else setTimeout(() => { isProbing = false; }, RECONNECT_MS);
}

/**
 * Opens the same page on another node.
 * @param {string} node
 */
function failOver(node) {
  const url = new URL(location.href);
  url.host = node;
  const events = find('#changes');
  if (events) url.searchParams.set('from', events.dataset.from ?? '');
  // Another host does not share this host's cookies.
  const theme = document.documentElement.dataset.theme ?? '';
  url.hash = new URLSearchParams({ from: location.host, theme }).toString();
  location.replace(url);
}

export function togglePause() {
  isPaused = isLive && !isPaused;
  watchedSince = performance.now();
  if (isLive && !isPaused) refresh();
  check();
}

document.addEventListener('click', (event) => {
  if (closest(event, '#state')) togglePause();
});

// Browsers allow six connections per node across all tabs, so a hidden tab uses none.
document.addEventListener('visibilitychange', () => {
  watchedSince = performance.now();
  if (document.hidden) disconnect();
  else connect();
});
addEventListener('pagehide', disconnect);

const previous = new URLSearchParams(location.hash.slice(1)).get('from');
if (previous) {
  const name = nodes.includes(previous) ? previous : 'The previous node';
  toast(`${name} is not responding. Switched to ${location.host}.`, true);
  // Not at once, because `preferences.js` may be reloading the page.
  setTimeout(() => history.replaceState(null, '', location.pathname + location.search), STALE_MS);
}

setInterval(check, CHECK_INTERVAL_MS);
check();
