/** Serves the built page with generated data, in the same way as `trunkline web`. */

import { hash } from "node:crypto";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { type IncomingMessage, type ServerResponse, createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { basename, extname } from "node:path";
import { json } from "node:stream/consumers";
import type { ExplainRequest } from "../../src/api/explain.ts";
import type { Topology } from "../../src/api/topology.ts";
import { generateReport, generateStats } from "./generator.ts";

export const TOKEN = "0123456789abcdef";

const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; connect-src 'self'; " +
  "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const TYPES: Record<string, string> = {
  ".html": "text/html",
  ".js": "text/javascript",
  ".css": "text/css",
  ".svg": "image/svg+xml",
  ".woff2": "font/woff2",
};

/** A server whose public fields a test can change at any time. */
export class GeneratedServer {
  topology: Topology;
  /** An error status with which to answer every API request. */
  failure: number | undefined;
  /** Whether even the topology needs the token, as on an address other than loopback. */
  requiresToken = false;
  token = TOKEN;
  /** The `explain` requests that have arrived. */
  readonly explained: ExplainRequest[] = [];
  /** The IDs of the endpoints that have no traffic. */
  readonly idle = new Set<string>();
  private readonly started = Date.now();
  private readonly http = createServer((request, response) => void this.handle(request, response));

  constructor(topology: Topology) {
    this.topology = topology;
  }

  /** Starts listening on loopback, and returns the page's URL. */
  async listen(port = 0): Promise<string> {
    await once(this.http.listen(port, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${(this.http.address() as AddressInfo).port}/`;
  }

  close() {
    this.http.close();
    this.http.closeAllConnections();
  }

  private async handle(request: IncomingMessage, response: ServerResponse) {
    const name = basename(request.url ?? "") || "index.html";
    response.setHeader("Content-Security-Policy", POLICY).setHeader("Cache-Control", "no-store");
    if (!request.url?.startsWith("/api/")) {
      const file = await readFile(`dist/${name}`).catch(() => undefined);
      return response.writeHead(file ? 200 : 404, { "Content-Type": TYPES[extname(name)] ?? "text/plain" }).end(file);
    }
    const { authorization, "if-none-match": cached } = request.headers;
    const isAllowed = authorization
      ? authorization === `Bearer ${this.token}`
      : name !== "explain" && !this.requiresToken;
    const failure = this.failure ?? (isAllowed ? undefined : 401);
    if (failure) return response.writeHead(failure).end(JSON.stringify({ error: `status ${failure}`, hint: null }));
    const body = JSON.stringify(await this.document(name, request));
    const etag = `"${hash("sha1", body)}"`;
    return response.writeHead(cached === etag ? 304 : 200, { ETag: etag }).end(body);
  }

  private async document(name: string, request: IncomingMessage) {
    if (name === "stats") return generateStats(this.topology, Date.now() - this.started, this.idle);
    if (name === "topology") return { ...this.topology, redacted: !request.headers.authorization };
    const question = (await json(request)) as ExplainRequest;
    this.explained.push(question);
    return generateReport(this.topology, question.source, question.destination);
  }
}
