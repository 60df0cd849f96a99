// The list of services and plain containers, and the tables of services and replicas that several views show.

import { html, nothing } from "../vendor/lit-html.js";
import { age, badge, heading, meter, nodeLink, prose, replicaLink, section, serviceLink, sortable, table, userColumn } from "../components.js";
import { imageName, serviceState, taskState, why } from "../format.js";
import { drainReason } from "../problems.js";
import { byName, currentTasks, matches, replicaOf, serviceOf, state, titleOf } from "../store.js";

/** Excludes replicas that have completed as intended, such as a migration with `restart: no`. @param {Service} service */
export const expectedReplicas = ({ wanted, finished, converged }) => (converged ? Math.max(0, wanted - finished) : wanted);

/** How many replicas are up, or for a job how its runs went. @param {Service} service */
export function progress(service) {
  const { up, wanted, finished, job, runs } = service;
  if (runs) return runs.last ? html`last run ${runs.last.state}, ${age(runs.last.began)}` : "no run yet";
  const expected = expectedReplicas(service);
  if (job || (finished && !expected)) {
    // `finished` also counts replicas that have failed and are not restarted.
    const succeeded = currentTasks().filter((task) => task.state === "Complete" && task.stack === service.stack && task.service === service.service);
    const complete = Math.min(finished, succeeded.length);
    return meter(complete, wanted, `${complete}/${wanted} complete`);
  }
  return meter(up, expected, `${up}/${expected}`);
}

/**
 * Ports without a scheme get no link, and neither do loopback ports, because the browser may be on another host.
 * @param {string} port Such as `8080->80/tcp` or `10.0.0.1:8080->80/tcp`. @param {string} nodeAddress @param {Service["schemes"]} schemes
 */
function portLink(port, nodeAddress, schemes) {
  const [, bound = "0.0.0.0", published] = port.match(/^(?:(.+):)?(\d+)->\d+\/tcp$/) ?? [];
  if (!schemes[published] || bound.startsWith("127.") || bound === "[::1]") return port;
  const nodeHost = nodeAddress.includes(":") ? `[${nodeAddress}]` : nodeAddress;
  const host = ["0.0.0.0", "[::]"].includes(bound) ? nodeHost : bound;
  const url = `${schemes[published]}://${host}:${published}/`;
  return html`<a href=${url} title=${url} target="_blank" rel="noreferrer">${port}</a>`;
}

/** The links use the node of a replica that is up, because some ports are published only there. @param {string} id @param {Service} service */
export function portLinks(id, { ports, schemes, routes = [] }) {
  if (!ports.length && !routes.length) return "–";
  const task = currentTasks().find((task) => task.up && serviceOf(task) === id);
  const address = state.nodes.get(task?.node ?? "")?.address;
  const routeLinks = routes.map((url) => html`<li><a href=${url} target="_blank" rel="noreferrer">${url}</a></li>`);
  const links = ports.map((port) => html`<li>${address ? portLink(port, address, schemes) : port}</li>`);
  return sortable(routes[0] ?? ports[0], html`<ul class="ports">${routeLinks}${links}</ul>`);
}

/** @param {(service: Service) => boolean} isListed */
const rows = (isListed) =>
  [...state.services].filter(([, service]) => isListed(service) && matches(service.name, service.image, serviceState(service)[1], ...service.ports, ...(service.routes ?? []))).sort(([, a], [, b]) => byName(a.name, b.name));

/** @param {(service: Service) => boolean} isListed */
export const serviceTable = (isListed) =>
  table("services", rows(isListed), {
    Service: ([id]) => serviceLink(id),
    State: ([, service]) => badge(serviceState(service)),
    Mode: ([, service]) => service.kind,
    Up: ([, service]) => progress(service),
    Image: ([, service]) => prose(imageName(service.image)),
    Ports: ([id, service]) => portLinks(id, service),
    Changed: ([, service]) => age(service.updated_at),
  });

export function services() {
  const containers = rows((service) => service.container);
  return [
    heading("Services", "services"),
    serviceTable((service) => !service.container),
    containers.length
      ? section("Plain containers", table("containers", containers, {
          Container: ([id]) => serviceLink(id),
          ...userColumn(containers, ([, service]) => service.creator),
          State: ([, service]) => badge(serviceState(service)),
          Image: ([, service]) => prose(imageName(service.image)),
          Ports: ([id, service]) => portLinks(id, service),
          Changed: ([, service]) => age(service.updated_at),
        }))
      : nothing,
  ];
}

/** Why a task is not up or has not moved, and whether it lacks its earlier data. @param {Task} task */
const reasons = (task) => [drainReason(task) ?? why(task.cause), task.data_warning].filter(Boolean).join("; ");

/** @param {Task[]} tasks @param {Record<string, {message: string}>} [choices] Why each is on its node, by ID. */
export const replicaTable = (tasks, choices = {}) =>
  table("replicas", tasks.filter((task) => matches(titleOf(task), task.node, taskState(task)[1])), {
    Replica: replicaLink,
    State: (task) => badge(taskState(task)),
    Node: (task) => nodeLink(task.node),
    Since: (task) => age(task.since),
    Restarts: (task) => task.total_restarts,
    Why: (task) => prose(reasons(task) || choices[task.id]?.message),
  });

/** Tasks that may have ended, newest first, each with a link to its log. @param {string} name @param {Task[]} tasks */
export const attemptTable = (name, tasks) =>
  table(name, tasks.toSorted((a, b) => (a.created < b.created ? 1 : -1)), {
    Task: (task) => (task.started && !task.container ? html`<a href="#/replicas/${replicaOf(task)}/logs/${task.id}" title="Its log"><code>${task.id}</code></a>` : html`<code>${task.id}</code>`),
    State: (task) => badge(taskState(task)),
    Node: (task) => nodeLink(task.node),
    Since: (task) => age(task.since),
    Cause: (task) => prose(reasons(task)),
  });
