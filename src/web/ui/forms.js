// Submits forms without leaving the page, and shows confirmations in a dialog.

import {
  TOKEN_REJECTED, UNAUTHORIZED, base, body, closest, find, isLive, load, setText,
} from './dom.js';
import { refresh } from './refresh.js';
import { clearSelection } from './selection.js';
import { navigateWithToast, toast } from './toast.js';

/** The status of an action that applied to only some of its jobs. */
const PARTIAL = 207;

/** A node responds within about 20 s, even to a bulk action. */
const ACTION_TIMEOUT_MS = 30000;

const UNKNOWN_OUTCOME = 'The action may have taken effect: check before you repeat it.';

const dialog = /** @type {HTMLDialogElement} */ (find('#dialog'));

/** @param {URLSearchParams} fields */
async function ask(fields) {
  const page = await load(`${base}do`, fields).catch((error) => {
    toast(`${error.message} Nothing was changed.`, true);
  });
  if (!page) return;
  const form = find('#confirmation', page);
  if (!form) {
    toast(find('#problem', page)?.textContent || 'Nothing was changed.', true);
    return;
  }
  dialog.replaceChildren(document.importNode(form, true));
  dialog.showModal();
}

/**
 * Shows an error next to the form's button if the form has a place for it.
 * @param {HTMLFormElement} form
 * @param {string} text
 * @param {string | null} [path] A related job.
 */
function showError(form, text, path) {
  const place = find('.form-error', form);
  if (!place) {
    toast(text, true);
    return;
  }
  place.textContent = text;
  if (path) {
    const link = Object.assign(document.createElement('a'), { href: base + path });
    link.append('Open that job');
    place.append(' ', link);
  }
}

/**
 * Describes an error that has no message for users. A proxy sends a status of 500 or more if the
 * node fails, and the node may have made the change before that.
 * @param {number} status
 */
function describeStatus(status) {
  if (status === UNAUTHORIZED) return `${TOKEN_REJECTED} Nothing was changed.`;
  const text = `The request failed with status ${status}.`;
  return status >= 500 ? `${text} ${UNKNOWN_OUTCOME}` : text;
}

/**
 * @param {HTMLFormElement} form
 * @param {URLSearchParams} fields
 */
async function perform(form, fields) {
  const response = await fetch(`${base}do`, {
    method: 'POST',
    body: fields,
    headers: { accept: 'text/plain' },
    signal: AbortSignal.timeout(ACTION_TIMEOUT_MS),
  });
  const [text, path] = [await response.text(), response.headers.get('x-raftq-go')];
  if (!response.ok || (response.status === PARTIAL && !isLive)) {
    const isPlain = response.headers.get('content-type')?.startsWith('text/plain');
    showError(form, isPlain ? text : describeStatus(response.status), path);
  } else if (path || !isLive) {
    navigateWithToast(path ? base + path : fields.get('back') ?? base, text);
  } else {
    toast(text, response.status === PARTIAL);
    form.reset();
    clearSelection();
    refresh();
  }
}

document.addEventListener('submit', async (event) => {
  const form = event.target;
  if (!(form instanceof HTMLFormElement) || form.method !== 'post') return;
  event.preventDefault();
  const button = event.submitter instanceof HTMLButtonElement ? event.submitter : null;
  const fields = new URLSearchParams();
  for (const [name, value] of new FormData(form, button)) fields.append(name, String(value));
  setText(find('.form-error', form), '');
  if (button) button.disabled = true;
  body.classList.add('busy');
  try {
    if (fields.has('ask') || fields.has('all')) await ask(fields);
    else await perform(form, fields);
  } catch {
    showError(form, `No response. ${UNKNOWN_OUTCOME}`);
  }
  if (dialog.contains(form)) dialog.close();
  body.classList.remove('busy');
  if (button) button.disabled = false;
});

document.addEventListener('click', (event) => {
  // An action can finish between the two clicks of a double click. The second click would then hit
  // whatever has moved under the pointer, such as Resume or the next row's Retry.
  if (event.detail > 1 && closest(event, 'form[method=post] button')) event.preventDefault();
  if (closest(event, 'dialog [data-close]')) {
    event.preventDefault();
    dialog.close();
  }
  const menu = find('details.menu[open]');
  if (menu && menu !== closest(event, 'details.menu')) menu.removeAttribute('open');
});

const slider = find('#slider');
if (slider instanceof HTMLInputElement) {
  slider.addEventListener('input', () => {
    setText(find('#past output'), `entry ${Number(slider.value).toLocaleString('en')}`);
  });
  slider.addEventListener('change', () => slider.form?.requestSubmit());
}
