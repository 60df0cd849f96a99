// The documents that the server sends, as far as the page uses them. Times are RFC 3339.

type Template = import("lit-html").TemplateResult;
type Tone = "good" | "busy" | "bad" | "off";
type Query = Record<string, string | number | boolean>;

interface Session { write: boolean; experiments: string | null; context: string | null; cluster_name: string | null }

interface Cause { kind: string; message: string }

interface Service {
  name: string; stack: string; service: string; mode: string; kind: string; state: string; image: string; ports: string[];
  routes?: string[]; creator?: string;
  /** By published port. */
  schemes: Record<string, string>;
  wanted: number; up: number; updated: number; finished: number; spec_version: number;
  converged: boolean; removing: boolean; stopped: boolean; applied: boolean; job: boolean; container: boolean;
  waits: string | null; data_warnings?: string[]; health_warnings?: string[]; updated_at: string;
  rollout: "done" | "updating" | "paused" | "canary" | "rolled_back" | "undone" | "failed";
  autoscale?: { min: number; max: number };
  metrics?: string[]; proxied?: boolean;
  runs?: { next: string | null; last: { state: string; began: string; ended: string | null } | null };
}

interface Task {
  id: string; name: string; stack: string; service: string; slot: string; node: string | null;
  desired: "run" | "stop"; state: string; health: string | null; ready: boolean | null; paused: boolean; up: boolean;
  cause: Cause | null; address: string | null; total_restarts: number; spec_version: number; container: boolean;
  created: string; since: string; started: string | null; not_before: string | null; replaces: string | null;
  data_warning?: string;
}

interface ClusterNode {
  name: string; state: string; availability: string; maintenance_until?: string; since: string; addresses: string[];
  tasks: number; cpus: number; reserved_cpus: number; memory: number; reserved_memory: number;
  labels: Record<string, string>; agent_version: string; kernel: string; architecture: string; warnings: string[];
  /** The address that other hosts use. Only in `state.nodes`. */
  address?: string | null;
}

interface Fault { id: string; what: string; node: string; by: string; until: string; task?: string }
interface Nodes { nodes: ClusterNode[]; faults: Fault[]; rescheduling_paused: boolean }

interface Cluster {
  cluster: string | null; leader: string | null; encrypted: boolean;
  controllers: { name: string; address: string; role: string; leader: boolean; reachable: boolean; lag: number | null; release: string }[];
}

interface ClusterEvent {
  at: string; first_at: string; count: number; text: string; severity: "info" | "warning" | "error"; kind: string;
  action: string | null; user: string | null; node: string | null;
  stack?: string; service?: string; slot?: string; task?: string; controller?: string;
}
interface Events { events: ClusterEvent[]; has_more: boolean; forgotten: string | null }

interface Incident {
  at: string; name: string; service: string; slot: string; node: string | null; cause: Cause;
  successor: { node: string | null } | null; removed: boolean; milliseconds: Record<string, number | null>;
}

interface FieldChange { path: string; before: string | null; after: string | null }
interface Change { service: string; action: string; fields: FieldChange[] }
interface Revision {
  revision: number; at: string; by: string; again: number | null; rolled_back: boolean; never_up: string[]; changes: Change[];
  commit: { id: string; has_edits: boolean } | null; files: { kind: string; name: string; action: string }[];
}

interface ServicePlan extends Change {
  slots: { slot: string; action: string; node: string | null; cause: Cause | null }[];
  is_database?: boolean; failover?: string[];
  warnings?: string[]; docker_api?: string; scaling: string | null; hold?: { kind: string; replicas: number | null };
  volumes?: { volume: string; nodes: string[]; is_new: boolean }[]; directories?: { source: string; nodes: string[] }[];
}

interface Plan {
  command: string; base: string; warnings: string[]; services: ServicePlan[];
  networks: { network: string; action: string }[]; files: { name: string; action: string }[];
  snapshots: Record<string, string>;
}

/** Counters, except for memory and files. `at` is in microseconds since the node's boot. */
interface Sample {
  id: string; at: number; cpu: number; cpus: number; memory: number; memory_limit: number; network: number; disk: number;
  files: number | null; files_limit: number | null;
}
/** Rates, except for memory. `at` is in milliseconds since the epoch. */
interface Point { at: number; cpu: number; memory: number; network: number; disk: number }
interface PastUsage { step: number; points: Point[]; gaps: string[] }
interface MetricSeries {
  kind: string; name: string; value: number | null; error: string | null; step: number; points: { at: number; value: number }[];
}
interface FailureCause {
  count: number; status: number; cause: string; last_time: string; last_request: string; last_replica: string | null;
}
interface LogLine { at: string; replica: string; task: string; text: string; partial: boolean }

interface Volume {
  copy_reason: string | null; copied: string | null;
  name: string; nodes: string[]; unknown_on: string[]; services: string[]; created: string | null; creator: string | null;
  as_sent: boolean; moving_to: string | null; copy_of: string | null; copy_role: string | null; snapshot: boolean;
  default_copy: boolean; remote_copy_on: string | null; remote_copy_time: string | null; copy_obstacle: string | null;
}
interface VolumeSizes { measured: string; bytes: Record<string, number> }
interface Network { name: string; subnet: string; internal: boolean; used: number; addresses: number; services: Record<string, unknown> }
interface StoredImage { id: string; names: string[]; node: string; size: number; creators: Record<string, string> }
