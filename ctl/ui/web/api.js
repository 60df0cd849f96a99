// Requests to `rctl ui`.

const KEY = "roster-session";

/** The browser is not signed in, or `rctl ui` was restarted. */
export class SignedOut extends Error {}

const session = () => localStorage.getItem(KEY) ?? "";

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @param {Query} query */
export const search = (query) => new URLSearchParams(Object.entries(query).map(([name, value]) => [name, `${value}`]));

let reads = new AbortController();

/** Ends the GET requests in progress, which would wait forever on a connection that hangs. */
export function abortReads() {
  reads.abort();
  reads = new AbortController();
}

/** @param {string} path @param {string} token @param {unknown} [body] */
async function request(path, token, body) {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
  const options = body === undefined ? { headers, signal: reads.signal } : { headers, method: "POST", body: JSON.stringify(body) };
  const response = await fetch(path, options).catch((error) => {
    throw new Error(error.name === "AbortError" ? "The request got no response." : "`rctl ui` does not respond");
  });
  if (response.ok) return response;
  throw new (response.status === 401 ? SignedOut : Error)(await response.text());
}

/** Exchanges the token in the address for a session. @param {string} token */
export async function signIn(token) {
  localStorage.setItem(KEY, await (await request("/login", token, {})).text());
}

/** A GET, or with a body a POST. @param {string} path @param {unknown} [body] @returns {Promise<any>} */
export async function call(path, body) {
  return (await request(`/api/${path}`, session(), body)).json();
}

/** Saves a response as a file. A link could not send the session. @param {string} path @param {string} name */
export async function download(path, name) {
  const href = URL.createObjectURL(await (await request(`/api/${path}`, session())).blob());
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Without a session, the server refuses the connection; an empty protocol name would throw. @param {string} path @param {Query} [query] */
export function socket(path, query = {}) {
  return new WebSocket(`ws://${location.host}/api/${path}?${search(query)}`, ["roster", session() || "none"]);
}
