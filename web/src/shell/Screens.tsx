/** What the page shows when there is no map to draw. */

import { Bug, Lock, Network, Unplug } from "lucide-react";
import { Component, type ReactNode, type SubmitEvent, useState } from "react";
import type { ApiError } from "../api/client.ts";
import { offerToken, useToken } from "../api/token.ts";
import { refresh } from "../state/live.ts";
import { Copyable, Empty, Message } from "../ui/Controls.tsx";

export function Loading() {
  return (
    <p className="progress" role="status">
      <span className="spinner" /> Loading the cluster…
    </p>
  );
}

export function Offline({ error }: { error: ApiError }) {
  return (
    <Empty icon={Unplug} title={error.status === 0 ? "Cannot reach the web server" : "The daemon is not responding"}>
      <p>
        <Message text={[error.message, error.hint].filter(Boolean).join("; ")} />
      </p>
      <p className="progress">
        <span className="spinner" /> Retrying…
      </p>
    </Empty>
  );
}

export function NoNetworks() {
  return (
    <Empty icon={Network} title="No networks yet">
      <p>Create a network and start a container. They will appear here within seconds.</p>
      <Copyable className="command" text="sudo trunkline network create -o parent=eth0 -o dhcp=true lan" />
      <Copyable className="command" text="sudo trunkline run -d --net lan --name hello sleep 3600" />
    </Empty>
  );
}

export function Unlock() {
  const [text, setText] = useState("");
  const isRejected = useToken((token) => token.isRejected);
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    offerToken(text);
    refresh();
  };
  return (
    <Empty icon={Lock} title="Enter the access token">
      <p>Run this command on the host that serves this page. This browser keeps the token until you sign out.</p>
      <form className="unlock-form" onSubmit={submit}>
        <label className="field">
          <span>Token</span>
          <input type="password" required autoFocus value={text} onChange={(event) => setText(event.target.value)} />
        </label>
        <button className="button primary">Unlock</button>
        {isRejected && (
          <p className="status-text is-down" role="alert">
            The token is wrong or has been replaced.
          </p>
        )}
      </form>
      <Copyable className="command" text="sudo trunkline web token" />
    </Empty>
  );
}

/** Replaces a page that failed to render, which React would otherwise leave blank. */
export class ErrorBoundary extends Component<{ children: ReactNode }, { error?: unknown }> {
  override state: { error?: unknown } = {};

  static getDerivedStateFromError = (error: unknown) => ({ error });

  override render() {
    if (!this.state.error) return this.props.children;
    return (
      <main className="screen">
        <Empty icon={Bug} title="The page failed to render">
          <p>{String(this.state.error)}</p>
          <button className="button" onClick={() => location.reload()}>
            Reload
          </button>
        </Empty>
      </main>
    );
  }
}
