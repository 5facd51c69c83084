// Selects jobs, and keeps rows in place while the user is selecting or pointing at them.

import { closest, find, findAll, setText } from './dom.js';

/** A list stays in place for this long after the pointer has moved over it. */
const POINTER_HOLD_MS = 3000;

let pointedAt = -Infinity;

const boxes = () => /** @type {HTMLInputElement[]} */ (findAll('tbody input[type=checkbox]'));
const selected = () => boxes().filter((box) => box.checked);
const keyOf = (/** @type {Element} */ row) => row.getAttribute('data-key');

function showCount() {
  const count = selected().length;
  setText(find('#selected-count'), `${count} selected`);
  const all = find('#select-all');
  if (all instanceof HTMLInputElement) {
    all.checked = count > 0 && count === boxes().length;
    all.indeterminate = count > 0 && !all.checked;
  }
}

export function clearSelection() {
  for (const box of boxes()) box.checked = false;
  pointedAt = -Infinity;
  showCount();
}

/**
 * Edits a fresh page so that the held list keeps its rows and their order. Rows that are still in
 * the fresh list get their new content.
 * @param {Document} page
 */
export function holdRows(page) {
  const isPointing = performance.now() - pointedAt < POINTER_HOLD_MS;
  const rows = selected()[0]?.closest('tbody') ?? (isPointing && find('tbody[data-hold]:hover'));
  if (!rows) {
    setText(find('#held'), '');
    return;
  }
  const section = rows.closest('#list, section[id], #main');
  const freshSection = section && page.getElementById(section.id);
  if (!section || !freshSection) return;
  const freshRows = find('tbody[data-hold]', freshSection);
  const fresh = new Map([...freshRows?.children ?? []].map((row) => [keyOf(row), row]));
  const shown = new Set([...rows.children].map(keyOf));
  const added = [...fresh.keys()].filter((key) => !shown.has(key)).length;
  const hasLeft = [...shown].some((key) => !fresh.has(key));
  if (freshRows) {
    const kept = [...rows.children].map((row) => fresh.get(keyOf(row)) ?? row.cloneNode(true));
    freshRows.replaceChildren(...kept);
  } else {
    freshSection.replaceWith(section.cloneNode(true));
  }
  // If a whole page is new, more rows may follow on the next page.
  const more = added === fresh.size && find('[rel=next]', page) ? '+' : '';
  const change = added > 0 ? `${added}${more} new` : 'some rows are out of date';
  setText(find('#held'), added > 0 || hasLeft ? `List paused: ${change}` : '');
}

document.addEventListener('pointermove', (event) => {
  if (closest(event, 'tbody[data-hold]')) pointedAt = performance.now();
});

document.addEventListener('change', (event) => {
  const all = closest(event, '#select-all');
  if (all instanceof HTMLInputElement) for (const box of boxes()) box.checked = all.checked;
  showCount();
});

// A browser may restore the checkboxes after going back.
addEventListener('pageshow', showCount);
