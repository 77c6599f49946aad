/** The result of `explain`: the verdict with its evidence and fix, and then every step. */

import { Wrench } from "lucide-react";
import type { Report, Step } from "../api/explain";
import { decidingStep } from "../map/trace";
import { stepTitle } from "../model/format";
import { useExplain } from "../state/explain";
import { Copyable, Message } from "../ui/Controls";
import { HealthIcon, StepIcon } from "../ui/Health";
import { Section } from "./Sections";

const VERDICTS = {
  reachable: { health: "ok", title: "Reachable" },
  unreachable: { health: "down", title: "Unreachable" },
  inconclusive: { health: "warning", title: "Inconclusive" },
} as const;

const placeOf = ({ container, host }: Step) => container ?? host ?? "";

function Evidence({ lines }: { lines: string[] }) {
  return (
    lines.length > 0 && (
      <ul className="evidence" aria-label="Evidence">
        {lines.map((line, index) => (
          <li key={index}>{line}</li>
        ))}
      </ul>
    )
  );
}

/** Shows a fix. Each command in it gets its own line, with a button that copies it. */
function Fix({ text }: { text: string }) {
  const isCommand = (part: string, index: number) => index % 2 === 1 && part.includes(" ");
  const commands = [...new Set(text.split(/`([^`]+)`/).filter(isCommand))];
  const endsWithCommand = commands.length === 1 && text.endsWith(`\`${commands[0]}\``);
  return (
    <div className="fix">
      <h4>
        <Wrench /> Fix
      </h4>
      <p>
        <Message text={endsWithCommand ? text.replace(/`[^`]+`$/, "") : text} />
      </p>
      {endsWithCommand && commands.map((command) => <Copyable key={command} text={command} className="command" />)}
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

export function ExplainReport({ report }: { report: Report }) {
  const { health, title } = VERDICTS[report.verdict];
  const deciding = decidingStep(report);
  const steps = (direction: Step["direction"], title: string) => {
    const matching = report.steps.filter((step) => step.direction === direction);
    const rows = matching.map((step, index) => <StepRow key={index} step={step} isDeciding={step === deciding} />);
    return (
      rows.length > 0 && (
        <Section title={title}>
          <ol className="steps">{rows}</ol>
        </Section>
      )
    );
  };
  return (
    <>
      <div className={`verdict is-${health}`} role="alert">
        <HealthIcon health={health} />
        <h3>
          {title} {report.cause && <code className="problem-code">{report.cause}</code>}
        </h3>
        <p>
          <Message text={report.summary} />
        </p>
        {report.uninspected.map((reason) => (
          <p key={reason} className="muted">
            <strong>Not inspected:</strong> {reason}
          </p>
        ))}
        <Evidence lines={deciding?.evidence ?? []} />
        {report.fix && <Fix text={report.fix} />}
      </div>
      {steps("request", "Request")}
      {steps("reply", "Reply")}
    </>
  );
}
