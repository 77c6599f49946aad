/** Indicators of health. They differ in shape or text as well as in color. */

import {
  Check,
  CircleCheck,
  CircleHelp,
  CircleX,
  Minus,
  ShieldAlert,
  ShieldCheck,
  TriangleAlert,
  X,
} from "lucide-react";
import type { Step } from "../api/explain.ts";
import type { Interface, Policy } from "../api/topology.ts";
import { policyLabel } from "../model/features.ts";
import type { Health } from "../model/health.ts";

export const HealthDot = ({ health }: { health: Health }) => <span className={`dot is-${health}`} />;

export function HealthIcon({ health }: { health: Health }) {
  const Icon = { ok: CircleCheck, warning: TriangleAlert, down: CircleX, unknown: CircleHelp }[health];
  return <Icon className={`status-icon is-${health}`} />;
}

export function HealthBadge({ health, label }: { health: Health; label: string }) {
  return (
    <span className={`badge is-${health}`}>
      <HealthDot health={health} />
      {label}
    </span>
  );
}

/** Marks a container that a policy selects, with a warning if the policy does not cover all of its interfaces. */
export function PolicyIcon({ policy }: { policy: Policy }) {
  const hasGaps = !!policy.unprotected?.length;
  return (
    <span className={hasGaps ? "shield is-warning" : "shield"} title={policyLabel(policy)}>
      {hasGaps ? <ShieldAlert /> : <ShieldCheck />}
    </span>
  );
}

export function linkState({ up, carrier, findings }: Interface): { health: Health; label: string } {
  if (!up || !carrier) return { health: "down", label: up ? "No carrier" : "Down" };
  return findings.length > 0 ? { health: "warning", label: "Degraded" } : { health: "ok", label: "Up" };
}

const STEP_SYMBOLS = { ok: <Check />, failed: <X />, warning: "!", unknown: "?", not_reached: <Minus /> };

export function StepIcon({ status }: { status: Step["status"] }) {
  return (
    <span className={`step-icon step-${status}`} role="img" aria-label={status.replace("_", " ")}>
      {STEP_SYMBOLS[status]}
    </span>
  );
}
