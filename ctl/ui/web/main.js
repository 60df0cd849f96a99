// The page's frame and routes.

import { html, nothing, render } from "./vendor/lit-html.js";
import { dialog } from "./actions.js";
import { note, withCode } from "./components.js";
import { span } from "./format.js";
import { changed, mayWrite, onChange, state } from "./store.js";
import { overview } from "./views/overview.js";

/** @typedef {(path: string[]) => unknown} View */

/** By the first part of the path; a view gets the others. Each is loaded at its first use. @type {Record<string, () => Promise<View>>} */
const VIEWS = {
  async stacks() {
    const { stack, stacks } = await import("./views/stacks.js");
    return ([name, tab = "", attempt = ""]) => (name ? stack(name, tab, attempt) : stacks());
  },
  async services() {
    const [{ service }, { services }] = await Promise.all([import("./views/service.js"), import("./views/services.js")]);
    return ([stack, name, tab = "", attempt = ""]) => (name ? service(`${stack}/${name}`, tab, attempt) : services());
  },
  async replicas() {
    const { replica } = await import("./views/replica.js");
    return ([stack, name, tab = "", attempt = ""]) => replica(`${stack}/${name}`, tab, attempt);
  },
  async nodes() {
    const { node, nodes } = await import("./views/nodes.js");
    return ([name]) => (name ? node(name) : nodes());
  },
  events: async () => (await import("./views/events.js")).events,
  volumes: async () => (await import("./views/volumes.js")).volumes,
  networks: async () => (await import("./views/resources.js")).networks,
  images: async () => (await import("./views/resources.js")).images,
  faults: async () => (await import("./views/faults.js")).faults,
  experiments: async () => (await import("./views/experiments.js")).experiments,
  apply: async () => (await import("./views/apply.js")).apply,
};

/** @type {Map<string, View>} */
const loadedViews = new Map([["overview", overview]]);

/** @param {string} name @returns {View} */
function view(name) {
  const message = (/** @type {string} */ title, /** @type {string} */ text) => () => html`<h1>${title}</h1>${note(text)}`;
  if (!loadedViews.has(name) && Object.hasOwn(VIEWS, name)) {
    loadedViews.set(name, message("Loading…", ""));
    VIEWS[name]()
      .catch(() => message("Not loaded", "`rctl ui` did not send this view. Reload the page."))
      .then((view) => loadedViews.set(name, view))
      .then(changed);
  }
  return loadedViews.get(name) ?? message("Not found", "There is no such view.");
}

const MENU = ["Overview", "Stacks", "Services", "Nodes", "Events", "Volumes", "Networks", "Images", "Faults", "Experiments"];

const SEARCH_DELAY_MS = 300;

/** @param {string} name @param {string[]} path */
function content(name, path) {
  if (state.signedOut) return html`<h1>Not signed in</h1>${note(state.signedOut)}`;
  if (!state.version) return html`<h1>Roster</h1>${note("Connecting…")}`;
  return view(name)(path);
}

function outage() {
  if (!state.outage || state.signedOut) return nothing;
  const age = state.version ? html`This data is <span aria-live="off">${span(Date.now() - state.outage.since)}</span> old.` : "";
  return html`<p class="outage"><b>No connection to the cluster.</b> ${age} Reconnecting… <span class="reason">${withCode(state.outage.why)}</span></p>`;
}

/** @param {Event} event */
function searched(event) {
  const text = (state.search = /** @type {HTMLInputElement} */ (event.target).value);
  changed();
  setTimeout(() => {
    if (state.search !== text) return;
    state.settledSearch = text;
    changed();
  }, SEARCH_DELAY_MS);
}

const searchField = () => /** @type {HTMLInputElement} */ (document.querySelector("[type=search]"));

/** On a narrow screen, the navigation is hidden until the user opens it. */
let isMenuOpen = false;

/** @param {boolean} isOpen */
function setMenuOpen(isOpen) {
  isMenuOpen = isOpen;
  changed();
}

/** Tells the pages of several clusters apart: the user's name for this one, or else its ID. */
const clusterName = () => (state.version ? state.session.cluster_name || state.cluster || "standalone" : "");

function identity() {
  if (!state.version) return nothing;
  const [role, user = role] = state.caller.split("/");
  return html`
    <div class="identity">
      <b title="Cluster ${state.cluster || clusterName()}">${clusterName()}</b>
      <small title=${user ? `User ${user}, with the role ${role}` : nothing}>${[user, mayWrite() ? "" : "read-only"].filter(Boolean).join(" · ")}</small>
    </div>`;
}

function page() {
  const [name = "overview", ...path] = location.hash.split("/").slice(1).filter(Boolean);
  const section = name === "replicas" ? "services" : name;
  const link = (/** @type {string} */ title) =>
    html`<a href="#/${title.toLowerCase()}" aria-current=${title.toLowerCase() === section ? "page" : nothing}>${title}</a>`;
  return html`
    <header>
      <span class="brand"><img src="/icon.svg" alt="" /><span>Roster</span></span>
      ${identity()}
      <button class="menu" aria-expanded=${isMenuOpen} @click=${() => setMenuOpen(!isMenuOpen)}>Menu</button>
      <nav aria-label="Views" @click=${() => setMenuOpen(false)}>${MENU.map(link)}${mayWrite() ? link("Apply") : nothing}</nav>
      <input type="search" aria-label="Search this view" placeholder="Search  /" @input=${searched} />
    </header>
    <main tabindex="-1" class=${state.outage && state.version && !state.signedOut ? "stale" : ""}><div role="status">${outage()}</div>${content(name, path)}</main>
    ${dialog()}`;
}

onChange(() => {
  render(page(), document.body);
  document.title = [document.querySelector("h1")?.textContent, clusterName(), "Roster"].filter(Boolean).join(" · ");
});

addEventListener("hashchange", () => {
  if (location.hash.startsWith("#token=")) return location.reload();
  document.querySelector("dialog")?.close();
  state.search = state.settledSearch = searchField().value = "";
  if (!document.activeElement?.closest(".tabs, .toolbar")) document.querySelector("main")?.focus({ preventScroll: true });
  scrollTo(0, 0);
  changed();
});

addEventListener("keydown", (event) => {
  if (event.key !== "/" || document.activeElement?.closest("input, select, textarea, dialog")) return;
  event.preventDefault();
  searchField().focus();
});

// Ages are relative to the current time.
setInterval(changed, 1000);
if (state.version || state.signedOut) changed();
