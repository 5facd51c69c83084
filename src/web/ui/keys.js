// Keyboard shortcuts.

import { togglePause } from './connection.js';
import { body, closest, find, findAll } from './dom.js';

/** How long `g` waits for its second key. */
const PREFIX_MS = 1500;

let prefixAt = -Infinity;

const cursor = () => find('tr[data-cursor]');

/** @param {Element | null | undefined} row */
const open = (row) => row && (find('.main a', row) ?? find('a', row))?.click();

/** @param {number} step */
function move(step) {
  const [rows, current] = [findAll('main tbody tr'), cursor()];
  const at = current ? rows.indexOf(current) : -1;
  const next = rows[Math.max(0, Math.min(rows.length - 1, at + step))];
  current?.removeAttribute('data-cursor');
  next?.setAttribute('data-cursor', '');
  next?.scrollIntoView({ block: 'nearest' });
}

function showHelp() {
  const dialog = find('#keys');
  if (dialog instanceof HTMLDialogElement && !dialog.open) dialog.showModal();
}

function stepBack() {
  const [link, slider] = [find('#earlier'), find('#slider')];
  if (link) link.click();
  else if (slider instanceof HTMLInputElement) slider.form?.requestSubmit();
}

/** @type {Record<string, () => void>} */
const SHORTCUTS = {
  '/': () => find('#search')?.focus(),
  '?': showHelp,
  g: () => { prefixAt = performance.now(); },
  j: () => move(1),
  k: () => move(-1),
  x: () => find('tr[data-cursor] input[type=checkbox]')?.click(),
  p: togglePause,
  '[': stepBack,
  ']': () => find('#later')?.click(),
  '.': () => find('#back-to-live')?.click(),
};

document.addEventListener('keydown', (event) => {
  if (event.key === 'Escape') find('details.menu[open]')?.removeAttribute('open');
  const isTyping = closest(event, 'input:not([type=checkbox], #slider), textarea, select, dialog');
  if (event.ctrlKey || event.metaKey || event.altKey || isTyping) return;
  if (performance.now() - prefixAt < PREFIX_MS) {
    prefixAt = -Infinity;
    find(`#pages [data-key="${CSS.escape(event.key)}"]`)?.click();
  } else if (event.key === 'Enter') {
    const box = closest(event, 'input[type=checkbox]');
    if (box) open(box.closest('tr'));
    else if (event.target === body || event.target === find('#main')) open(cursor());
  } else if (Object.hasOwn(SHORTCUTS, event.key)) {
    event.preventDefault();
    SHORTCUTS[event.key]();
  }
});

find('#help')?.addEventListener('click', showHelp);
