// One replica, across the tasks that it has had.

import { html } from "../vendor/lit-html.js";
import { actionButton } from "../actions.js";
import { usage } from "../charts.js";
import { badge, canaryTag, facts, heading, nodeLink, note, section, serviceLink, tabs } from "../components.js";
import { eventBrowser } from "../events.js";
import { taskState, why } from "../format.js";
import { log, logCommand } from "../logs.js";
import { causeBox, drainReason, faultProblems, problemList, replicaCause } from "../problems.js";
import { shell } from "../shell.js";
import { replicaOf, resource, serviceOf, state, titleOf } from "../store.js";
import { attemptTable } from "./services.js";

/** @param {string} replica @param {string} title */
const buttons = (replica, title) => html`
  <div class="buttons">
    ${actionButton("Freeze", {
      title: `Freeze ${title}`,
      action: { kind: "freeze", replica, seconds: 30 },
      effect: "Its processes are suspended, as if they hung. If it has a healthcheck, that fails and the replica is replaced.",
    })}
    ${actionButton("Kill", {
      title: `Kill ${title}`,
      action: { kind: "kill", replica },
      effect: "Its container gets SIGKILL, as in a crash. The restart policy decides whether it is replaced.",
    })}
  </div>`;

/** @param {Task} task @param {Query} query @param {boolean} withCause */
const summary = (task, query, withCause) =>
  facts([
    [task.container ? "Container" : "Service", serviceLink(serviceOf(task))],
    ["Node", task.node && nodeLink(task.node)],
    ["Address", task.address],
    ["Health", task.health],
    ["Readiness", task.ready !== null && (task.ready ? "ready" : "not ready")],
    ["Restarts", task.total_restarts],
    ["Why not up", withCause && why(task.cause)],
    ["Why not moved", drainReason(task)],
    ["Warning", task.data_warning],
    ["Why on this node", resource("choices", query).data?.[task.id]?.message],
  ]);

/** @param {string} name `STACK/SERVICE.SLOT` @param {string} tab @param {string} attempt */
export function replica(name, tab, attempt) {
  const tasks = [...state.tasks.values()].filter((task) => replicaOf(task) === name).sort((a, b) => (a.created < b.created ? 1 : -1));
  const task = tasks.at(0);
  const [base, query, title] = [`#/replicas/${name}`, { task: name }, task ? titleOf(task) : name];
  const showsFailure = !tab && task?.cause && taskState(task)[0] === "bad";
  const content = () => {
    if (tab === "logs") return log(base, query, attempt, { replicas: 1, cause: why(task?.cause ?? null), container: task?.container ? title : undefined });
    if (tab === "events") return eventBrowser(query);
    if (tab === "shell" && task) return shell(task, tasks.find((task) => task.state === "Failed"));
    const charts = section("Usage", usage(query, task?.state === "Running"));
    const attempts = task ? section("Last attempts", attemptTable("attempts", tasks)) : "";
    return showsFailure ? [attempts, charts] : [charts, attempts];
  };
  const command = { logs: logCommand(title, attempt), events: `events ${title}`, shell: `exec -it ${title} sh` }[tab] ?? `why ${title}`;
  return [
    heading(title, command, task && [badge(taskState(task)), canaryTag(task), task.state === "Running" ? buttons(name, title) : ""]),
    showsFailure ? causeBox(replicaCause(task, 0, true)) : "",
    problemList(faultProblems((fault) => fault.task === task?.id && task !== undefined)),
    task ? summary(task, query, !showsFailure) : note("This replica does not exist. If it was scaled away or removed, its usage, logs and events may still be here."),
    tabs(base, ["Status", "Logs", "Events", ...(task ? ["Shell"] : [])], tab),
    content(),
  ];
}
