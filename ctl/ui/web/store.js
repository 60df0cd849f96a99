// The page's state. Views are functions of it, and are rendered again after every change.

import { SignedOut, abortReads, call, messageOf, search, socket } from "./api.js";

const RECONNECT_MS = 1000;
/** While the data is current, the server sends a message at least every two seconds. */
const SILENCE_MS = 8000;
/** A document is fetched at most this often, however quickly the cluster changes. */
const REFETCH_MS = 1000;

const empty = () => ({
  /** By `STACK/SERVICE`. @type {Map<string, Service>} */
  services: new Map(),
  /** @type {Map<string, Task>} */
  tasks: new Map(),
  /** @type {Map<string, ClusterNode>} */
  nodes: new Map(),
});

export const state = {
  ...empty(),
  /** Counts the updates; 0 until the first has arrived. */
  version: 0,
  access: "view",
  /** The cluster's ID; empty for a standalone controller. */
  cluster: "",
  /** The user, as `ROLE/NAME`. */
  caller: "",
  /** The node on the leader's host, if there is one. */
  leader: "",
  /** Changes with each new connection, and when a node goes Down or returns. Warnings from before may then no longer hold. */
  epoch: "",
  /** @type {Session} */
  session: { write: false, experiments: null, context: null, cluster_name: null },
  /** Since when the data has not been updated, and why. @type {{since: number, why: string} | null} */
  outage: null,
  /** Why the browser is not signed in. */
  signedOut: "",
  /** The text of the search field. */
  search: "",
  /** That text once the user has stopped typing, for searches on the server. */
  settledSearch: "",
  /** The time range of charts, logs and events: the `last` seconds, or `since` and `until` in milliseconds. @type {Query} */
  range: {},
};

export const mayWrite = () => state.session.write && state.access === "operate";

/** @param {...(string | null)} texts */
export const matches = (...texts) => texts.some((text) => text?.toLowerCase().includes(state.search.toLowerCase()));

let render = () => {};
let isScheduled = false;

/** @param {() => void} listener */
export function onChange(listener) {
  render = listener;
}

/** Renders once before the next frame. */
export function changed() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    render();
    sweep();
  });
}

let connections = 0;

/** Keeps the services, tasks and nodes current, and reconnects for as long as the session is valid. */
function watch() {
  const updates = socket("watch");
  // The old data stays on display until the new copy is complete.
  const next = empty();
  const connection = ++connections;
  let [why, heardAt] = ["`rctl ui` does not respond", Date.now()];
  const reconnect = () => {
    clearInterval(watchdog);
    updates.onmessage = updates.onclose = null;
    updates.close();
    state.outage = { since: state.outage?.since ?? heardAt, why };
    changed();
    setTimeout(() => state.signedOut || connect(), RECONNECT_MS);
  };
  // A connection or a controller that hangs closes nothing.
  const watchdog = setInterval(() => {
    if (Date.now() - heardAt < SILENCE_MS) return;
    why = "The controller or the connection to `rctl ui` does not respond.";
    abortReads();
    reconnect();
  }, 500);
  updates.onclose = reconnect;
  updates.onmessage = (message) => {
    const update = JSON.parse(message.data);
    heardAt = Date.now();
    why = update.error ?? why;
    state.leader = update.leader ?? state.leader;
    if (!update.changes) return;
    for (const { kind, key, value } of update.changes) {
      const objects = next[/** @type {keyof typeof next} */ (kind)];
      if (value) objects.set(key, value);
      else objects.delete(key);
    }
    if (update.more) return;
    const epoch = `${connection} ${[...next.nodes.values()].filter((node) => node.state === "Down").map((node) => node.name)}`;
    Object.assign(state, next, { version: state.version + 1, epoch, access: update.access, cluster: update.cluster, caller: update.caller, outage: null });
    changed();
  };
}

export async function connect() {
  watch();
  try {
    [state.session, state.signedOut] = [await call("session"), ""];
  } catch (error) {
    // After any other error the WebSocket fails too, reports that, and reconnects.
    if (error instanceof SignedOut) state.signedOut ||= error.message;
  }
  if (state.version || state.signedOut) changed();
}

