/** Banners that say when the page is incomplete or out of date. They float above the map, so that it does not move. */

import { Database, KeyRound, Lock, type LucideIcon, ServerOff, Unplug } from "lucide-react";
import type { ReactNode } from "react";
import { dismissRejection, useToken } from "../api/token.ts";
import type { Cluster } from "../model/cluster.ts";
import { clockTime } from "../model/format.ts";
import { type Health, isSilent } from "../model/health.ts";
import { refresh, useLive } from "../state/live.ts";
import { UnlockLink } from "../ui/Controls.tsx";

const STORE_STATES = {
  unreachable: "The store is unreachable.",
  full: "The store is full.",
  recovering: "The store is recovering from a restore.",
  stale: "The store has been replaced.",
};

interface Props {
  icon: LucideIcon;
  health: Health;
  title: string;
  children: ReactNode;
}

function Notice({ icon: Icon, health, title, children }: Props) {
  return (
    <p className={`notice is-${health}`}>
      <Icon />
      <span>
        <strong>{title}</strong> {children}
      </span>
    </p>
  );
}

function Disconnected({ isDaemon }: { isDaemon: boolean }) {
  const updated = useLive((live) => live.updated);
  return (
    <Notice icon={Unplug} health="down" title={isDaemon ? "The daemon is not responding." : "Disconnected."}>
      Showing the state at {clockTime(updated)}.{" "}
      <button className="text-button" onClick={refresh}>
        Retry now
      </button>
    </Notice>
  );
}

function ClusterNotices({ cluster }: { cluster: Cluster }) {
  const { store, redacted } = cluster.topology;
  const [first, ...others] = cluster.hosts.filter((host) => isSilent(host.data));
  const silent = others.length === 0 ? `${first?.name} is` : `${others.length + 1} hosts are`;
  return (
    <>
      {store.state.state !== "reachable" && (
        <Notice icon={Database} health="warning" title={STORE_STATES[store.state.state]}>
          Running containers keep working, but the map may be out of date.
        </Notice>
      )}
      {first && (
        <Notice icon={ServerOff} health="warning" title={`${silent} not responding.`}>
          This is a partial view, with {others.length === 0 ? "its" : "their"} last known containers.
        </Notice>
      )}
      {redacted && (
        <Notice icon={Lock} health="unknown" title="Limited view.">
          Events, Explain and the state of other hosts need a token. <UnlockLink />
        </Notice>
      )}
    </>
  );
}

export function Notices({ cluster }: { cluster: Cluster }) {
  const status = useLive((live) => live.error?.status);
  const isRejected = useToken((token) => token.isRejected);
  return (
    <div className="notices" role="status" aria-label="Notices">
      {isRejected && (
        <Notice icon={KeyRound} health="down" title="The token is wrong or has been replaced.">
          {!cluster.topology.redacted && "You are still signed in with the previous one. "}
          <button className="text-button" onClick={dismissRejection}>
            Dismiss
          </button>
        </Notice>
      )}
      {status === undefined ? <ClusterNotices cluster={cluster} /> : <Disconnected isDaemon={status !== 0} />}
    </div>
  );
}
