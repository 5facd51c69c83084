// What the server tells the scripts about a page, and helpers for finding its elements.

export const body = document.body;

/** The root URL of the pages. */
export const base = new URL(body.dataset.up || './', location.href).href;

/** Whether the page reloads its content. Forms and historical views do not. */
export const isLive = 'live' in body.dataset;

export const UNAUTHORIZED = 401;

export const TOKEN_REJECTED = 'Your token is no longer accepted. Reload the page to enter another.';

/**
 * @param {string} selector
 * @param {ParentNode} [root]
 * @returns {HTMLElement | null}
 */
export const find = (selector, root = document) => root.querySelector(selector);

/**
 * @param {string} selector
 * @param {ParentNode} [root]
 */
export const findAll = (selector, root = document) =>
  /** @type {HTMLElement[]} */ ([...root.querySelectorAll(selector)]);

/**
 * Returns the closest ancestor of an event's target that matches a selector.
 * @param {Event} event
 * @param {string} selector
 * @returns {HTMLElement | null}
 */
export const closest = (event, selector) =>
  (event.target instanceof Element ? event.target.closest(selector) : null);

/**
 * Sets an element's text only if it differs, so that a screen reader does not repeat it.
 * @param {Element | null} element
 * @param {string} text
 */
export function setText(element, text) {
  if (element && element.textContent !== text) element.textContent = text;
}

/**
 * Fetches a page as a document, so that no script parses a string as markup.
 * @param {string} url
 * @param {URLSearchParams} [form] The fields of a POST request.
 * @returns {Promise<Document>}
 */
export const load = (url, form) => new Promise((resolve, reject) => {
  const request = new XMLHttpRequest();
  request.open(form ? 'POST' : 'GET', url);
  request.responseType = 'document';
  request.timeout = 10000;
  request.onload = () => {
    const page = request.responseXML;
    // A reload must not replace the content with the error of an overloaded node or a proxy.
    const isUsable = form || request.status < 400 || request.status === 404;
    if (page && find('#main', page) && isUsable) resolve(page);
    else if (request.status === UNAUTHORIZED) reject(new Error(TOKEN_REJECTED));
    else reject(new Error(`The request failed with status ${request.status}.`));
  };
  request.onerror = request.ontimeout = () => reject(new Error('No response.'));
  request.send(form);
});
