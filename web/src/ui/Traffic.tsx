/** Live traffic figures. Each component subscribes by itself, so that a new sample does not render the whole page. */

import { bitRate } from "../model/format.ts";
import { traffic, useLive } from "../state/live.ts";

const SPARKLINE = { width: 52, height: 20, points: 20 };
/** The smallest full scale in bytes per second, so that background noise does not look like a burst. */
export const MIN_SCALE = 1250;

/** Shows the rate in one direction, or in both together. It is empty while the rate is unknown. */
export function Throughput({ series, direction }: { series: string; direction?: "rx" | "tx" }) {
  const text = useLive(() => {
    const rates = traffic.rates(series);
    return rates ? bitRate(direction ? rates[direction] : rates.rx + rates.tx) : "";
  });
  return <span className={text === bitRate(0) ? "rate idle" : "rate"}>{text}</span>;
}

function sparklinePoints(series: string): string {
  const { width, height, points } = SPARKLINE;
  const recent = traffic.rates(series) ? traffic.points(series).slice(-points) : [];
  const values = recent.map(({ rx, tx }) => rx + tx);
  if (values.length < 2) return "";
  const scale = (height - 2) / Math.max(MIN_SCALE, ...values);
  const x = (index: number) => (index * width) / (values.length - 1);
  return values.map((value, index) => `${x(index).toFixed(1)},${(height - 1 - value * scale).toFixed(1)}`).join(" ");
}

/** Shows the shape of the last minute's traffic. */
export function Sparkline({ series }: { series: string }) {
  const line = useLive(() => sparklinePoints(series));
  const { width, height } = SPARKLINE;
  if (!line) return null;
  return (
    <svg className="sparkline" width={width} height={height} aria-hidden>
      <polygon points={`0,${height} ${line} ${width},${height}`} />
      <polyline points={line} />
    </svg>
  );
}
