/** The form that runs `explain`. */

import { ArrowUpDown, Lock, Route } from "lucide-react";
import { type SubmitEvent, useLayoutEffect, useMemo, useRef, useState } from "react";
import { type Cluster, explainName, matchCase } from "../model/cluster.ts";
import { hostAndPort, isUrl, joinPort } from "../model/destination.ts";
import { search } from "../model/search.ts";
import { showDialog } from "../state/display.ts";
import { discardDraft, fieldsFor, keepDraft } from "../state/draft.ts";
import { clearExplain, runExplain, useCurrentExplain } from "../state/explain.ts";
import { type Question, openExplain } from "../state/route.ts";
import { IconButton, Message } from "../ui/Controls.tsx";
import { HealthIcon } from "../ui/Health.tsx";
import { describeItem } from "../ui/Item.tsx";
import { ExplainReport, revealVerdict } from "./ExplainReport.tsx";
import { PanelHeader } from "./Sections.tsx";

const MAX_SUGGESTIONS = 12;

/** Returns the names that match `query`, each with a label. A container on several networks also has one for each. */
function suggest(cluster: Cluster, query: string): [string, string][] {
  const labels = new Map<string, string>();
  for (const item of search([...cluster.endpoints, ...cluster.hosts], query).slice(0, MAX_SUGGESTIONS)) {
    const name = explainName(cluster, item);
    const endpoints = item.kind === "endpoint" ? item.host.endpoints.filter(({ data }) => data.name === name) : [];
    if (endpoints.length > 1) {
      labels.set(name, endpoints.map(({ network }) => network.name).join(", "));
      labels.set(item.slug, describeItem(item));
    } else {
      labels.set(name, describeItem(item));
    }
  }
  return [...labels];
}

function Suggestions({ id, cluster, query }: { id: string; cluster: Cluster; query: string }) {
  const suggestions = useMemo(() => suggest(cluster, query), [cluster, query]);
  return (
    <datalist id={id}>
      {suggestions.map(([name, label]) => (
        <option key={name} value={name} label={label} />
      ))}
    </datalist>
  );
}

function ExplainForm({ cluster, question }: Props) {
  const [fields, setFields] = useState(fieldsFor(question));
  const [problem, setProblem] = useState<string>();
  const [source, destination, port] = [fields.source.trim(), fields.destination.trim(), fields.port.trim()];
  const { running } = useCurrentExplain();
  const form = useRef<HTMLFormElement>(null);
  // An ordinary effect runs after the form is shown, and could erase what was typed in between.
  useLayoutEffect(() => {
    const initial = fieldsFor(question);
    setFields(initial);
    setProblem(undefined);
    if (!question.from || !question.to) form.current?.querySelectorAll("input")[initial.source ? 1 : 0]?.focus();
  }, [question.from, question.to, question.dns, question.ipv6]);

  // The result on the screen would no longer belong to the form.
  const edit = (change: Partial<typeof fields>) => {
    const edited = { ...fields, ...change };
    setFields(edited);
    keepDraft(question, edited);
    setProblem(undefined);
    clearExplain();
  };
  const field = (name: "source" | "destination" | "port") => ({
    value: fields[name],
    onChange: (event: { target: HTMLInputElement }) => edit({ [name]: event.target.value }),
    autoCapitalize: "none",
    autoComplete: "off",
    spellCheck: false,
  });
  const option = (name: "dns" | "ipv6") => ({
    type: "checkbox",
    checked: fields[name],
    onChange: () => edit({ [name]: !fields[name] }),
  });
  const submit = (event: SubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    if (running) return;
    const joined = joinPort(destination, port);
    if ("problem" in joined) return setProblem(joined.problem);
    const options = { dns: fields.dns, ipv6: fields.ipv6 };
    const from = matchCase(cluster, source);
    discardDraft();
    openExplain(from, joined.destination, options);
    void runExplain({ from, to: joined.destination, ...options });
  };
  const swap = () => {
    const [host, ownPort] = hostAndPort(destination);
    edit({ source: host, destination: source, port: port || ownPort });
  };

  return (
    <>
      <form ref={form} className="explain-form" onSubmit={submit}>
        <label className="field">
          <span>From</span>
          <input
            {...field("source")}
            required={!isUrl(destination)}
            list="sources"
            placeholder={isUrl(destination) ? "A device on the LAN" : "Container, host or address"}
          />
        </label>
        <IconButton icon={ArrowUpDown} label="Swap source and destination" onClick={swap} />
        <label className="field">
          <span>To</span>
          <input {...field("destination")} required list="destinations" placeholder="URL, name or address" />
        </label>
        <label className="field port">
          <span>Port</span>
          <input
            {...field("port")}
            placeholder={isUrl(destination) || hostAndPort(destination)[1] ? "" : "ping"}
            title="A port, such as 443 or 53/udp"
          />
        </label>
        <div className="explain-options">
          <label>
            <input {...option("dns")} /> Look up in DNS
          </label>
          <label>
            <input {...option("ipv6")} /> IPv6
          </label>
          <button className="button primary" aria-disabled={running}>
            Run
          </button>
        </div>
        <Suggestions id="sources" cluster={cluster} query={source} />
        <Suggestions id="destinations" cluster={cluster} query={destination} />
      </form>
      {problem ? <NotRun reason={problem} /> : <Outcome />}
    </>
  );
}

function NotRun({ reason }: { reason: string }) {
  return (
    <div className="verdict is-warning" role="alert">
      <HealthIcon health="warning" />
      <h3 ref={revealVerdict}>The test did not run</h3>
      <p>
        <Message text={reason} />
      </p>
    </div>
  );
}

function Outcome() {
  const { running, report, error } = useCurrentExplain();
  if (report) return <ExplainReport report={report} />;
  if (running) {
    return (
      <p className="section progress" role="status">
        <span className="spinner" /> Inspecting the hosts and sending probes…
      </p>
    );
  }
  if (error) return <NotRun reason={[error.message, error.hint].filter(Boolean).join("; ")} />;
  return (
    <p className="section muted">
      Trunkline follows a probe through each route, interface, tunnel and firewall on the path, and shows where it
      stops. It changes nothing. Without a port, the probe is a ping. To find out why a URL does not open, enter only
      that.
    </p>
  );
}

interface Props {
  cluster: Cluster;
  question: Question;
}

export function ExplainPanel(props: Props) {
  return (
    <>
      <PanelHeader icon={<Route />} title="Explain a path" subtitle="Find out why A cannot reach B" />
      {props.cluster.topology.redacted ? (
        <div className="section">
          <button className="button" onClick={() => showDialog("unlock")}>
            <Lock /> Unlock to send probes
          </button>
        </div>
      ) : (
        <ExplainForm {...props} />
      )}
    </>
  );
}
