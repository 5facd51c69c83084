// Stores the theme and the browser's time zone in cookies, from which the server renders pages.

import { closest, find } from './dom.js';

const YEAR_S = 365 * 86400;
const root = document.documentElement;

/** @param {string} name @param {string} value */
const hasCookie = (name, value) => document.cookie.split('; ').includes(`${name}=${value}`);

/** @param {string} name @param {string} value */
function setCookie(name, value) {
  document.cookie = `${name}=${value}; Path=/; Max-Age=${YEAR_S}; SameSite=Lax`;
}

/** @param {string | null} theme */
function setTheme(theme) {
  if (theme !== 'light' && theme !== 'dark') return;
  root.dataset.theme = theme;
  setCookie('raftq-theme', theme);
}

document.addEventListener('click', (event) => {
  if (!closest(event, '#theme')) return;
  const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
  setTheme((root.dataset.theme ?? system) === 'dark' ? 'light' : 'dark');
});

// After a failover, the fragment has the theme that the user chose on the previous node.
setTheme(new URLSearchParams(location.hash.slice(1)).get('theme'));

const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
if (!hasCookie('raftq-zone', zone)) {
  setCookie('raftq-zone', zone);
  const isShown = find('#zone')?.textContent?.endsWith(` ${zone}`);
  // Without cookies the reload would repeat forever, and a form must not be sent again.
  const canReload = hasCookie('raftq-zone', zone) && !location.pathname.endsWith('/do');
  if (!isShown && canReload) location.reload();
}
