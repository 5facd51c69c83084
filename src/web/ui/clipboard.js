// The Copy buttons.

import { base, body, closest, find, findAll, setText } from './dom.js';
import { toast } from './toast.js';

/** @param {string} text */
async function write(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // The Clipboard API is unavailable over plain HTTP from another host.
    const field = document.createElement('textarea');
    field.className = 'sr';
    field.value = text;
    body.append(field);
    field.select();
    const isCopied = document.execCommand('copy');
    field.remove();
    if (!isCopied) throw new Error('the browser denied access to the clipboard');
  }
}

/**
 * Returns the text that a button copies. A page may show only a part of the text at a URL.
 * @param {HTMLElement} button
 */
async function textOf(button) {
  if (button.dataset.copyUrl) {
    const response = await fetch(button.dataset.copyUrl);
    if (!response.ok) throw new Error(`status ${response.status}`);
    return new TextDecoder('utf-8', { ignoreBOM: true }).decode(await response.arrayBuffer());
  }
  const scope = button.closest('.snippet, section') ?? document;
  return find(button.dataset.copy ?? '', scope)?.textContent ?? '';
}

document.addEventListener('click', async (event) => {
  const button = closest(event, '[data-copy], [data-copy-url]');
  if (!button) return;
  try {
    await write(await textOf(button));
    toast('Copied.');
  } catch (error) {
    toast(`Not copied: ${error instanceof Error ? error.message : error}.`, true);
  }
});

/**
 * Puts the page's own address into the commands, which matters behind a proxy.
 * @param {Document} page
 */
export function correctUrls(page) {
  for (const url of findAll('[data-base]', page)) setText(url, base);
}

correctUrls(document);
