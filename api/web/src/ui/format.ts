// Formats and parses sizes, durations, numbers and text for display.
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
/** Each entry is the length of a unit in seconds, and its symbol. */
const TIME_UNITS = [
  [86400 * 365, "y"],
  [86400, "d"],
  [3600, "h"],
  [60, "min"],
] as const;
const numberFormat = new Intl.NumberFormat("en");

/** Compares names as people do: `web2` comes before `web10`. */
export const compareText = new Intl.Collator("en", { numeric: true }).compare;

/** Formats a size in bytes with a binary unit, such as `1.5 GiB`. */
export function bytes(value: number): string {
  const power = Math.max(0, Math.min(Math.floor(Math.log2(Math.abs(value) || 1) / 10), BYTE_UNITS.length - 1));
  const scaledValue = value / 1024 ** power;
  return `${Number(scaledValue.toFixed(scaledValue < 100 && power > 0 ? 1 : 0))} ${BYTE_UNITS[power]}`;
}

/** Parses a size in the configuration's format, such as `10GiB` or `500MB`. */
export function parseBytes(text: string): number | undefined {
  const match = /^(\d+(?:\.\d+)?) ?(?:([kKMGTPE])(i?))?B?$/.exec(text.trim());
  if (!match) return undefined;
  // The groups are the number, the letter of the prefix, and the `i` of a binary prefix.
  const power = match[2] ? "KMGTPE".indexOf(match[2].toUpperCase()) + 1 : 0;
  return Number(match[1]) * (match[3] ? 1024 : 1000) ** power;
}

/** Formats a duration in the largest unit that fits, rounded down, such as `3 h`. */
export function duration(seconds: number): string {
  if (seconds > 0 && seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  const [unitSeconds, unit] = TIME_UNITS.find(([unitSeconds]) => seconds >= unitSeconds) ?? [1, "s"];
  return `${Math.floor(seconds / unitSeconds)} ${unit}`;
}

export function percent(fraction: number): string {
  return `${(fraction * 100).toFixed(fraction > 0 && fraction < 0.1 ? 1 : 0)}%`;
}

/** Formats a count, such as `3 snapshots`. Without a noun, returns only the number, with digit grouping. */
export function count(value: number, noun = "", plural = `${noun}s`): string {
  return noun ? `${numberFormat.format(value)} ${value === 1 ? noun : plural}` : numberFormat.format(value);
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

const INVISIBLE_CHARACTERS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029\u200b\ufeff]/gu;

/** Replaces control and bidirectional characters with escapes, so that one text cannot be disguised as another. */
export function escapeInvisible(text: string, multiline = false): string {
  return (multiline ? text.replaceAll("\r\n", "\n") : text).replace(INVISIBLE_CHARACTERS, (character) => {
    if (character === "\n") return multiline ? character : "\\n";
    if (character === "\t") return multiline ? character : "\\t";
    return `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
}

/** The text of anything that was thrown. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
