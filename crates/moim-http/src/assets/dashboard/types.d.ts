// The fields of the HTTP API's documents that the dashboard reads. /openapi.json describes them.
// Only the type checker uses this file.

type Tone = "good" | "warn" | "bad" | "info" | "muted";
type Child = Node | string | false | null | undefined | Child[];

interface Overview {
  time_ms: number;
  interval_ms: number;
  status: Status;
  members: Member[];
  totals: {
    nodes: number;
    reads_per_second: number;
    writes_per_second: number;
    failures_per_second: number;
    hints: number;
    write_retries: number;
  };
  findings: Finding[];
  recent: ClusterHistory;
}

interface Status {
  cluster_name: string | null;
  commit: string | null;
  version: string;
  node: string;
  ring_version: number | null;
  nodes: number;
  nodes_up: number;
  machines: number;
  redundancy: CopyCounts[];
  ring_change?: RingChange;
}

interface CopyCounts {
  namespaces: string[];
  copies_wanted: number;
  copies_possible: number;
  partitions: number;
  lacking: number;
  without_copy: number;
  by_copies: number[];
}

interface RingChange {
  version: number;
  stage: string;
  members_before: number;
  members_after: number;
  copies: number;
  copies_left: number;
  nodes: { node: string; role: string; heard: boolean; left: number; total: number }[];
  asked: string[];
  waits_for?: string;
  stalled: boolean;
}

interface Member {
  seen: {
    node: string;
    self: boolean;
    state: string;
    state_for_ms: number;
    agreed: string;
    agreed_for_ms: number;
    phi: number;
    reporters: string[];
    heartbeat: number;
    heartbeat_age_ms: number;
    peer_protocol: string | null;
    dc: string;
    zone: string;
    share: number;
    addresses: { http: string; redis: string; peer: string };
  };
  answers: boolean;
  report: {
    version: string;
    commit: string | null;
    unreachable: string[] | null;
    uptime_ms: number;
    ready: boolean;
    reason: string | null;
    readiness_for_ms: number | null;
    local: Local;
  } | null;
}

interface Local {
  keys: number | null;
  keys_estimate: number;
  memory_bytes: number;
  cache_bytes: number;
  disk_bytes: number;
  cpu_cores: number | null;
  connections: number | null;
  disk_room: string;
  disk_available_bytes: number;
  disk_size_bytes: number;
  reads_per_second: number;
  writes_per_second: number;
  failures_per_second: number;
  p99_ms: number | null;
  tasks: number;
  hints: number;
  exchanged_keys: number | null;
  transfers: { reason: string; left: number; total: number; stalled: boolean }[];
}

interface Finding {
  severity: "critical" | "warning" | "note";
  check: string;
  server: string | null;
  problem: string;
  remedy: string;
  consequence: boolean;
}

interface ClusterHistory {
  step_ms: number;
  points: Point[];
  events: ClusterEvent[];
}

interface Point {
  time_ms: number;
  nodes: number;
  reads: number;
  writes: number;
  unavailable: number;
  timeouts: number;
  overloaded: number;
  read_p50_us: number | null;
  read_p99_us: number | null;
  write_p50_us: number | null;
  write_p99_us: number | null;
  hints: number;
  write_retries: number;
  replication_lag_ms: number | null;
  read_repairs: number;
  exchanged_keys: number;
  commits: number;
  cache_hits: number;
  cache_misses: number;
  cpu_cores: number | null;
  memory_bytes: number | null;
  connections: number | null;
}

interface SlowCommand {
  time_ms: number;
  node: string;
  command: string;
  key_base64?: string;
  duration_us: number;
  client: string;
  client_name: string;
}

interface ClusterEvent {
  time_ms: number;
  kind: string;
  local: boolean;
  node?: string;
  namespace?: string;
  count?: number;
}

interface RingTable {
  members: RingMember[];
  owner_runs: [number, number, number][];
}

interface Ring extends RingTable {
  version: number;
  partitions: number;
  next?: RingTable;
}

interface RingMember {
  node: string;
  dc: string;
  zone: string;
  partitions: number;
  share: number;
}

interface Namespace {
  name: string;
  n: number | Record<string, number>;
  next_n?: number | Record<string, number>;
  r: string;
  w: string;
  conflict: string;
  mode: string;
  key_by_key?: boolean;
  read_leases?: boolean;
  ttl_ms: number | null;
  max_bytes?: number;
  when_full?: string;
}

type NamespaceFigures = Record<"keys" | "bytes" | "requests" | "hits" | "misses" | "evictions" | "rejections", number>;

interface Namespaces {
  namespaces: Namespace[];
  figures: Record<string, NamespaceFigures>;
  in_split: Record<string, string>;
}

interface HotItem {
  operations_per_second: number;
  share: number;
  partition: number;
  owners: string[];
}

interface Hot {
  keys: (HotItem & { namespace: string; key?: string; key_base64?: string; key_bytes: number; cut: boolean })[];
  partitions: HotItem[];
}

interface KeysPage {
  keys: string[];
  keys_base64?: string[];
  cursor?: string;
}

interface KeyOwners {
  slot: number;
  partition: number;
  replicas: Replica[];
}

interface Preview {
  length: number;
  elements: string[][];
  parts_bytes: number[][];
  fields_expire_ms: (number | null)[];
}

interface Replica {
  node: string;
  state: "missing" | "held" | "unknown";
  why?: string;
  clock?: Record<string, string>;
  versions?: Version[];
  type?: string;
  collection?: Collection;
}

interface Version {
  dot: string;
  version: string;
  state: "value" | "deleted" | "expired";
  written_ms: number;
  expires_ms: number | null;
  value?: string;
  value_bytes?: number;
}

interface Collection {
  base64: boolean;
  fields?: Record<string, string>;
  fields_expire_ms?: Record<string, number>;
  items?: string[];
  members?: string[];
  scored_members?: { member: string; score: string }[];
  entries?: { id: string; fields: [string, string][] }[];
}
