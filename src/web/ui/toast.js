// Short messages about the result of an action.

import { find } from './dom.js';

const STORAGE_KEY = 'raftq-toast';
let timer = 0;

/**
 * @param {string} text
 * @param {boolean} [isError]
 */
export function toast(text, isError = false) {
  const element = find('#toast');
  if (!element) return;
  element.textContent = text;
  element.classList.toggle('bad', isError);
  clearTimeout(timer);
  timer = window.setTimeout(() => { element.textContent = ''; }, isError ? 15000 : 5000);
}

/**
 * Opens another page, and shows the message there.
 * @param {string} url
 * @param {string} text
 */
export function navigateWithToast(url, text) {
  try {
    sessionStorage.setItem(STORAGE_KEY, text);
  } catch { /* storage is disabled */ }
  location.assign(url);
}

try {
  const text = sessionStorage.getItem(STORAGE_KEY);
  sessionStorage.removeItem(STORAGE_KEY);
  if (text) toast(text);
} catch { /* storage is disabled */ }
