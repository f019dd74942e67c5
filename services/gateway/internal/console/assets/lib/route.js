// The URL's fragment holds the page and its filters, such as #/dead-letters?cause=1f3a.

import { queryString } from './api.js';

/** Returns the URL of a page, or of one item on it. */
export const href = (page, query, id) => `#/${page}${id ? `/${encodeURIComponent(id)}` : ''}${queryString(query)}`;

export function navigate(page, query, id) {
  location.hash = href(page, query, id);
}

/** Returns the page, item id and query of the current URL. */
export function currentRoute() {
  const [, page, id, search] = location.hash.match(/^#?\/?([^/?]*)\/?([^?]*)\??(.*)$/);
  const query = Object.fromEntries(new URLSearchParams(search));
  try {
    return { page, id: decodeURIComponent(id), query };
  } catch {
    return { page, id, query }; // the id has a malformed escape
  }
}

/** Changes query parameters of the current page. */
export function setQuery(changes) {
  const { page, id, query } = currentRoute();
  navigate(page, { ...query, ...changes }, id);
}

/** Is like setQuery, but neither reloads the page nor adds a history entry. */
export function replaceQuery(changes) {
  const { page, id, query } = currentRoute();
  history.replaceState(null, '', href(page, { ...query, ...changes }, id));
}
