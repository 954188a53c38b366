// Status indicators, badges, meters and progress bars.
import type { ReactNode } from "react";
import { escapeInvisible, count as formatCount } from "./format";
import { escapeInvisibleInNode } from "./Text";

/** The meaning of a status, which determines its colour and shape. */
export type Tone = "good" | "neutral" | "busy" | "warning" | "bad" | "info";

const RING = "M6 1.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9z";
/** SVG paths, in a box of 12 by 12. */
const SHAPES: Record<Tone, string> = {
  good: RING,
  neutral: "M2 2h8v8H2zM3.5 3.5v5h5v-5z",
  busy: `${RING}M6 3v6a3 3 0 0 0 0-6z`,
  warning: "M6 1l5.5 9.5H.5z",
  bad: "M2.8 1.2 6 4.4l3.2-3.2 1.6 1.6L7.6 6l3.2 3.2-1.6 1.6L6 7.6l-3.2 3.2-1.6-1.6L4.4 6 1.2 2.8z",
  info: "M2.5 2H5v8H2.5zM7 2h2.5v8H7z",
};

/**
 * Shows a state as a shape and a word, so that it is readable without colour. The shape of `info` is the pause symbol.
 */
export function Status({ tone, children, title }: { tone: Tone; children: ReactNode; title?: string | undefined }) {
  return (
    <span className="status" data-tone={tone} title={title ? escapeInvisible(title) : undefined}>
      <svg viewBox="0 0 12 12" aria-hidden="true">
        <path d={SHAPES[tone]} fill="currentColor" fillRule="evenodd" />
      </svg>
      <span className="truncate">{escapeInvisibleInNode(children)}</span>
    </span>
  );
}

export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ReactNode }) {
  return (
    <span className="badge" data-tone={tone}>
      {escapeInvisibleInNode(children)}
    </span>
  );
}

function Bar({ fraction, tone }: { fraction: number; tone: Tone }) {
  return (
    <span className="bar" data-tone={tone}>
      <span style={{ width: `${Math.min(fraction, 1) * 100}%` }} />
    </span>
  );
}

interface MeterProps {
  label: string;
  value: number;
  /** Without a limit, there is no bar. */
  max: number | null | undefined;
  format?: (value: number) => string;
  /** The compact form for a table cell: a short bar with the value, or with the value and the limit. */
  inline?: boolean | "with limit";
}

/** Shows the usage of a capacity or a quota. The bar changes colour at 80 % and at 95 %. */
export function Meter({ label, value, max, format = formatCount, inline }: MeterProps) {
  const hasLimit = typeof max === "number";
  const fraction = hasLimit && value > 0 ? value / max : 0;
  const text = hasLimit ? `${format(value)} of ${format(max)}` : format(value);
  const bar = hasLimit && (
    <Bar fraction={fraction} tone={fraction >= 0.95 ? "bad" : fraction >= 0.8 ? "warning" : "info"} />
  );
  const ariaProps = hasLimit && {
    role: "meter",
    "aria-label": label,
    "aria-valuenow": Math.round(Math.min(fraction, 1) * 100),
    "aria-valuetext": text,
  };
  if (inline)
    return (
      <span className="meter inline" title={text} {...ariaProps}>
        {inline === true ? format(value) : text}
        {bar}
      </span>
    );
  return (
    <div className="meter stack tight" {...ariaProps}>
      <span className="row">
        <span className="grow truncate">{escapeInvisible(label)}</span>
        <span className="muted">{hasLimit ? text : `${text}, no limit`}</span>
      </span>
      {bar}
    </div>
  );
}

/** Work in progress. The bar appears if `text` contains a percentage. */
export function Progress({ text }: { text: string }) {
  const percentage = /(\d+(?:\.\d+)?) ?%/.exec(text)?.[1];
  return (
    <div className="stack tight" role="status">
      <Status tone="busy" title={text}>
        {text}
      </Status>
      {percentage && <Bar fraction={Number(percentage) / 100} tone="busy" />}
    </div>
  );
}
