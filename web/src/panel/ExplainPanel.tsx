/** The form that runs `explain`. */

import { ArrowUpDown, Lock, Route } from "lucide-react";
import { type SubmitEvent, useEffect, useMemo, useRef, useState } from "react";
import type { Cluster } from "../model/cluster";
import { search } from "../model/search";
import { showDialog } from "../state/display";
import { runExplain, useCurrentExplain, useExplain } from "../state/explain";
import { openExplain } from "../state/route";
import { IconButton, Message } from "../ui/Controls";
import { HealthIcon } from "../ui/Health";
import { describeItem } from "../ui/Item";
import { ExplainReport } from "./ExplainReport";
import { PanelHeader } from "./Sections";

const MAX_SUGGESTIONS = 12;

const isUrl = (text: string) => text.includes("://");

/** Splits `web:80/udp` into a name and a port. An IPv6 address has a port only if it is in brackets. */
function splitPort(text: string): [string, string] {
  if (isUrl(text)) return [text, ""];
  const [, bracketed, plain, port = ""] = text.match(/^(?:\[(.+)\]|([^:]+)):([^:]+)$/) ?? [];
  return [bracketed ?? plain ?? text, port];
}

function joinPort(name: string, port: string): string {
  if (!port || isUrl(name) || splitPort(name)[1]) return name;
  return name.includes(":") && !name.startsWith("[") ? `[${name}]:${port}` : `${name}:${port}`;
}

function Suggestions({ id, cluster, query }: { id: string; cluster: Cluster; query: string }) {
  const items = useMemo(() => search([...cluster.endpoints, ...cluster.hosts], query), [cluster, query]);
  return (
    <datalist id={id}>
      {items.slice(0, MAX_SUGGESTIONS).map((item) => (
        <option key={item.id} value={item.slug} label={describeItem(item)} />
      ))}
    </datalist>
  );
}

function ExplainForm({ cluster, from, to }: Props) {
  const [fields, setFields] = useState({ source: "", destination: "", port: "" });
  const { source, destination, port } = fields;
  const running = useExplain((explain) => explain.running);
  const form = useRef<HTMLFormElement>(null);
  useEffect(() => {
    const [destination, port] = splitPort(to);
    setFields({ source: from, destination, port });
    if (!from || !to) form.current?.querySelectorAll("input")[from ? 1 : 0]?.focus();
  }, [from, to]);

  const field = (name: keyof typeof fields) => ({
    value: fields[name],
    onChange: (event: { target: HTMLInputElement }) => setFields({ ...fields, [name]: event.target.value.trim() }),
    autoCapitalize: "none",
    autoComplete: "off",
    spellCheck: false,
  });
  const submit = (event: SubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    if (running) return;
    const options = new FormData(event.currentTarget);
    const request = { source, destination: joinPort(destination, port), dns: options.has("dns") };
    openExplain(request.source, request.destination);
    void runExplain(options.has("ipv6") ? { ...request, family: "ipv6" } : request);
  };
  const swap = () => setFields({ port, source: splitPort(destination)[0], destination: source });

  return (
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
        <input {...field("port")} placeholder="ping" title="A port, such as 443 or 53/udp" pattern="\d+(/(tcp|udp))?" />
      </label>
      <div className="explain-options">
        <label>
          <input type="checkbox" name="dns" /> Look up in DNS
        </label>
        <label>
          <input type="checkbox" name="ipv6" /> IPv6
        </label>
        <button className="button primary" aria-disabled={running}>
          Run
        </button>
      </div>
      <Suggestions id="sources" cluster={cluster} query={source} />
      <Suggestions id="destinations" cluster={cluster} query={destination} />
    </form>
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
  if (error) {
    return (
      <div className="verdict is-warning" role="alert">
        <HealthIcon health="warning" />
        <h3>The test did not run</h3>
        <p>
          <Message text={[error.message, error.hint].filter(Boolean).join("; ")} />
        </p>
      </div>
    );
  }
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
  from: string;
  to: string;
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
        <>
          <ExplainForm {...props} />
          <Outcome />
        </>
      )}
    </>
  );
}
