/** Turns the daemons' counters into rates, and keeps a short history because the daemons keep none. */

import type { Counters, Sample, Stats } from "../api/stats.ts";

export const HISTORY_MS = 5 * 60_000;

/** Rates per second: `rx` and `tx` in bytes, and the others for both directions together. */
export interface Rates {
  rx: number;
  tx: number;
  packets: number;
  drops: number;
}

export interface Point extends Rates {
  /** Unix time in milliseconds by the browser's clock, because the hosts' clocks can disagree. */
  time: number;
}

/** The keys of the series that do not belong to a host, network or endpoint. Those use the object's ID. */
export const seriesKey = {
  cluster: "cluster",
  segment: (host: string, network: string) => `${host}/network/${network}`,
  link: (host: string, name: string) => `${host}/link/${name}`,
  tunnel: (host: string, networkName: string | null) => `${host}/tunnel/${networkName ?? ""}`,
};

const ZERO: Rates = { rx: 0, tx: 0, packets: 0, drops: 0 };

const combine = (a: Rates, b: Rates, operator: (a: number, b: number) => number): Rates => ({
  rx: operator(a.rx, b.rx),
  tx: operator(a.tx, b.tx),
  packets: operator(a.packets, b.packets),
  drops: operator(a.drops, b.drops),
});

const add = (a: Rates, b: Rates) => combine(a, b, (x, y) => x + y);

const flatten = ({ rx, tx }: Counters): Rates => ({
  rx: rx.bytes,
  tx: tx.bytes,
  packets: rx.packets + tx.packets,
  drops: rx.drops + tx.drops + rx.errors + tx.errors,
});

/** Returns a sample's counters by series key. */
function totals(host: string, sample: Sample): Map<string, Rates> {
  const result = new Map<string, Rates>();
  const put = (key: string, { counters, egress }: { counters: Counters; egress?: Counters }) =>
    result.set(key, egress ? add(flatten(counters), flatten(egress)) : flatten(counters));
  for (const endpoint of sample.endpoints) put(endpoint.id, endpoint);
  for (const network of sample.networks) put(seriesKey.segment(host, network.id), network);
  for (const parent of sample.parents) put(seriesKey.link(host, parent.name), parent);
  for (const tunnel of sample.tunnels) put(seriesKey.tunnel(host, tunnel.network), tunnel);
  return result;
}

interface Reading {
  started: number;
  uptime: number;
  totals: Map<string, Rates>;
  rates: Map<string, Rates>;
}

function read(host: string, sample: Sample, previous: Reading | undefined): Reading {
  const comparable = previous?.started === sample.started ? previous : undefined;
  if (comparable && sample.uptime_ms <= comparable.uptime) return comparable;
  const reading = { started: sample.started, uptime: sample.uptime_ms, totals: totals(host, sample), rates: new Map() };
  if (!comparable) return reading;
  const seconds = (reading.uptime - comparable.uptime) / 1000;
  const perSecond = (now: number, before: number) => Math.max(0, now - before) / seconds;
  for (const [key, now] of reading.totals) {
    const before = comparable.totals.get(key);
    // Byte counts fall only if the interface was re-created, and then everything that it has counted is new.
    if (before)
      reading.rates.set(key, combine(now, now.rx < before.rx || now.tx < before.tx ? ZERO : before, perSecond));
  }
  return reading;
}

export class TrafficHistory {
  private readings = new Map<string, Reading>();
  private current = new Map<string, Rates>();
  private series = new Map<string, Point[]>();

  /** Adds a response that arrived at `time`. A host without a sample gets no rates, instead of zeros. */
  record(stats: Stats, time: number) {
    const readings = new Map<string, Reading>();
    const current = new Map<string, Rates>();
    for (const { id, sample } of stats.hosts) {
      if (!sample) continue;
      const reading = read(id, sample, this.readings.get(id));
      readings.set(id, reading);
      reading.rates.forEach((rates, key) => current.set(key, rates));
      for (const network of sample.networks) {
        const rates = reading.rates.get(seriesKey.segment(id, network.id));
        if (!rates) continue;
        for (const key of [id, network.id, seriesKey.cluster]) current.set(key, add(current.get(key) ?? ZERO, rates));
      }
    }
    [this.readings, this.current] = [readings, current];
    for (const [key, rates] of current) {
      const points = this.series.get(key) ?? [];
      points.push({ ...rates, time });
      this.series.set(key, points);
    }
    for (const [key, points] of this.series) {
      while (points[0] && points[0].time < time - HISTORY_MS) points.shift();
      if (points.length === 0) this.series.delete(key);
    }
  }

  /** Forgets the current rates, so that the page does not present old ones as live. */
  interrupt() {
    this.readings.clear();
    this.current.clear();
  }

  /** Forgets the history too. */
  clear() {
    this.interrupt();
    this.series.clear();
  }

  rates(key: string): Rates | undefined {
    return this.current.get(key);
  }

  /** Returns the bytes per second in both directions, or -1 if they are unknown. */
  throughput(key: string): number {
    const rates = this.current.get(key);
    return rates ? rates.rx + rates.tx : -1;
  }

  points(key: string): readonly Point[] {
    return this.series.get(key) ?? [];
  }
}
