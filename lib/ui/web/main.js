// The page's frame and routes.

import { html, nothing, render } from "./vendor/lit-html.js";
import { dialog } from "./actions.js";
import { messageOf, signIn } from "./api.js";
import { note } from "./components.js";
import { span } from "./format.js";
import { changed, connect, mayWrite, onChange, state } from "./store.js";
import { apply } from "./views/apply.js";
import { experiments } from "./views/experiments.js";
import { faults } from "./views/faults.js";
import { host, hosts } from "./views/hosts.js";
import { overview } from "./views/overview.js";
import { replica } from "./views/replica.js";
import { images, networks, volumes } from "./views/resources.js";
import { service } from "./views/service.js";
import { services } from "./views/services.js";
import { timeline } from "./views/timeline.js";

/** By the first part of the path; a view gets the others. @type {Record<string, (path: string[]) => unknown>} */
const VIEWS = {
  overview,
  services: ([stack, name, tab = ""]) => (name ? service(`${stack}/${name}`, tab) : services()),
  replicas: ([stack, name, tab = ""]) => replica(`${stack}/${name}`, tab),
  hosts: ([name]) => (name ? host(name) : hosts()),
  timeline,
  volumes,
  networks,
  images,
  faults,
  experiments,
  apply,
};

const MENU = ["Overview", "Services", "Hosts", "Timeline", "Volumes", "Networks", "Images", "Faults", "Experiments"];

/** @param {string} name @param {string[]} path */
function content(name, path) {
  if (state.signedOut) return html`<h1>Not signed in</h1>${note(state.signedOut)}`;
  if (!state.version) return html`<h1>Roster</h1>${note("Connecting…")}`;
  return Object.hasOwn(VIEWS, name) ? VIEWS[name](path) : html`<h1>Not found</h1>${note("There is no such view.")}`;
}

function outage() {
  if (!state.outage || state.signedOut) return nothing;
  const age = state.version ? html`This data is <span aria-live="off">${span(Date.now() - state.outage.since)}</span> old.` : "";
  return html`<p class="outage"><b>No connection to the cluster.</b> ${age} Reconnecting… <small>${state.outage.why}</small></p>`;
}

/** @param {Event} event */
function searched(event) {
  state.search = /** @type {HTMLInputElement} */ (event.target).value;
  changed();
}

const searchField = () => /** @type {HTMLInputElement} */ (document.querySelector("[type=search]"));

function page() {
  const [name = "overview", ...path] = location.hash.split("/").slice(1).filter(Boolean);
  const section = name === "replicas" ? "services" : name;
  const link = (/** @type {string} */ title) =>
    html`<a href="#/${title.toLowerCase()}" aria-current=${title.toLowerCase() === section ? "page" : nothing}>${title}</a>`;
  return html`
    <header>
      <span class="brand"><img src="/icon.svg" alt="" />Roster <small>${state.session.context}</small></span>
      <nav aria-label="Views">${MENU.map(link)}${mayWrite() ? link("Apply") : nothing}</nav>
      ${mayWrite() || !state.version ? nothing : html`<small class="note">read-only</small>`}
      <input type="search" aria-label="Filter this view" placeholder="Filter  /" @input=${searched} />
    </header>
    <main tabindex="-1"><div role="status">${outage()}</div>${content(name, path)}</main>
    ${dialog()}`;
}

onChange(() => {
  render(page(), document.body);
  document.title = `${document.querySelector("h1")?.textContent} · Roster`;
});

async function useToken() {
  const token = location.hash.match(/^#token=(\w+)/)?.[1];
  if (!token) return;
  history.replaceState(null, "", "#/overview");
  // `connect` clears the error if this browser is signed in already.
  await signIn(token).catch((error) => (state.signedOut = messageOf(error)));
}

addEventListener("hashchange", () => {
  if (location.hash.startsWith("#token=")) return location.reload();
  state.search = searchField().value = "";
  if (!document.activeElement?.closest(".tabs")) document.querySelector("main")?.focus({ preventScroll: true });
  scrollTo(0, 0);
  changed();
});

addEventListener("keydown", (event) => {
  if (event.key !== "/" || document.activeElement?.closest("input, textarea, dialog")) return;
  event.preventDefault();
  searchField().focus();
});

// Ages are relative to the current time.
setInterval(changed, 1000);
changed();
await useToken();
await connect();
