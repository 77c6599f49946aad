/** Sends requests to the web server. */

import type { ExplainRequest, Report } from "./explain.ts";
import { getToken } from "./token.ts";

const POLL_TIMEOUT_MS = 15_000;
/** Longer than the server waits for the daemon, so that its more precise message arrives. */
const EXPLAIN_TIMEOUT_MS = 130_000;

/** A failed request. `status` is the HTTP status, or 0 if no response arrived from the web server. */
export class ApiError extends Error {
  readonly status: number;
  readonly hint: string | null;

  constructor(status: number, message: string, hint: string | null = null) {
    super(message);
    this.status = status;
    this.hint = hint;
  }

  static from(error: unknown): ApiError {
    return error instanceof ApiError ? error : new ApiError(0, "the web server did not respond");
  }
}

async function send(path: string, timeoutMs: number, init: RequestInit): Promise<Response> {
  const headers = new Headers(init.headers);
  const token = getToken();
  if (token) headers.set("Authorization", `Bearer ${token}`);
  const response = await fetch(`api/${path}`, { ...init, headers, signal: AbortSignal.timeout(timeoutMs) });
  if (response.ok || response.status === 304) return response;
  const body: { error?: string; hint?: string | null } = await response.json().catch(() => ({}));
  if (body.error) throw new ApiError(response.status, body.error, body.hint);
  // The web server explains its errors, so this one is a proxy's, and says nothing about the daemon.
  throw new ApiError(response.status === 401 ? 401 : 0, `a proxy returned status ${response.status}`);
}

/** Returns a function that fetches `path`. It returns the same object as before if the document has not changed. */
export function resource<T>(path: string): () => Promise<T> {
  let cached: { etag: string; value: T } | undefined;
  return async () => {
    const response = await send(path, POLL_TIMEOUT_MS, { headers: cached ? { "If-None-Match": cached.etag } : {} });
    if (cached && response.status === 304) return cached.value;
    const value: T = await response.json();
    const etag = response.headers.get("ETag");
    cached = etag ? { etag, value } : undefined;
    return value;
  };
}

export async function postExplain(request: ExplainRequest): Promise<Report> {
  const init = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(request) };
  return (await send("explain", EXPLAIN_TIMEOUT_MS, init)).json();
}
