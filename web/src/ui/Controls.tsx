/** Small controls and containers that all views share. */

import { Check, Copy, type LucideIcon } from "lucide-react";
import { type ReactNode, useEffect, useRef, useState } from "react";
import { showDialog } from "../state/display.ts";

export function IconButton({ icon: Icon, label, onClick }: { icon: LucideIcon; label: string; onClick: () => void }) {
  return (
    <button type="button" className="icon-button" aria-label={label} title={label} onClick={onClick}>
      <Icon />
    </button>
  );
}

export function UnlockLink() {
  return (
    <button className="text-button" onClick={() => showDialog("unlock")}>
      Unlock
    </button>
  );
}

/** Shows a value in a fixed-width font, with a button that copies it. */
export function Copyable({ text, className = "" }: { text: string; className?: string }) {
  const [copied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), 1500);
  };
  return (
    <span className={`copyable ${className}`}>
      <code>{text}</code>
      <IconButton icon={copied ? Check : Copy} label={copied ? "Copied" : `Copy ${text}`} onClick={() => void copy()} />
    </span>
  );
}

/** Shows a message from a daemon as text, with the parts between backticks as code. */
export function Message({ text }: { text: string }) {
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 === 1 ? <code key={index}>{part}</code> : part));
}

/** A modal dialog. The browser traps the focus, closes the dialog on Escape, and restores the focus afterward. */
export function Dialog({ label, className, children }: { label: string; className: string; children: ReactNode }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog
      ref={dialog}
      className={className}
      aria-label={label}
      onCancel={closeDialog}
      onClick={(event) => event.target === dialog.current && closeDialog()}
    >
      {children}
    </dialog>
  );
}

export function closeDialog() {
  document.querySelector("dialog")?.close();
  showDialog(null);
}

/** Explains why there is nothing to show. */
export function Empty({ icon: Icon, title, children }: { icon: LucideIcon; title: string; children?: ReactNode }) {
  return (
    <div className="empty">
      <Icon className="empty-icon" />
      <h2>{title}</h2>
      {children}
    </div>
  );
}

/** Returns the first `step` items, and a button that adds more, so that a long list costs only what is on screen. */
export function usePaged<T>(items: readonly T[], step: number): [T[], ReactNode] {
  const [limit, setLimit] = useState(step);
  const button = items.length > limit && (
    <button className="button quiet show-more" onClick={() => setLimit(limit + Math.max(step, 50))}>
      Show more ({items.length - limit})
    </button>
  );
  return [items.slice(0, limit), button];
}
