// Reloads the content of a live page in place.

import { correctUrls } from './clipboard.js';
import { find, findAll, load, setText } from './dom.js';
import { morph } from './morph.js';
import { holdRows } from './selection.js';

/** Maximum rows of the log page. */
const EVENTS_MAX = 20000;

let isBusy = false;
let isRequested = false;

/** When the content was last loaded, on the monotonic clock and on the wall clock. */
export const loaded = { at: performance.now(), date: new Date() };

/**
 * This page's URL with extra parameters.
 * @param {Record<string, string>} [more]
 */
function here(more = {}) {
  const url = new URL(location.href);
  url.hash = '';
  for (const [name, value] of Object.entries({ part: '1', ...more })) {
    url.searchParams.set(name, value);
  }
  return url.href;
}

/**
 * Updates the parts of the layout that depend on the log.
 * @param {Document} page
 */
function updateLayout(page) {
  document.title = page.title;
  for (const part of ['#pages', '#zone']) {
    const [old, fresh] = [find(part), find(part, page)];
    if (old && fresh) morph(old, fresh);
  }
  const [slider, fresh] = [find('#slider'), find('#slider', page)];
  if (slider && fresh && slider !== document.activeElement) {
    morph(slider, fresh);
    setText(find('#past output'), find('#past output', page)?.textContent ?? '');
  }
}

/** Scrolls each output to its end, unless it was already on the page. */
const followed = new WeakSet();
function followOutput() {
  for (const output of findAll('[data-follow]')) {
    if (!followed.has(output)) output.scrollTop = output.scrollHeight;
    followed.add(output);
  }
}

async function replaceContent() {
  const page = await load(here());
  correctUrls(page);
  holdRows(page);
  const [old, fresh] = [find('#main'), find('#main', page)];
  if (old && fresh) morph(old, fresh);
  updateLayout(page);
  followOutput();
}

/**
 * Prepends the new events to the log page, which must have no gaps.
 * @param {HTMLElement} table
 */
async function prependEvents(table) {
  const rows = find('tbody', table);
  for (;;) {
    const page = await load(here({ from: table.dataset.next ?? '' }));
    const fresh = find('#changes', page);
    if (!fresh || !rows) return;
    // Events were missed. A full reload shows the gap.
    if ('gap' in fresh.dataset) {
      const url = new URL(location.href);
      url.searchParams.set('from', table.dataset.next ?? '');
      location.replace(url);
      return;
    }
    const added = findAll('tbody > tr', fresh).map((row) => document.importNode(row, true));
    rows.prepend(...added);
    while (rows.childElementCount > EVENTS_MAX) rows.lastElementChild?.remove();
    if (added.length > 0) find('#no-events')?.remove();
    const isLast = fresh.dataset.next === table.dataset.next || added.length === 0;
    table.dataset.next = fresh.dataset.next;
    updateLayout(page);
    if (isLast) return;
  }
}

/** Reloads the content. If a reload is in progress, another one follows it. */
export async function refresh() {
  isRequested = true;
  if (isBusy) return;
  isBusy = true;
  try {
    while (isRequested) {
      isRequested = false;
      const events = find('#changes');
      await (events ? prependEvents(events) : replaceContent());
      Object.assign(loaded, { at: performance.now(), date: new Date() });
    }
  } catch { /* `loaded` shows that the content is old */ }
  isBusy = false;
}

followOutput();
