// Updates an element to match a newer version, preserving focus, input, scrolling and selection.

/** Attributes that the user or a script controls. */
const CLIENT_ATTRIBUTES = ['open', 'disabled', 'data-cursor'];

/** A list is scrolled to its end if it is within this many pixels of the end. */
const END_SLACK = 8;

/**
 * Not `element.id`: on a form, that is the field named "id".
 * @param {Node} node
 */
const keyOf = (node) => (node instanceof Element
  && (node.getAttribute('id') || node.getAttribute('data-key')
    || (node.matches('input:not([type]), textarea, select') && node.getAttribute('name')))) || '';

/**
 * @param {Element} old
 * @param {Element} fresh
 */
export function morph(old, fresh) {
  if (old.isEqualNode(fresh) || old.hasAttribute('data-owned')) return;
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (CLIENT_ATTRIBUTES.includes(name) || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  if (old.matches('input, textarea, select')) return;
  const follows = old.hasAttribute('data-follow')
    && old.scrollTop + old.clientHeight >= old.scrollHeight - END_SLACK;
  morphChildren(old, fresh);
  if (follows) old.scrollTop = old.scrollHeight;
}

/**
 * Appending to a text node preserves the selection.
 * @param {Text} old
 * @param {string} text
 */
function morphText(old, text) {
  if (text.startsWith(old.data)) old.appendData(text.slice(old.data.length));
  else old.data = text;
}

/**
 * @param {Element} old
 * @param {Element} fresh
 */
function morphChildren(old, fresh) {
  const known = new Map([...old.children].filter(keyOf).map((child) => [keyOf(child), child]));
  const wanted = new Set([...fresh.children].map(keyOf).filter(Boolean));
  let place = old.firstChild;
  const advance = () => {
    const current = place;
    place = place?.nextSibling ?? null;
    return current;
  };
  for (const next of [...fresh.childNodes]) {
    const key = keyOf(next);
    const same = known.get(key);
    // Remove first, so that the remaining nodes need not move and keep the focus.
    while (place && place !== same && !wanted.has(keyOf(place)) && (same || keyOf(place))) {
      advance()?.remove();
    }
    if (same && next instanceof Element) {
      known.delete(key);
      if (same === place) advance();
      else old.insertBefore(same, place);
      morph(same, next);
    } else if (place && !key && !keyOf(place) && place.nodeName === next.nodeName) {
      const current = advance();
      if (current instanceof Element && next instanceof Element) morph(current, next);
      else if (current instanceof Text && next instanceof Text) morphText(current, next.data);
    } else {
      old.insertBefore(document.importNode(next, true), place);
    }
  }
  while (place) advance()?.remove();
}
