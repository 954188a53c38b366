// Components that display text and times. Control and bidirectional characters are shown as escapes.
import { type ReactNode, useState } from "react";
import { createStore } from "../store";
import { duration, escapeInvisible } from "./format";

/**
 * Escapes the invisible characters in the strings of `node`. The components in this directory apply it to all their
 * text.
 */
export function escapeInvisibleInNode(node: ReactNode, multiline = false): ReactNode {
  if (Array.isArray(node)) return node.map((part) => escapeInvisibleInNode(part, multiline));
  return typeof node === "string" ? escapeInvisible(node, multiline) : node;
}

/** Displays untrusted text, from a user or a guest. */
export function Text({ children, mono, muted }: { children: ReactNode; mono?: boolean; muted?: boolean }) {
  return <bdi className={classes(mono && "mono", muted && "muted")}>{escapeInvisibleInNode(children)}</bdi>;
}

/**
 * Displays several lines in a fixed-width font: a log, a file, YAML. With `fill`, the block takes the remaining height
 * of its container.
 */
export function TextBlock({ children, label, fill }: { children: string; label: string; fill?: boolean }) {
  return (
    // biome-ignore lint/a11y: keyboard users must be able to scroll the block
    <pre className={classes("text-block", fill && "fill")} role="group" aria-label={label} tabIndex={0}>
      {escapeInvisible(children, true)}
    </pre>
  );
}

/** Stands for a missing value. */
export function None({ children = "–" }: { children?: string }) {
  return <span className="muted">{children}</span>;
}

export function classes(...names: (string | false | undefined)[]): string {
  return names.filter(Boolean).join(" ");
}

/** A ref callback for an error message. It scrolls the message into view in a long dialog. */
export function revealInDialog(element: HTMLElement | null) {
  if (element?.closest(".dialog-body")) element.scrollIntoView({ block: "nearest" });
}

const clock = createStore(0);
setInterval(() => clock.set(clock.get() + 1), 5000);

/** Returns the current time in milliseconds, and re-renders the component every five seconds. */
export function useNow(): number {
  clock.useValue();
  return Date.now();
}

/**
 * Shows a relative time, and the exact time on hover and focus. `value` is RFC 3339 or Unix milliseconds. The API
 * sends the year 1 or the Unix epoch for an unset time, which is shown as the text in `never`.
 */
export function Time({ value, never = "Never" }: { value: string | number | null | undefined; never?: string }) {
  const now = useNow();
  const [isFocused, setIsFocused] = useState(false);
  const date = new Date(value ?? 0);
  if (!(date.getTime() > 0)) return <None>{never}</None>;
  const seconds = (now - date.getTime()) / 1000;
  const durationText = duration(Math.abs(seconds));
  const relativeText = Math.abs(seconds) < 10 ? "just now" : seconds > 0 ? `${durationText} ago` : `in ${durationText}`;
  // The Swedish locale formats a time as `YYYY-MM-DD hh:mm:ss`.
  const exactText = date.toLocaleString("sv");
  return (
    <time
      dateTime={date.toISOString()}
      title={exactText}
      // biome-ignore lint/a11y/noNoninteractiveTabindex: focus reveals the exact time to keyboard users
      tabIndex={0}
      onFocus={() => setIsFocused(true)}
      onBlur={() => setIsFocused(false)}
    >
      {isFocused ? exactText : relativeText}
    </time>
  );
}
