/** The response of `GET /api/stats`. The Rust types in `core/model/src/traffic` document each field. */

export interface Stats {
  partial: boolean;
  hosts: { id: string; name: string; sample: Sample | null; error: string | null }[];
}

export interface Sample {
  time: number;
  started: number;
  uptime_ms: number;
  endpoints: { id: string; counters: Counters; egress?: Counters }[];
  networks: { id: string; counters: Counters; egress?: Counters }[];
  parents: { name: string; counters: Counters }[];
  tunnels: { kind: string; network: string | null; counters: Counters }[];
}

export interface Counters {
  rx: Flow;
  tx: Flow;
}

export interface Flow {
  bytes: number;
  packets: number;
  drops: number;
  errors: number;
}
