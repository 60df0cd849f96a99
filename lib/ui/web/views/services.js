// The list of services, and the table of replicas that several views show.

import { age, badge, commas, heading, hostLink, meter, prose, replicaLink, serviceLink, table } from "../components.js";
import { imageName, serviceState, taskState, why } from "../format.js";
import { byName, matches, replicaOf, state } from "../store.js";

export function services() {
  const rows = [...state.services].filter(([, service]) => matches(service.name, service.image)).sort(([, a], [, b]) => byName(a.name, b.name));
  return [
    heading("Services", "services"),
    table("services", rows, {
      Service: ([id]) => serviceLink(id),
      State: ([, service]) => badge(serviceState(service)),
      Up: ([, { up, wanted }]) => meter(up, wanted, `${up}/${wanted}`),
      Image: ([, service]) => imageName(service.image),
      Ports: ([, service]) => commas(service.ports),
      Changed: ([, service]) => age(service.updated_at),
    }),
  ];
}

/** @param {Task[]} tasks @param {Record<string, {message: string}>} [choices] Why each is on its host, by ID. */
export const replicaTable = (tasks, choices = {}) =>
  table("replicas", tasks.filter((task) => matches(replicaOf(task), task.name, task.node, taskState(task)[1])), {
    Replica: replicaLink,
    State: (task) => badge(taskState(task)),
    Host: (task) => hostLink(task.node),
    Since: (task) => age(task.since),
    Restarts: (task) => task.total_restarts,
    Why: (task) => prose(why(task.cause) || choices[task.id]?.message),
  });
