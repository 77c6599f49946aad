/** Keeps what the user has typed into the form of `explain`, while the panel shows something else. */

import { isUrl, splitPort } from "../model/destination.ts";
import { type Question, isSameQuestion, useRoute } from "./route.ts";

interface Fields {
  source: string;
  destination: string;
  port: string;
  dns: boolean;
  ipv6: boolean;
}

/** The fields that have been edited but not sent, and the question with which their form was opened. */
let draft: { question: Question; fields: Fields } | null = null;

export function keepDraft(question: Question, fields: Fields) {
  draft = { question, fields };
}

export function discardDraft() {
  draft = null;
}

// Closing the form gives it up, whereas selecting something on the map does not.
useRoute.subscribe((route, previous) => {
  if (previous.panel?.kind === "explain" && !route.panel) discardDraft();
});

/** Returns the fields for `question`. The draft fills in what an incomplete question leaves open. */
export function fieldsFor(question: Question): Fields {
  if (draft && isSameQuestion(draft.question, question)) return draft.fields;

  const { from, to, dns, ipv6 } = question;
  const [destination, port] = splitPort(to);
  if (!draft || (from && to)) return { source: from, destination, port, dns, ipv6 };

  const { fields } = draft;
  // A URL implies its port.
  const keptPort = isUrl(to) ? "" : fields.port;
  return {
    ...fields,
    source: from || fields.source,
    destination: destination || fields.destination,
    port: port || keptPort,
  };
}
