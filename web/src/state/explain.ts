/** The latest `explain` request and its result, which the panel and the map both show. */

import { create } from "zustand";
import { ApiError, postExplain } from "../api/client";
import type { ExplainRequest, Report, Step } from "../api/explain";
import { useRoute } from "./route";

interface Explain {
  request: ExplainRequest | null;
  running: boolean;
  report: Report | null;
  error: ApiError | null;
  /** The step that the user points at in the panel. */
  highlighted: Step | null;
}

const IDLE: Explain = { request: null, running: false, report: null, error: null, highlighted: null };

export const useExplain = create<Explain>(() => IDLE);

/** Sends probes, so only a user's action may call it. A link only fills in the form. */
export async function runExplain(request: ExplainRequest) {
  useExplain.setState({ ...IDLE, request, running: true });
  try {
    useExplain.setState({ report: await postExplain(request), running: false });
  } catch (cause) {
    useExplain.setState({ error: ApiError.from(cause), running: false });
  }
}

/** Returns the state if it belongs to the source and destination in the URL, or else an empty state. */
export function useCurrentExplain(): Explain {
  const state = useExplain();
  const panel = useRoute((route) => route.panel);
  const { source, destination } = state.request ?? {};
  return panel?.kind === "explain" && panel.from === source && panel.to === destination ? state : IDLE;
}
