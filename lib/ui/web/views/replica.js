// One replica, across the tasks that it has had.

import { html } from "../vendor/lit-html.js";
import { actionButton } from "../actions.js";
import { usage } from "../charts.js";
import { age, badge, facts, heading, hostLink, note, prose, section, serviceLink, table, tabs } from "../components.js";
import { taskState, why } from "../format.js";
import { log } from "../logs.js";
import { shell } from "../shell.js";
import { replicaOf, resource, serviceOf, state } from "../store.js";

/** @param {string} replica */
const buttons = (replica) => html`
  <div class="buttons">
    ${actionButton("Freeze", {
      title: `Freeze ${replica}`,
      action: { kind: "freeze", replica, seconds: 30 },
      numbers: { seconds: "Seconds" },
      effect: "Its processes are suspended, as if they hung. If it has a healthcheck, that fails and the replica is replaced.",
    })}
    ${actionButton("Kill", {
      title: `Kill ${replica}`,
      action: { kind: "kill", replica },
      effect: "Its container gets SIGKILL, as in a crash. The restart policy decides whether it is replaced.",
    })}
  </div>`;

/** @param {string} name `STACK/SERVICE.SLOT` @param {string} tab */
export function replica(name, tab) {
  const tasks = [...state.tasks.values()].filter((task) => replicaOf(task) === name).sort((a, b) => (a.created < b.created ? 1 : -1));
  const [task] = tasks;
  if (!task) return [heading(name, "ps"), note("There is no such replica. Its service may have been scaled down.")];
  const query = { task: name };
  const charts = usage(query);
  const content = () => {
    if (tab === "logs") return log(query, why(task.cause));
    if (tab === "shell") return shell(task, tasks.find((task) => task.state === "Failed"));
    return [
      section("Usage", charts),
      section("Attempts", table("attempts", tasks, {
        Task: (task) => html`<code>${task.id}</code>`,
        State: (task) => badge(taskState(task)),
        Host: (task) => hostLink(task.node),
        Since: (task) => age(task.since),
        Cause: (task) => prose(why(task.cause)),
      })),
    ];
  };
  const command = { logs: `logs -f ${name}`, shell: `exec -it ${name} sh` }[tab] ?? `why ${name}`;
  return [
    heading(task.name, command, [badge(taskState(task)), task.state === "Running" ? buttons(name) : ""]),
    facts([
      ["Service", serviceLink(serviceOf(task))],
      ["Host", task.node && hostLink(task.node)],
      ["Address", task.address],
      ["Health", task.health],
      ["Readiness", task.ready !== null && (task.ready ? "ready" : "not ready")],
      ["Why not up", why(task.cause)],
      ["Why on this host", resource("choices", query).data?.[task.id]?.message],
    ]),
    tabs(`#/replicas/${name}`, ["Status", "Logs", "Shell"], tab),
    content(),
  ];
}
