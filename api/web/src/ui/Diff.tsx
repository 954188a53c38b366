import { visible } from "./format";

type Line = { sign: " " | "+" | "-"; text: string };

/** Unchanged lines shown around a change. */
const CONTEXT = 2;
/** Largest table for the longest common subsequence. Beyond it, all lines count as replaced. */
const MAX_CELLS = 4_000_000;

function compare(old: string[], next: string[]): Line[] {
  const width = next.length + 1;
  const fits = old.length * width <= MAX_CELLS;
  const common = new Uint32Array(fits ? (old.length + 1) * width : 0);
  const at = (i: number, j: number) => common[i * width + j] ?? 0;
  for (let i = old.length - 1; fits && i >= 0; i--) {
    for (let j = next.length - 1; j >= 0; j--) {
      common[i * width + j] = old[i] === next[j] ? at(i + 1, j + 1) + 1 : Math.max(at(i + 1, j), at(i, j + 1));
    }
  }
  const lines: Line[] = [];
  for (let i = 0, j = 0; i < old.length || j < next.length;) {
    const removed = j === next.length || (i < old.length && at(i + 1, j) >= at(i, j + 1));
    const sign = old[i] === next[j] ? " " : removed ? "-" : "+";
    lines.push({ sign, text: (sign === "+" ? next[j] : old[i]) ?? "" });
    if (sign !== "+") i++;
    if (sign !== "-") j++;
  }
  return lines;
}

/** The lines that differ between two texts. */
export function Diff({ before, after, label }: { before: string; after: string; label: string }) {
  const lines = compare(before.trimEnd().split("\n"), after.trimEnd().split("\n"));
  const near = (index: number) =>
    lines.slice(Math.max(0, index - CONTEXT), index + CONTEXT + 1).some((line) => line.sign !== " ");
  const shown = lines.flatMap(({ sign, text }, id) => {
    if (near(id)) return [{ id, sign, text: `${sign} ${visible(text)}` }];
    return id === 0 || near(id - 1) ? [{ id, sign, text: "  …" }] : [];
  });
  return (
    // biome-ignore lint/a11y: the keyboard must be able to scroll it
    <pre className="text-block diff" role="group" aria-label={label} tabIndex={0}>
      {shown.map(({ id, sign, text }) => (
        <span key={id} data-tone={{ "+": "good", "-": "bad", " ": undefined }[sign]}>
          {text}
        </span>
      ))}
    </pre>
  );
}
