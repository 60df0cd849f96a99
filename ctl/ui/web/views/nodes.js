// The nodes and controllers, and one node.

import { html, nothing } from "../vendor/lit-html.js";
import { actionButton } from "../actions.js";
import { nodeMeters, usage } from "../charts.js";
import { age, badge, facts, heading, nodeLink, loaded, note, section, sortable, table } from "../components.js";
import { eventBrowser } from "../events.js";
import { bytes, nodeState } from "../format.js";
import { dataProblems, faultProblems, problemList } from "../problems.js";
import { byName, currentTasks, hasEnded, matches, resource, serviceOf, state } from "../store.js";
import { replicaTable } from "./services.js";

/** @param {Nodes} document */
const nodeTable = ({ nodes }) =>
  table("nodes", nodes.filter((node) => matches(node.name, ...node.addresses)).sort((a, b) => byName(a.name, b.name)), {
    Node: (node) => nodeLink(node.name),
    State: (node) => [badge(nodeState(node)), node.warnings.length ? html` <span class="note">has warnings</span>` : ""],
    Address: (node) => state.nodes.get(node.name)?.address,
    Replicas: (node) => node.tasks,
    CPU: (node) => nodeMeters(node.name)?.CPU ?? "–",
    Memory: (node) => nodeMeters(node.name)?.Memory ?? "–",
    Disk: (node) => nodeMeters(node.name)?.Disk ?? "–",
    "Reserved CPUs": (node) => sortable(node.reserved_cpus, html`${node.reserved_cpus} of ${node.cpus}`),
    "Reserved memory": (node) => sortable(node.reserved_memory, html`${bytes(node.reserved_memory)} of ${bytes(node.memory)}`),
    Version: (node) => node.agent_version,
  });

/** @param {Cluster} cluster */
const controllerTable = (cluster) =>
  table("controllers", cluster.controllers.filter((controller) => matches(controller.name, controller.address)), {
    Controller: (controller) => controller.name,
    State: ({ leader, reachable }) => badge(reachable ? ["good", leader ? "Leader" : "Follower"] : ["bad", "Unreachable"]),
    Address: (controller) => controller.address,
    Role: (controller) => controller.role,
    "Entries behind": (controller) => controller.lag ?? "–",
    Version: (controller) => controller.release,
  });

export const nodes = () => [
  heading("Nodes", "node ls"),
  loaded(resource("nodes"), nodeTable),
  section("Controllers", loaded(resource("cluster", {}, 3000), controllerTable)),
];

/** @param {ClusterNode} node */
function buttons({ name: node, availability }) {
  /** @type {Cluster | undefined} */
  const cluster = resource("cluster").data;
  const hasOnlyController = state.leader === node && cluster?.controllers.length === 1;
  const effect = hasOnlyController
    ? "It has the only controller, so it stays Ready. All other nodes go Down, and their replicas are replaced on it."
    : "If most controllers are on other hosts, it goes Down, and its replicas are replaced elsewhere.";
  return html`
    <div class="buttons">
      ${availability === "Active" ? nothing : actionButton("Activate", { title: `Activate ${node}`, action: { kind: "activate", node }, effect: "It accepts new replicas again." })}
      ${availability === "Drain" ? nothing : actionButton("Drain", { title: `Drain ${node}`, action: { kind: "drain", node }, effect: "Its replicas move to other nodes, and it gets no new ones." })}
      ${actionButton("Partition", {
        title: `Partition ${node}`,
        action: { kind: "cut", node, seconds: 30 },
        effect: `All its packets to and from other nodes are dropped, except for SSH. ${effect}`,
      })}
      ${actionButton("Drop packets", {
        title: `Drop packets of ${node}`,
        action: { kind: "loss", node, percent: 5, seconds: 30 },
        effect: "This share of its packets to and from other nodes is dropped.",
      })}
    </div>`;
}

/** How to continue without a Down node, for the services that have data there. @param {string} name */
function strandedData(name) {
  /** @type {Volume[]} */
  const volumes = resource("volumes", {}, 10_000).data ?? [];
  const users = new Set(volumes.filter((volume) => volume.nodes.includes(name)).flatMap((volume) => volume.services));
  for (const task of currentTasks()) if (task.node === name) users.add(serviceOf(task));
  return [...users].flatMap(dataProblems);
}

/** @param {string} name */
export function node(name) {
  const node = state.nodes.get(name);
  if (!node) return [heading(name, "node ls"), note("There is no such node. It may have been removed.")];
  return [
    heading(name, `node inspect ${name}`, [badge(nodeState(node)), buttons(node)]),
    problemList([...faultProblems((fault) => fault.node === name), ...(node.state === "Down" ? strandedData(name) : [])]),
    facts([
      [`${node.state} since`, age(node.since)],
      ["Addresses", node.addresses.join(", ")],
      ["Capacity", `${node.cpus} CPUs, ${bytes(node.memory)}`],
      ["Disk", nodeMeters(name)?.Disk],
      ["Kernel", `${node.kernel} ${node.architecture}`],
      ["Agent", node.agent_version],
      ["Labels", Object.entries(node.labels).map((label) => label.join("=")).join(", ")],
    ]),
    node.warnings.map((warning) => html`<pre class="warning">${warning}</pre>`),
    section("Usage", usage({ node: name }, node.state === "Ready", node.cpus || 1)),
    section("Replicas", replicaTable(currentTasks().filter((task) => task.node === name && !hasEnded(task)))),
    section("Events", eventBrowser({ node: name }, false)),
  ];
}
