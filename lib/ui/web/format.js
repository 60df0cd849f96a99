// Numbers, times and states as text.

import { currentTasks, hasEnded } from "./store.js";

/** @param {number} value */
const short = (value) => `${Number(value.toPrecision(value < 100 ? 2 : 4).replace(/^(\d{3,})\..*/, "$1"))}`;

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(4, Math.max(0, Math.floor(Math.log2(count || 1) / 10)));
  return `${short(count / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} value */
export const percent = (value) => `${short(value)} %`;

/** @param {number} milliseconds */
export const duration = (milliseconds) =>
  milliseconds < 1000 ? `${short(milliseconds)} ms` : `${short(milliseconds / 1000)} s`;

/** @param {number} milliseconds */
export function span(milliseconds) {
  const seconds = Math.round(Math.abs(milliseconds) / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 2 * 86400 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

/** @param {string} time */
export function relative(time) {
  const ahead = Date.parse(time) - Date.now();
  return ahead > 500 ? `in ${span(ahead)}` : `${span(ahead)} ago`;
}

/** The local time of day. @param {string} time */
export const clock = (time) => new Date(time).toTimeString().slice(0, 8);

/** @param {number} count @param {string} noun */
export const plural = (count, noun) => `${String(count).replace(/\B(?=(\d{3})+$)/g, ",")} ${noun}${count === 1 ? "" : "s"}`;

/** A cause, with the times in it as local times. @param {Cause | null} cause */
export const why = (cause) => cause?.message.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, clock) ?? "";

/** An image's name without its digest. @param {string} image */
export const imageName = (image) => image.replace(/@sha256:.*|(?<=^sha256:.{12}).*/, "");

/** @param {Task} task @returns {[Tone, string]} */
export function taskState(task) {
  if (["Failed", "Rejected", "Orphaned", "Unknown"].includes(task.state)) return ["bad", task.state];
  if (["Complete", "Shutdown"].includes(task.state)) return ["off", task.state];
  if (task.desired === "stop") return ["off", "Stopping"];
  if (task.paused) return ["off", "Paused"];
  if (task.health === "unhealthy") return ["bad", "Unhealthy"];
  if (task.up) return ["good", task.health ? "Healthy" : "Running"];
  if (task.cause?.kind === "backoff") return ["bad", "Backoff"];
  if (task.state !== "Running") return [task.cause?.kind === "no_node" ? "bad" : "busy", task.state];
  return ["busy", task.ready === false ? "Not ready" : "Starting"];
}

/** @type {Record<string, [Tone, string]>} */
const SERVICE_STATES = {
  ok: ["good", "Running"], running: ["good", "Running"], starting: ["busy", "Starting"], updating: ["busy", "Updating"],
  degraded: ["bad", "Degraded"], unschedulable: ["bad", "Unschedulable"], "crash-looping": ["bad", "Crash-looping"],
  "update-failed": ["bad", "Update failed"], failed: ["bad", "Failed"], scheduled: ["off", "Scheduled"],
  finished: ["off", "Complete"], stopping: ["off", "Stopping"], stopped: ["off", "Stopped"], removing: ["off", "Removing"],
};

/** @param {Service} service @returns {[Tone, string]} */
export function serviceState(service) {
  if (["ok", "starting", "updating"].includes(service.state)) {
    if (service.rollout === "rolled_back") return ["bad", "Rolled back"];
    if (service.rollout === "canary") return ["busy", "Canary"];
    if (service.rollout === "paused") return ["busy", "Update paused"];
    if (service.wanted === 0) return ["off", "No replicas"];
  }
  return SERVICE_STATES[service.state];
}

/** @param {Host} node @returns {[Tone, string]} */
export function nodeState(node) {
  if (node.maintenance_until) return ["busy", "Maintenance"];
  if (node.state === "Down") return ["bad", "Down"];
  if (node.availability !== "Drain") return node.availability === "Active" ? ["good", "Ready"] : ["off", "Paused"];
  const left = currentTasks().filter((task) => task.node === node.name && !hasEnded(task)).length;
  return left ? ["busy", `Draining, ${left} left`] : ["off", "Drained"];
}
