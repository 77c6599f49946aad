/** The result of `explain`: the verdict with its evidence and fix, and then every step. */

import { Wrench } from "lucide-react";
import type { AddressResult, Report, Step } from "../api/explain.ts";
import { decidingStep } from "../map/trace.ts";
import { stepTitle } from "../model/format.ts";
import { useExplain } from "../state/explain.ts";
import { Copyable, Message } from "../ui/Controls.tsx";
import { HealthIcon, StepIcon } from "../ui/Health.tsx";
import { Section } from "./Sections.tsx";

const VERDICTS = {
  reachable: { health: "ok", title: "Reachable" },
  qualified: { health: "warning", title: "Reachable, with warnings" },
  unreliable: { health: "down", title: "Unreliable" },
  unreachable: { health: "down", title: "Unreachable" },
  inconclusive: { health: "warning", title: "Inconclusive" },
} as const;

const placeOf = ({ container, host }: Step) => container ?? host ?? "";

function Evidence({ lines }: { lines: string[] }) {
  return (
    lines.length > 0 && (
      <ul className="evidence" aria-label="Evidence">
        {lines.map((line, index) => (
          <li key={index}>
            <Message text={line} />
          </li>
        ))}
      </ul>
    )
  );
}

/** Shows a fix. If it ends with a command, that gets its own line and a button that copies it. */
function Fix({ text }: { text: string }) {
  // Any further backtick could come from a name that a container chose, so then there is no command to copy.
  const [, lead = text, command] = text.match(/^([^`]*\b[Rr]un|[^`]*:) `([^`]+)`$/) ?? [];
  return (
    <div className="fix">
      <h4>
        <Wrench /> Fix
      </h4>
      <p>
        <Message text={lead} />
      </p>
      {command && <Copyable text={command} className="command" />}
    </div>
  );
}

function StepRow({ step, isDeciding }: { step: Step; isDeciding: boolean }) {
  const highlight = (highlighted: Step | null) => () => useExplain.setState({ highlighted });
  // The verdict above the list already shows the deciding step's evidence and fix.
  const isOpen = step.status === "warning" && !isDeciding;
  const heading = (
    <>
      <StepIcon status={step.status} />
      <span className="step-kind">{stepTitle(step.kind)}</span>
      <span className="step-place">{placeOf(step)}</span>
      <span className="step-summary">
        <Message text={step.summary} />
      </span>
    </>
  );
  return (
    <li
      className={`step step-${step.status}`}
      onPointerEnter={highlight(step)}
      onPointerLeave={highlight(null)}
      onFocus={highlight(step)}
      onBlur={highlight(null)}
    >
      {step.evidence.length > 0 || step.fix ? (
        <details open={isOpen}>
          <summary className="step-heading">{heading}</summary>
          <Evidence lines={step.evidence} />
          {step.fix && <Fix text={step.fix} />}
        </details>
      ) : (
        <div className="step-heading">{heading}</div>
      )}
    </li>
  );
}

const ADDRESS_STATUSES = {
  reachable: "ok",
  unreliable: "failed",
  unreachable: "failed",
  inconclusive: "unknown",
} as const;

function AddressRow({ result: { address, name, host, verdict, summary } }: { result: AddressResult }) {
  const status = verdict ? ADDRESS_STATUSES[verdict] : "not_reached";
  return (
    <li className={`step step-${status}`}>
      <div className="step-heading">
        <StepIcon status={status} />
        <span className="step-kind">{address}</span>
        <span className="step-place">{host ? `${name} on ${host}` : ""}</span>
        <span className="step-summary">
          <Message text={verdict === "reachable" ? "Reachable" : summary} />
        </span>
      </div>
    </li>
  );
}

/** Groups consecutive steps by direction. A path through a proxy has more than one request. */
function legsOf({ steps }: Report) {
  const legs: { direction: Step["direction"]; steps: Step[] }[] = [];
  for (const step of steps) {
    if (legs.at(-1)?.direction !== step.direction) legs.push({ direction: step.direction, steps: [] });
    legs.at(-1)?.steps.push(step);
  }
  return legs;
}

/** On a low screen, the form fills the whole panel. */
export function revealVerdict(heading: HTMLElement | null) {
  heading?.scrollIntoView({ block: "nearest" });
}

export function ExplainReport({ report }: { report: Report }) {
  const isQualified = report.verdict === "reachable" && report.steps.some((step) => step.status === "warning");
  const { health, title } = VERDICTS[isQualified ? "qualified" : report.verdict];
  const deciding = decidingStep(report);
  return (
    <>
      <div className={`verdict is-${health}`} role="alert">
        <HealthIcon health={health} />
        <h3 ref={revealVerdict}>
          {title} {report.cause && <code className="problem-code">{report.cause}</code>}
        </h3>
        <p>
          <Message text={report.summary} />
        </p>
        {report.known.map(({ object, name, problem, hint }, index) => (
          <p key={index}>
            <strong>Known:</strong> <Message text={`${object} ${name}: ${problem}${hint ? `; ${hint}` : ""}`} />
          </p>
        ))}
        {report.uninspected.map((reason) => (
          <p key={reason} className="muted">
            <strong>Not inspected:</strong> {reason}
          </p>
        ))}
        <Evidence lines={deciding?.evidence ?? []} />
        {report.fix && <Fix text={report.fix} />}
      </div>
      {report.addresses.length > 0 && (
        <Section title="Addresses">
          <ul className="steps">
            {report.addresses.map((result) => (
              <AddressRow key={result.address} result={result} />
            ))}
          </ul>
        </Section>
      )}
      {legsOf(report).map(({ direction, steps }, leg) => (
        <Section key={leg} title={direction === "request" ? "Request" : "Reply"}>
          <ol className="steps">
            {steps.map((step, index) => (
              <StepRow key={index} step={step} isDeciding={step === deciding} />
            ))}
          </ol>
        </Section>
      ))}
    </>
  );
}