/** @type {Map<string, {used: boolean, value: {close(): void}}>} */
const retained = new Map();

/**
 * Creates a value at its first use, and closes it after the first render that does not use it.
 * @template {{close(): void}} T
 * @param {string} key @param {() => T} create @returns {T}
 */
export function retain(key, create) {
  const entry = retained.get(key) ?? { used: true, value: create() };
  entry.used = true;
  retained.set(key, entry);
  return /** @type {T} */ (entry.value);
}

function sweep() {
  for (const [key, entry] of retained) {
    if (!entry.used) {
      entry.value.close();
      retained.delete(key);
    }
    entry.used = false;
  }
}

/** A document from the server, which is fetched again when the cluster has changed. */
class Resource {
  /** @type {any} */
  data = undefined;
  error = "";
  version = -1;
  epoch = "";
  fetchedAt = 0;
  isBusy = false;

  /** @param {string} path @param {number} maxAge */
  async refresh(path, maxAge) {
    const age = Date.now() - this.fetchedAt;
    const isOutdated = age > maxAge || this.epoch !== state.epoch || (maxAge === Infinity && (this.version !== state.version || this.error));
    if (this.isBusy || !isOutdated || age < REFETCH_MS) return;
    [this.isBusy, this.version, this.epoch] = [true, state.version, state.epoch];
    try {
      [this.data, this.error] = [await call(path), ""];
    } catch (error) {
      this.error = messageOf(error);
    }
    [this.isBusy, this.fetchedAt] = [false, Date.now()];
    changed();
  }

  close() {}
}

/**
 * With `maxAge` in milliseconds, for what changes without a change of the cluster's state.
 * @param {string} name @param {Query} [query] @param {number} [maxAge] @returns {{data: any, error: string}}
 */
export function resource(name, query = {}, maxAge = Infinity) {
  const path = `${name}?${search(query)}`;
  const found = retain(path, () => new Resource());
  found.refresh(path, maxAge);
  return found;
}

/** @param {Task} task */
export const serviceOf = (task) => `${task.stack}/${task.service}`;

/** `STACK/SERVICE.SLOT`, which stays the same when the replica gets a new task. @param {Task} task */
export const replicaOf = (task) => `${serviceOf(task)}.${task.slot}`;

/** How a replica is shown: with its stack, or as the name of a plain container. @param {Task} task */
export const titleOf = (task) => (task.container ? task.name : replicaOf(task));

/** @param {Task} task */
export function isCanary(task) {
  const service = state.services.get(serviceOf(task));
  return service?.rollout === "canary" && service.spec_version === task.spec_version;
}

/** @param {Task} task */
export const hasEnded = (task) => ["Complete", "Failed", "Rejected", "Shutdown", "Orphaned"].includes(task.state);

/** Sorts `h2` before `h10`. `Intl.Collator` does too, but loading it delays the first view. @param {string} a @param {string} b */
export function byName(a, b) {
  const [first, second] = [a, b].map((name) => name.replace(/\d+/g, (digits) => digits.padStart(10, "0")));
  return first < second ? -1 : Number(first > second);
}

/** @type {{version: number, tasks: Task[]}} */
let current = { version: -1, tasks: [] };

/** The newest task of each replica, and older ones that still run, in the order of their names. */
export function currentTasks() {
  if (current.version !== state.version) {
    const all = [...state.tasks.values()];
    const replaced = new Set(all.map((task) => task.replaces));
    const isCurrent = (/** @type {Task} */ task) => !hasEnded(task) || (task.desired === "run" && !replaced.has(task.id));
    const order = (/** @type {Task} */ a, /** @type {Task} */ b) =>
      a.stack === b.stack && a.service === b.service
        ? Number(a.slot) - Number(b.slot) || byName(a.slot, b.slot)
        : serviceOf(a) < serviceOf(b) ? -1 : 1;
    current = { version: state.version, tasks: all.filter(isCurrent).sort(order) };
  }
  return current.tasks;
}
