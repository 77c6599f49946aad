/** Lets a script ask the system test that has started it for changes to the real hosts. */

import assert from "node:assert/strict";
import { createInterface } from "node:readline";

const input = createInterface({ input: process.stdin });
const replies = input[Symbol.asyncIterator]();

/** Prints a change, and waits for the line that says that it has been made. */
export async function request(change: string) {
  console.log(change);
  assert(!(await replies.next()).done, `the fixture failed to ${change}`);
}

export const closeRequests = () => input.close();
