/** The request and response of `POST /api/explain`. The Rust types in `core/explain` document each field. */

export interface ExplainRequest {
  source: string;
  destination: string;
  family?: "ipv4" | "ipv6";
  dns?: boolean;
}

export interface Report {
  verdict: "reachable" | "unreliable" | "unreachable" | "inconclusive";
  summary: string;
  cause: string | null;
  known: { code: string; object: string; name: string; problem: string; hint?: string | null }[];
  fix: string | null;
  partial: boolean;
  uninspected: string[];
  source: Party;
  destination: Party;
  protocol: "tcp" | "udp" | "icmp";
  port: number | null;
  addresses: AddressResult[];
  steps: Step[];
}

/** One of several addresses of the destination. The verdict is null if applications skip it. */
export interface AddressResult {
  address: string;
  name: string;
  host: string | null;
  verdict: Report["verdict"] | null;
  cause: string | null;
  summary: string;
}

/** A position in the cluster. All fields are null between hosts and outside the cluster. */
export interface Place {
  host: string | null;
  host_id: string | null;
  container: string | null;
  endpoint_id: string | null;
  network: string | null;
  network_id: string | null;
  interface: string | null;
}

export interface Party extends Place {
  name: string;
  address: string | null;
}

export interface Step extends Place {
  kind: string;
  direction: "request" | "reply";
  status: "ok" | "warning" | "failed" | "unknown" | "not_reached";
  summary: string;
  evidence: string[];
  cause: string | null;
  fix: string | null;
}
