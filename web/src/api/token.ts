/**
 * Keeps the access token. Local storage keeps it for a bookmark, and limits it to this port, unlike a cookie.
 *
 * A new token stays in its tab until the server has accepted it, so that a wrong link cannot replace a good token.
 */

import { create } from "zustand";

const KEY = "trunkline.token";

interface Token {
  /** Whether a token has been rejected, and the user has not reacted yet. */
  isRejected: boolean;
}

export const useToken = create<Token>(() => ({ isRejected: false }));

/** The stored token, if the server has rejected it. It stays stored, so that every tab finds that out and says so. */
let replaced: string | null = null;

/** Returns the token to send. */
export function getToken(): string | null {
  const stored = localStorage.getItem(KEY);
  return sessionStorage.getItem(KEY) ?? (stored === replaced ? null : stored);
}

/** Tries the token in `text`, which is a token or a link that contains one, with the next request. */
export function offerToken(text: string) {
  const token = text.trim().replace(/^.*#token=/, "");
  const isValid = /^[\w-]+$/.test(token);
  if (isValid) sessionStorage.setItem(KEY, token);
  useToken.setState({ isRejected: !isValid });
}

export function acceptToken(token: string) {
  if (token !== sessionStorage.getItem(KEY)) return;
  localStorage.setItem(KEY, token);
  sessionStorage.removeItem(KEY);
  replaced = null;
}

export function rejectToken(token: string) {
  if (token === localStorage.getItem(KEY)) replaced = token;
  sessionStorage.removeItem(KEY);
  useToken.setState({ isRejected: true });
}

export function dismissRejection() {
  if (replaced === localStorage.getItem(KEY)) localStorage.removeItem(KEY);
  useToken.setState({ isRejected: false });
}

/** Reloading also discards everything that the token has revealed. */
export function signOut() {
  for (const storage of [localStorage, sessionStorage]) storage.removeItem(KEY);
  location.reload();
}

/** Signs out together with the other tabs, and calls `onToken` if one of them stores a new token. */
export function followOtherTabs(onToken: () => void) {
  window.addEventListener("storage", ({ key, newValue }) => {
    // The key is null if the whole storage was cleared.
    if (key !== KEY && key !== null) return;
    if (newValue === null) return location.reload();
    useToken.setState({ isRejected: false });
    onToken();
  });
}
