// Calls the gateway. URLs are relative, so that a proxy can serve the console under a path prefix.

const keyItem = 'waybill.session-key';
const logoutErrorItem = 'waybill.logout-error';

/** The caller and the gateway, as last reported by loadSession. */
export let session = {};

/** An error response. Its code is a Waybill error code, or NETWORK if the gateway did not respond. */
export class APIError extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

/** Returns "?name=value&…" without the empty values, or "" if there are none. */
export function queryString(query = {}) {
  const text = String(new URLSearchParams(Object.entries(query).filter(([, value]) => value || value === 0)));
  return text && `?${text}`;
}

async function send(method, url, { body, signal, headers } = {}) {
  const key = localStorage.getItem(keyItem);
  let response;
  try {
    response = await fetch(url, { method, body, signal, headers: { ...(key && { 'Waybill-Session-Key': key }), ...headers } });
  } catch (error) {
    if (signal?.aborted) throw error;
    const outcome = method === 'GET' ? '' : ' The operation may still have taken effect.';
    throw new APIError('NETWORK', `The gateway did not respond. Check that it is running and reachable.${outcome}`);
  }
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  if (response.status === 401 && url.startsWith('api/')) dispatchEvent(new Event('session-ended'));
  const details = (problem.errors ?? []).map((e) => [e.location, e.message].filter(Boolean).join(': '));
  throw new APIError(problem.code ?? 'NETWORK', [problem.detail ?? `The request failed with HTTP status ${response.status}.`, ...details].join('; '));
}

/** Sends a request to the HTTP API and returns the Response. It throws an APIError for an error status. */
export const request = (method, path, query, options) => send(method, `api/v1${path}${queryString(query)}`, options);

const readJSON = (response) => response.json().catch(() => {
  throw new APIError('NETWORK', 'The response was interrupted or is not JSON. Check the connection and any proxy.');
});

export const get = async (path, query, signal) => readJSON(await request('GET', path, query, { signal }));

/** Is like get, but keeps the digits of each large integer. Only JSON.stringify can show such a value. */
export async function getExact(path, query, signal) {
  const text = await (await request('GET', path, query, { signal })).text().catch(() => '');
  const keep = (_, value, { source }) => (Number.isInteger(value) && !Number.isSafeInteger(value) ? JSON.rawJSON(source) : value);
  return readJSON({ json: async () => JSON.parse(text, keep) });
}

/** Posts a body, which is an object or JSON text, and returns the parsed response. */
export async function post(path, body, signal) {
  const options = body && { body: typeof body === 'string' ? body : JSON.stringify(body), headers: { 'Content-Type': 'application/json' } };
  return readJSON(await request('POST', path, {}, { ...options, signal }));
}

// maxPages bounds the load that one refresh puts on the mesh.
const maxPages = 5;

/** Reads a list that is ordered by the field name. The result has `more` set if the list is incomplete. */
export async function list(path, field, name, query, signal) {
  const all = { items: [], missing: [], more: true };
  for (let i = 0; i < maxPages && all.more; i++) {
    const page = await get(path, { ...query, after: all.items.at(-1)?.[name] }, signal);
    all.items.push(...(page[field] ?? []));
    all.missing = [...new Set([...all.missing, ...(page.missing ?? [])])];
    all.more = Boolean(page.more);
  }
  return all;
}

export async function loadSession() {
  session = await readJSON(await send('GET', 'console/session'));
}

export async function logIn(token) {
  const { key } = await readJSON(await send('POST', 'console/session', { headers: { Authorization: `Bearer ${token}` } }));
  localStorage.setItem(keyItem, key);
}

/** Ends the session. Deleting the key ends it in this browser, even if the gateway is unreachable. */
export async function logOut() {
  const ended = send('DELETE', 'console/session');
  localStorage.removeItem(keyItem);
  sessionStorage.clear();
  await ended.catch((error) => sessionStorage.setItem(logoutErrorItem, error.message));
}

/** Returns, once, why the mesh has not confirmed the last logout, or null. */
export function takeLogoutError() {
  const message = sessionStorage.getItem(logoutErrorItem);
  sessionStorage.removeItem(logoutErrorItem);
  return message;
}
