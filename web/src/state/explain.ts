/** The latest `explain` request and its result, which the panel and the map both show. */

import { create } from "zustand";
import { ApiError, postExplain } from "../api/client.ts";
import type { Report, Step } from "../api/explain.ts";
import { useLive } from "./live.ts";
import { type Question, isSameQuestion, useRoute } from "./route.ts";

interface Explain {
  question: Question | null;
  running: boolean;
  report: Report | null;
  error: ApiError | null;
  /** The step that the user points at in the panel. */
  highlighted: Step | null;
}

const IDLE: Explain = { question: null, running: false, report: null, error: null, highlighted: null };

export const useExplain = create<Explain>(() => IDLE);

/** Discards the result, and any that is still to come. */
export const clearExplain = () => useExplain.setState(IDLE);

// A result is only for those who have the token.
useLive.subscribe(({ cluster }) => {
  if (!cluster || cluster.topology.redacted) clearExplain();
});

/** The daemon runs one `explain` at a time, and finishes it even if its result has been discarded. */
let latest: Promise<Report | ApiError> | undefined;

/** Sends probes, so only a user's action may call it. A link only fills in the form. */
export async function runExplain(question: Question) {
  const { from, to, dns, ipv6 } = question;
  useExplain.setState({ ...IDLE, question, running: true });
  const request = { source: from, destination: to, dns, family: ipv6 ? ("ipv6" as const) : undefined };
  const isDiscarded = () => useExplain.getState().question !== question;
  await latest;
  if (isDiscarded()) return;
  latest = postExplain(request).catch(ApiError.from);
  const result = await latest;
  if (isDiscarded()) return;
  useExplain.setState(
    result instanceof ApiError ? { error: result, running: false } : { report: result, running: false },
  );
}

/** Returns the state if it belongs to the question in the URL, or else an empty state. */
export function useCurrentExplain(): Explain {
  const state = useExplain();
  const panel = useRoute((route) => route.panel);
  return panel?.kind === "explain" && state.question && isSameQuestion(panel, state.question) ? state : IDLE;
}
